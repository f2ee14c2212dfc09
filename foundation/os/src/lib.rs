//! Facilities of the operating system that the standard library lacks.
//!
//! * [`exit`] ends the process without running exit handlers.
//! * [`extensions`] has the calls of Linux that portable code uses, with substitutes for other systems.
//! * [`heap`] has the allocator, and returns free memory to the kernel.
//! * `KillSwitch` makes Linux kill a process group when this process dies.
//! * [`load`] measures CPU overload, and [`priority`] protects the processes that hold leases from it.
//! * [`lookup`] finds the program of a command.
//! * [`Mapping`] reads memory that another process shares.
//! * [`read_proc`] reads a text file of `/proc`.

pub mod extensions;
pub mod heap;
#[cfg(target_os = "linux")]
mod kill_switch;
#[cfg(target_os = "linux")]
mod libstdcxx;
pub mod load;
pub mod lookup;
mod mapping;
pub mod priority;

use std::io;
use std::path::Path;
use std::time::Duration;

#[cfg(target_os = "linux")]
pub use kill_switch::KillSwitch;
pub use mapping::Mapping;

/// Ends the process at once. Buffered output is not flushed.
///
/// [`std::process::exit`] and returning from `main` run C++ static destructors, which destroy `RocksDB`'s globals while other threads
/// may still use them.
#[allow(unsafe_code, reason = "`_exit` has no safe wrapper")]
pub fn exit(status: u8) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(i32::from(status)) }
}

/// The effective user id of this process.
pub fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The CPU time that the threads of this process have used.
#[allow(unsafe_code, reason = "`clock_gettime` has no safe wrapper")]
pub fn cpu_time() -> Duration {
    // SAFETY: zeros are a valid `timespec`, and the call only writes into it.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time);
        time
    };
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

/// Whether this process ignores the signal, as it does `SIGHUP` under `nohup`.
#[allow(unsafe_code, reason = "`sigaction` has no safe wrapper")]
pub fn is_signal_ignored(signal: i32) -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the current one into it.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut current) == 0 && current.sa_sigaction == libc::SIG_IGN
    }
}

/// Reads a text file of `/proc`, replacing invalid UTF-8: the kernel truncates a program's name at 15 bytes, even inside a character.
///
/// # Errors
/// The file cannot be read, usually because the process has exited.
pub fn read_proc(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    extern "C" fn crash() {
        std::process::abort();
    }

    #[test]
    #[allow(unsafe_code, reason = "C++ registers static destructors in the same list as `atexit`")]
    fn exit_runs_no_exit_handler() {
        const CHILD: &str = "REKINDLE_TEST_EXIT";
        if std::env::var_os(CHILD).is_some() {
            // SAFETY: `crash` is a plain function that lives as long as the process.
            assert_eq!(unsafe { libc::atexit(crash) }, 0);
            exit(42);
        }
        let mut child = Command::new(std::env::current_exe().expect("the test binary"));
        let output = child.args(["tests::exit_runs_no_exit_handler", "--exact"]).env(CHILD, "1").output();
        assert_eq!(output.expect("it runs").status.code(), Some(42));
    }

    #[test]
    fn an_ignored_signal_is_recognised() {
        // Rust's runtime ignores the first, and nothing can ignore the second.
        assert_eq!([libc::SIGPIPE, libc::SIGKILL].map(is_signal_ignored), [true, false]);
    }

    #[test]
    fn a_name_that_is_cut_inside_a_character_is_readable() {
        let thread = std::thread::Builder::new().name("обработчик".to_owned());
        let status = thread.spawn(|| read_proc("/proc/thread-self/status")).expect("a thread").join();
        assert!(status.expect("no panic").expect("readable").contains("SigIgn:"));
    }
}
