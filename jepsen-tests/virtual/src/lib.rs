//! Virtual time and seeded randomness for a thread, by overriding C library functions.
//!
//! Simulation runs must be reproducible, but libraries read the clock and the system's random source on their own:
//! tokio for its wake-up order, the standard library for the order of its hash maps. They all go through a few C
//! library functions, which this crate replaces. A thread that has [entered](enter) gets virtual values; every other
//! thread gets the system's.
//!
//! Invariant: no product binary links this crate. It is for `jepsen-tests` only.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint, c_void};
use std::future::poll_fn;
use std::ptr;
use std::task::{Poll, Waker};
use std::time::Duration;

use libc::{clockid_t, epoll_event, size_t, ssize_t, timespec};

/// A thread's virtual clocks and random state.
#[derive(Clone, Copy)]
struct Told {
    /// Time since a fixed origin.
    monotonic: Duration,
    /// Unix time.
    wall: Duration,
    /// The state of the random number generator.
    chance: u64,
}

thread_local! {
    static TOLD: Cell<Option<Told>> = const { Cell::new(None) };
    /// The timeout that this thread's runtime wanted to wait for, in milliseconds; -1 means forever.
    static WAITS: Cell<Option<c_int>> = const { Cell::new(None) };
    /// The task to wake when the runtime is idle.
    static IDLE: RefCell<Option<Waker>> = const { RefCell::new(None) };
}

/// Switches this thread to virtual time and to randomness derived from `seed`. Call it first: random values that the
/// thread has already drawn are not replaced.
pub fn enter(seed: u64) {
    TOLD.set(Some(Told { monotonic: Duration::ZERO, wall: Duration::ZERO, chance: seed }));
}

/// Sets the monotonic clock and the wall clock (Unix time) of this thread, which must have [entered](enter).
pub fn set_clocks(monotonic: Duration, wall: Duration) {
    TOLD.set(TOLD.get().map(|told| Told { monotonic, wall, ..told }));
}

/// Completes when the current runtime is idle. Returns the time until its next timer, or `None` if it has none.
///
/// Must be run by `block_on` of a single-threaded tokio runtime on an entered thread. No virtual time passes meanwhile.
pub async fn idle() -> Option<Duration> {
    WAITS.set(None);
    let waits = poll_fn(|context| {
        let waits = WAITS.take();
        if waits.is_none() {
            IDLE.set(Some(context.waker().clone()));
        }
        waits.map_or(Poll::Pending, Poll::Ready)
    });
    u64::try_from(waits.await).ok().map(Duration::from_millis)
}

/// Replaces the C library function.
///
/// # Safety
///
/// As for the original: `time` must be null or valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let told = TOLD.get().and_then(|told| match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Some(told.wall),
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_MONOTONIC_RAW | libc::CLOCK_BOOTTIME => {
            Some(told.monotonic)
        }
        // CPU-time clocks are not virtualised.
        _ => None,
    });
    let Some(told) = told.filter(|_| !time.is_null()) else {
        // SAFETY: the system call has the same requirements as this function.
        let done = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return if done == 0 { 0 } else { -1 };
    };
    let time_told = timespec { tv_sec: told.as_secs().cast_signed(), tv_nsec: i64::from(told.subsec_nanos()) };
    // SAFETY: `time` is not null, so the caller guarantees that it is valid for writes.
    unsafe { time.write(time_told) };
    0
}

/// Replaces the C library function.
///
/// # Safety
///
/// As for the original: `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    let Some(mut told) = TOLD.get() else {
        // SAFETY: the system call has the same requirements as this function.
        let drawn = unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) };
        return ssize_t::try_from(drawn).unwrap_or(-1);
    };
    for at in 0..length {
        // SAFETY: `at` is less than `length`, so the byte is valid for writes.
        unsafe { buffer.cast::<u8>().add(at).write(told.draw()) };
    }
    TOLD.set(Some(told));
    length.cast_signed()
}

/// Replaces the C library function. An entered thread does not block, but reports the timeout that it would wait for.
///
/// # Safety
///
/// As for the original: `events` must be valid for writes of `most` events.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut epoll_event, most: c_int, timeout: c_int) -> c_int {
    // SAFETY: `epoll_pwait` has the same requirements as this function.
    let wait = |timeout| unsafe { libc::epoll_pwait(epoll, events, most, timeout, ptr::null()) };
    if timeout == 0 || TOLD.get().is_none() {
        return wait(timeout);
    }
    let found = wait(0);
    if found != 0 {
        return found;
    }
    let Some(idle) = IDLE.take() else {
        // No scheduler is driving the clocks, so the thread advances them itself.
        let Ok(passed) = u64::try_from(timeout) else { return wait(timeout) };
        let passed = Duration::from_millis(passed);
        TOLD.set(TOLD.get().map(|told| Told { monotonic: told.monotonic + passed, wall: told.wall + passed, ..told }));
        return 0;
    };
    WAITS.set(Some(timeout));
    idle.wake();
    0
}

impl Told {
    /// Returns the top byte of the next `SplitMix64` output.
    fn draw(&mut self) -> u8 {
        self.chance = self.chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.chance;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 56) as u8
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};
    use std::thread;
    use std::time::{Instant, SystemTime, UNIX_EPOCH};

    use super::*;

    /// A random value and the clock readings of a new thread.
    fn thread_of(seed: Option<u64>) -> (u64, Duration, Duration) {
        let told = move || {
            if let Some(seed) = seed {
                enter(seed);
            }
            let start = Instant::now();
            set_clocks(Duration::from_secs(5), Duration::from_secs(7));
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
            (RandomState::new().hash_one(0), start.elapsed(), wall)
        };
        thread::spawn(told).join().expect("no panic")
    }

    #[test]
    fn only_entered_threads_get_virtual_time_and_seeded_randomness() {
        let told = thread_of(Some(1));
        assert_eq!((told.1, told.2), (Duration::from_secs(5), Duration::from_secs(7)));
        assert_eq!(thread_of(Some(1)), told);
        assert_ne!(thread_of(Some(2)).0, told.0);
        let (drawn, elapsed, wall) = thread_of(None);
        assert!(elapsed < Duration::from_secs(5) && wall > Duration::from_secs(1 << 30));
        assert_ne!(thread_of(None).0, drawn);
    }
}
