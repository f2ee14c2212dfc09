//! Linux-only system calls that portable code may use. On other systems each has a substitute, or reports that it is
//! missing.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
mod sockets;
#[cfg(not(target_os = "linux"))]
mod substitutes;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "linux")]
pub use sockets::*;
#[cfg(not(target_os = "linux"))]
pub use substitutes::*;
