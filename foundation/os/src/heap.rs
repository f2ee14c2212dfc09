//! The allocator's free memory.

/// Returns the free pages of the heap to the kernel. Other threads may wait for the allocator meanwhile.
///
/// glibc gives back only the end of a heap by itself, so a process otherwise stays at the size of its peak.
#[allow(unsafe_code, reason = "`malloc_trim` has no safe wrapper")]
pub fn trim() {
    // SAFETY: `malloc_trim` has no preconditions, and is thread-safe.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
