//! Processes that are started before their incarnations. Each loads, and then blocks reading its `start` line.
//!
//! Invariant: nothing is written to a standby, and its standard output is not read, before a launch adopts it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rekindle_net::backoff::Backoff;
use rekindle_protocol::image::RoleId;
use rekindle_session::Launch;
use rekindle_statemachine::ids::Incarnation;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;

use super::{Attendant, Death, Ends, Process, Surroundings};
use crate::blocking::blocking;

/// A standby starts this long after a launch, so that the two do not compete for the CPU. The delay grows each time that it dies.
const FIRST_DELAY: Duration = Duration::from_millis(200);
const LONGEST_DELAY: Duration = Duration::from_secs(60);
/// Of its standard error, for the warning about its death.
const TAIL_BYTES: usize = 2 << 10;

/// The standbys of one session on this agent, by the incarnation that their environment names.
#[derive(Default)]
pub(crate) struct Standbys(BTreeMap<(RoleId, Incarnation), Standby>);

/// Dropping it kills the process.
pub(crate) struct Standby {
    launch: Launch,
    claim: oneshot::Sender<oneshot::Sender<Loaded>>,
}

/// Dropping it kills the process.
struct Loaded {
    ends: Ends,
    death: Death,
    /// Of the code that it has loaded.
    digest: Option<u64>,
    guard: Guard,
}

struct Guard(Option<Arc<Process>>);

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(process) = &self.0 {
            process.kill();
        }
    }
}

impl Standbys {
    /// Returns the standby for a launch, and starts those for the next `count` incarnations.
    pub(crate) fn take(&mut self, launch: &Launch, count: u16, around: &Surroundings) -> Option<Standby> {
        let (role, current) = (launch.role, launch.incarnation);
        self.0.retain(|key, standby| key.0 != role || (key.1 >= current && standby.runs_the_same(launch)));
        for incarnation in (1..=u64::from(count)).map(|ahead| Incarnation(current.0 + ahead)) {
            let start = || Standby::start(Launch { incarnation, ..launch.clone() }, around.clone());
            self.0.entry((role, incarnation)).or_insert_with(start);
        }
        self.0.remove(&(role, current))
    }

    pub(crate) fn retain(&mut self, is_wanted: impl Fn(RoleId) -> bool) {
        self.0.retain(|(role, _), _| is_wanted(*role));
    }
}

impl Standby {
    fn start(launch: Launch, around: Surroundings) -> Self {
        let (claim, claimed) = oneshot::channel();
        around.tasks.clone().spawn(keep_loaded(launch.clone(), around, claimed));
        Standby { launch, claim }
    }

    fn runs_the_same(&self, other: &Launch) -> bool {
        let Launch { command, environment, folder, process, .. } = &self.launch;
        (command, environment, folder, process) == (&other.command, &other.environment, &other.folder, &other.process)
    }

    /// Makes it the attendant's process, unless it is not running or its code has changed since it started.
    pub(super) async fn hand_to(self, attendant: &Attendant) -> Option<(Ends, Death)> {
        let (reply, loaded) = oneshot::channel();
        self.claim.send(reply).ok()?;
        let Loaded { ends, death, digest: loaded, mut guard } = loaded.await.ok()?;
        if loaded != digest(attendant).await {
            return None;
        }
        attendant.process.adopt(guard.0.take()?.number);
        Some((ends, death))
    }
}

async fn digest(attendant: &Attendant) -> Option<u64> {
    let (Launch { folder, command, process, .. }, versions) =
        (attendant.launch.clone(), attendant.around.versions.clone());
    blocking(move || versions.of(Path::new(&folder), &command, &process.version)).await.ok().flatten()
}

/// Keeps a process running until it is claimed, or its [`Standby`] is dropped.
async fn keep_loaded(launch: Launch, around: Surroundings, mut claimed: oneshot::Receiver<oneshot::Sender<Loaded>>) {
    let mut backoff = Backoff::new(FIRST_DELAY, LONGEST_DELAY);
    loop {
        tokio::select! {
            _ = &mut claimed => return,
            _ = async { tokio::join!(sleep(backoff.next_wait()), around.free.cancelled()) } => {}
        }
        let (process, budget) = (Arc::new(Process::new(around.keeper.clone())), Arc::new(Semaphore::new(0)));
        let guard = Guard(Some(Arc::clone(&process)));
        let attendant = Attendant { launch: launch.clone(), around: around.clone(), process, budget };
        let digest = digest(&attendant).await;
        let started = attendant.start(true).await;
        around.keeper.forget(attendant.process.number);
        let cause = match started {
            Ok((mut ends, mut death)) => {
                let mut tail = Vec::new();
                let claim = tokio::select! {
                    biased;
                    () = drain(&mut ends, &mut tail) => None,
                    _ = &mut death.ended => None,
                    claim = &mut claimed => Some(claim),
                };
                match claim {
                    Some(Ok(reply)) => return drop(reply.send(Loaded { ends, death, digest, guard })),
                    Some(Err(_)) => {
                        drop(guard);
                        return drop(death.ended.await);
                    }
                    None => around.words.without_secrets(&launch.name, &String::from_utf8_lossy(&tail)),
                }
            }
            Err(obstacle) => obstacle.message,
        };
        tracing::warn!(session = %around.session, role = launch.name, cause, "a standby exited before it was needed");
    }
}

/// Reads standard error, so that a full pipe does not block the load. Never returns.
async fn drain(ends: &mut Ends, tail: &mut Vec<u8>) {
    while let Ok(1..) = ends.stderr.read_buf(tail).await {
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        tail.reserve(TAIL_BYTES);
    }
    std::future::pending::<()>().await;
}
