//! Configures mimalloc, the binary's allocator, releases its free memory, and checks whether a large buffer fits the process's limits. C++
//! code such as `RocksDB` uses the system's allocator.

#[cfg(target_os = "linux")]
pub use mimalloc::MiMalloc as Allocator;
#[cfg(not(target_os = "linux"))]
pub use std::alloc::System as Allocator;

/// Keeps mimalloc from requesting huge pages, which would add megabytes to each idle process, and fits it to limits such as
/// `ulimit -d`, which may also be set later.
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
        reserve_sparingly();
    }
    configure
};

/// By default, mimalloc reserves 1 GiB at once and never unmaps it, and glibc 64 MiB of addresses for each thread. Under a limit, that
/// leaves nothing for stacks and large buffers. A large buffer gets its own mapping, because a new arena for it would count for ever.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "`mallopt` has no safe wrapper")]
fn reserve_sparingly() {
    const ARENA_KIB: libc::c_long = 64 << 10;
    const MAX_ARENA_OBJECT_KIB: libc::c_long = 8 << 10;
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, ARENA_KIB);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_max_object_size, MAX_ARENA_OBJECT_KIB);
    #[cfg(target_env = "gnu")]
    if rustix::process::getrlimit(rustix::process::Resource::As).current.is_some() {
        // SAFETY: `mallopt` only stores the number, and no other thread exists yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 2) };
    }
}

/// Whether the limits of this process allow buffers of so many bytes, and still leave some memory for its other work.
///
/// A failed allocation aborts the process, so a server asks before it accepts a large request. This touches no memory.
#[allow(unsafe_code, reason = "`mmap` has no safe wrapper")]
pub fn can_allocate(bytes: usize) -> bool {
    const SPARE_BYTES: usize = 128 << 20;
    let length = bytes.saturating_add(SPARE_BYTES);
    let flags = libc::MAP_PRIVATE | libc::MAP_ANON | libc::MAP_NORESERVE;
    // SAFETY: without an address, the call touches no memory that is in use.
    let start = unsafe { libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
    // SAFETY: nothing refers to the new mapping.
    start != libc::MAP_FAILED && unsafe { libc::munmap(start, length) } == 0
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
