//! Watches `/proc` for the death of an attached worker that shares this agent's kernel and pid namespace, so that another worker can take
//! over its steps without the usual delay.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use rekindle_net::attachment::Origin;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Fields of `/proc/PID/stat`, counted from the one after the command.
const STATE: usize = 0;
const THREADS: usize = 17;
const START_TIME: usize = 19;

/// A process that this agent has seen alive.
pub(super) struct Neighbour(Origin);

impl Neighbour {
    pub(super) fn find(origin: Origin) -> Option<Self> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
        let is_here = origin.boot == boot.trim() && namespace.to_str() == Some(origin.namespace.as_str());
        Some(Neighbour(origin)).filter(|neighbour| is_here && neighbour.is_alive() == Some(true))
    }

    /// `None` if the kernel does not tell.
    fn is_alive(&self) -> Option<bool> {
        let stat = match fs::read_to_string(format!("/proc/{}/stat", self.0.pid)) {
            Ok(stat) => stat,
            Err(error) => return (error.kind() == ErrorKind::NotFound).then_some(false),
        };
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let is_zombie = *fields.get(STATE)? == "Z" && *fields.get(THREADS)? == "1";
        Some(!is_zombie && *fields.get(START_TIME)? == self.0.started.as_str())
    }
}

/// Returns when the process has died, and so never without one.
pub(super) async fn death(neighbour: Option<&Neighbour>) {
    let Some(neighbour) = neighbour else { return std::future::pending().await };
    while neighbour.is_alive() != Some(false) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
