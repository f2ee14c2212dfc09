//! Counts what an entry looks at, so that tests can hold each step to its bound. Outside of this crate's tests it is nothing.
//!
//! What counts: a comparison of two names, and a step through a [`SharedMap`](crate::shared::SharedMap). No command finds one
//! thing among many without either.

#[cfg(test)]
thread_local! {
    static ACCESSES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one access.
#[inline]
pub(crate) fn count_access() {
    #[cfg(test)]
    ACCESSES.set(ACCESSES.get() + 1);
}

/// The number of accesses on this thread since the last call.
#[cfg(test)]
pub(crate) fn accesses() -> u64 {
    ACCESSES.replace(0)
}
