//! Replaces the one function for which `RocksDB` would need the libstdc++ of GCC 12, which RHEL 9 and Amazon Linux 2023 lack.
//!
//! `cli/build.rs` makes the linker call this one instead. GCC 12 gave the function a new symbol version only so that a thread
//! can be cancelled in it, and no thread of this program is cancelled.

/// `std::condition_variable::wait(std::unique_lock<std::mutex>&)`.
///
/// # Safety
/// The arguments are those of the C++ method, and the calling thread holds the lock.
#[allow(unsafe_code, reason = "C++ calls it")]
#[unsafe(export_name = "__wrap__ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE")]
unsafe extern "C" fn wait(condition: *mut libc::pthread_cond_t, lock: *const *mut libc::pthread_mutex_t) {
    // SAFETY: In libstdc++'s stable ABI, a condition variable and a mutex are their pthread objects, and a `unique_lock` begins
    // with the pointer to its mutex.
    unsafe { libc::pthread_cond_wait(condition, *lock) };
}
