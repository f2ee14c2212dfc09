//! CPU priority for the processes that keep leases. Raising it needs `CAP_SYS_NICE` or `RLIMIT_NICE`; without either, nothing changes.

use rustix::process::{getpid, getpriority_process, setpriority_process};

/// About nine times the CPU share of an ordinary task.
const NICE_BOOST: i32 = -10;

/// Raises the priority of the calling thread, which new threads and processes inherit. Returns the previous nice value.
pub fn raise() -> i32 {
    let usual = getpriority_process(None).unwrap_or(0);
    set(usual + NICE_BOOST);
    usual
}

/// Sets the nice value of the calling thread, if that is permitted.
pub fn set(nice: i32) {
    let _ = setpriority_process(None, nice);
}

/// Raises the priority of this process's session, if this process leads it.
///
/// With autogroup scheduling the kernel divides the CPUs among sessions first, and nice values of threads count only within one. The
/// session of a shell that started this process is left unchanged.
pub fn raise_session() {
    let is_default = || crate::read_proc("/proc/self/autogroup").is_ok_and(|text| text.trim_end().ends_with(" nice 0"));
    if leads_session() && is_default() {
        let _ = std::fs::write("/proc/self/autogroup", NICE_BOOST.to_string());
    }
}

/// The session's id is 0 if its leader is outside this PID namespace. For rustix's `getsid`, that is undefined behaviour.
#[expect(unsafe_code, reason = "rustix has no wrapper that accepts every result")]
fn leads_session() -> bool {
    // SAFETY: `getsid` takes no pointer and changes nothing.
    let session = unsafe { libc::getsid(0) };
    session == getpid().as_raw_nonzero().get()
}
