//! The allocator of the binary, and its free memory. C++ code such as `RocksDB` uses the system's allocator.

#[cfg(target_os = "linux")]
pub use mimalloc::MiMalloc as Allocator;
#[cfg(not(target_os = "linux"))]
pub use std::alloc::System as Allocator;

/// Keeps mimalloc from requesting huge pages, which would add megabytes to each idle process, and fits it to `ulimit -v`.
///
/// This runs before the first allocation, which precedes `main`, and after mimalloc's own constructor. If that found the option off, as
/// with the feature `no_thp`, it would disable huge pages for the whole process, and workers would inherit that.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "a constructor")]
#[unsafe(link_section = ".init_array")]
#[used]
static CONFIGURE: extern "C" fn() = {
    extern "C" fn configure() {
        mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
        if rustix::process::getrlimit(rustix::process::Resource::As).current.is_some() {
            reserve_sparingly();
        }
    }
    configure
};

/// By default, mimalloc reserves 1 GiB of addresses at once, and glibc 64 MiB for each thread. Under a limit, that leaves none for stacks.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "`mallopt` has no safe wrapper")]
fn reserve_sparingly() {
    const ARENA_KIB: libc::c_long = 64 << 10;
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, ARENA_KIB);
    // SAFETY: `mallopt` only stores the number, and no other thread exists yet.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
    }
}

/// Returns the free pages of both allocators to the kernel. Other threads may wait for an allocator meanwhile.
///
/// By themselves, mimalloc does that only while the process allocates, and glibc only for the end of a heap.
#[allow(unsafe_code, reason = "`malloc_trim` has no safe wrapper")]
pub fn trim() {
    #[cfg(target_os = "linux")]
    mimalloc::collect(true);
    // SAFETY: `malloc_trim` has no preconditions, and is thread-safe.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
