//! Counts the work that an entry does, so that tests can check its bound. Only debug builds count.
//!
//! It counts comparisons of two names and iteration steps through a [`SharedMap`](crate::shared::SharedMap). Every
//! lookup or scan involves one of them.

#[cfg(debug_assertions)]
thread_local! {
    static ACCESSES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one access.
#[inline]
pub(crate) fn count_access() {
    #[cfg(debug_assertions)]
    ACCESSES.set(ACCESSES.get() + 1);
}

/// The number of accesses on this thread since the last call.
#[cfg(debug_assertions)]
pub fn accesses() -> u64 {
    ACCESSES.replace(0)
}
