//! Implements the leader's side of `--offload-after`: chooses the waiting sessions whose recorded events move from memory to disk, and
//! reads those events for queries.
//!
//! Once the unfinished sessions take a quarter of their limit, the delay is at most a second. A session stays in memory
//! if it has never run, or if a timer wakes it within the delay. The leader wakes sessions of 32 KiB or more only while
//! those that it has woken, and that still run, take less than a sixth of that limit.

use std::collections::BTreeMap;
use std::time::Duration;

use rekindle_model::command::Command;
use rekindle_model::ids::{EntryTime, Epoch, Generation, SessionId};
use rekindle_model::revision::Revision;
use rekindle_model::session::offloaded::lost_record;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use rekindle_state::tables::Apps;
use rekindle_state::tables::handles::SessionRef;
use tokio::time::{Instant, sleep};

use super::handle::ClusterHandle;
use crate::runtime::clock::millis;
use crate::runtime::threads::run_blocking;

/// Once the unfinished sessions take this fraction of their memory limit, a session waits at most [`SHORT_DELAY`].
const SHORTAGE_DIVISOR: u64 = 4;
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// The sessions are scanned this many times per delay, within the following bounds.
const SCANS_PER_DELAY: u32 = 4;
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(5);
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The least pause after a scan, as a multiple of its duration.
const SCAN_PAUSE_FACTOR: u32 = 20;
/// Every node encodes the sessions of an entry while other entries wait, so a batch stays small.
const BATCH_SESSIONS: usize = 64;
const BATCH_BYTES: u64 = 512 << 10;

/// Since when each session in memory has been seen waiting after the same assignment.
#[derive(Default)]
struct Waits(BTreeMap<Generation, (Epoch, Instant)>);

impl Waits {
    /// Notes the sessions that wait now, and returns the batches of those that have waited for `delay` and have no timer within another one.
    fn due(
        &mut self,
        known: &Waits,
        apps: &Apps,
        delay: Duration,
        (now, app_time): (Instant, EntryTime),
    ) -> Vec<Vec<Generation>> {
        let (mut batches, mut bytes) = (Vec::<Vec<Generation>>::new(), 0);
        for session in apps.offloadable(EntryTime(app_time.0.saturating_add(millis(delay)))) {
            let (generation, epoch) = (session.generation, session.placement.epoch);
            let since = known.0.get(&generation).filter(|(its, _)| *its == epoch).map_or(now, |(_, since)| *since);
            self.0.insert(generation, (epoch, since));
            if now.duration_since(since) < delay {
                continue;
            }
            bytes += session.memory();
            if let Some(batch) = batches.last_mut().filter(|it| it.len() < BATCH_SESSIONS && bytes <= BATCH_BYTES) {
                batch.push(generation);
            } else {
                batches.push(vec![generation]);
                bytes = session.memory();
            }
        }
        batches
    }
}

/// Runs while this node leads.
pub(super) async fn run(cluster: &ClusterHandle) {
    let (mut applied, mut waits) = (cluster.replica.applied(), Waits::default());
    loop {
        applied.mark_unchanged();
        let (apps, is_short) = {
            let machine = cluster.replica.machine();
            let has_work = machine.state().apps().unfinished() > machine.state().apps().offloaded();
            let is_short = machine.index().bytes() >= cluster.capacity.unfinished_limit_bytes() / SHORTAGE_DIVISOR;
            (has_work.then(|| machine.state().apps().clone()), is_short)
        };
        let delay = if is_short { cluster.offload_after.min(SHORT_DELAY) } else { cluster.offload_after };
        let (started, app_time) = (Instant::now(), cluster.replica.now());
        let known = std::mem::take(&mut waits);
        let batches = apps.map(|apps| run_blocking(|| waits.due(&known, &apps, delay, (started, app_time))));
        let interval = (delay / SCANS_PER_DELAY).clamp(MIN_SCAN_INTERVAL, MAX_SCAN_INTERVAL);
        let pause = interval.max(started.elapsed() * SCAN_PAUSE_FACTOR);
        for batch in batches.into_iter().flatten() {
            if cluster.consensus.propose(None, EntryCommand::Engine(Command::Offload(batch))).await.is_err() {
                break;
            }
        }
        sleep(pause).await;
        if waits.0.is_empty() {
            // The sender lives as long as the replica.
            let _ = applied.changed().await;
        }
    }
}

/// A copy of an unfinished session with its past, and its revision as [`Revision::seen_by`] returns it. The session stays offloaded.
pub(crate) async fn read(
    cluster: &ClusterHandle,
    generation: Generation,
) -> Result<Option<(SessionRef, Revision)>, RequestError> {
    let mut absent = None;
    loop {
        let Some((head, revision)) = cluster.replica.machine().state().apps().share_at(generation) else {
            return Ok(None);
        };
        let record = match head.loaded() {
            Ok(session) => return Ok(Some((session, revision))),
            Err(record) if absent == Some(record) => return Err(lost_record(&head.id).into()),
            Err(record) => record,
        };
        if let Some(session) = cluster.consensus.read_record(record).await.and_then(|it| head.with_record(it)) {
            return Ok(Some((session, revision)));
        }
        // The record may have been deleted, because the session has changed meanwhile.
        absent = Some(record);
    }
}

/// Like [`read`], by the session's id.
pub(crate) async fn find(
    cluster: &ClusterHandle,
    id: &SessionId,
) -> Result<Option<(SessionRef, Revision)>, RequestError> {
    let Some(generation) = cluster.replica.machine().state().apps().find(id).map(|it| it.generation) else {
        return Ok(None);
    };
    read(cluster, generation).await
}
