//! Every openraft option, each with its reason.
//!
//! No option is left at its default, so that an upgrade of the library cannot add or change one unnoticed.
//!
//! Invariants
//! * a restarted leader must be elected in a new term before it leads again;
//! * a leader without a quorum stays silent for longer than the others need to elect a new one.

use openraft::{SnapshotPolicy, StepDownPolicy};

use crate::config::NodeConfig;
use crate::runtime::clock::millis;

/// How many maximum election timeouts a leader without a quorum stays silent before it probes again.
///
/// openraft requires two, so that the followers' leases run out and they can campaign. Four allow a second attempt,
/// since the first candidate may have the shorter log.
const QUIET_TIMEOUTS: u64 = 4;
/// Maximum entries per message to a follower. The log reader also ends a message at 1 MiB.
const ENTRIES_PER_MESSAGE: u64 = 300;
/// Maximum entries per append to the log. The writer merges several appends.
const ENTRIES_PER_WRITE: u64 = 4096;
/// Capacity of the Raft core's request queue; when it is full, callers wait. Bounds memory, not load.
const API_QUEUE_CAPACITY: u64 = 65_536;
/// Capacity of the queue of notifications from openraft's own tasks to its core.
const NOTIFICATION_QUEUE_CAPACITY: u64 = 65_536;
/// Capacity of the queue of committed batches; when it is full, the core waits for the state machine.
const APPLY_QUEUE_CAPACITY: u64 = 1024;
/// The number of entries between checks whether a snapshot is due. Small, because a few entries may take long to apply.
const SNAPSHOT_CHECK_INTERVAL: u64 = 100;

/// The settings contradict each other.
#[derive(Debug, thiserror::Error)]
#[error("the timing settings are inconsistent: {0}")]
pub(crate) struct SettingsError(String);

pub(crate) fn settings(config: &NodeConfig) -> Result<openraft::Config, SettingsError> {
    let timings = config.timings;
    if timings.heartbeat >= timings.election_min {
        let (heartbeat, election) = (millis(timings.heartbeat), millis(timings.election_min));
        return Err(SettingsError(format!("a heartbeat each {heartbeat} ms, and an election after {election} ms")));
    }
    let election_max = millis(timings.election_max);
    let settings = openraft::Config {
        // Only for the library's log: calls name their cluster in their metadata.
        cluster_name: config.cluster.clone(),

        // `election_timer::run_election_timer` switches this on while this node may start an election.
        enable_elect: true,
        // `heartbeat::beat` sends the heartbeats, so the interval only bounds the wait for an answer.
        enable_tick: false,
        enable_heartbeat: false,
        heartbeat_interval: millis(timings.answer_timeout()),
        // Send heartbeats even to a follower that has just acknowledged entries. They cost little by comparison, and
        // skipping one delays the next by a whole interval.
        heartbeat_min_interval: Some(0),
        election_timeout_min: millis(timings.election_min),
        // Also the leader's lease: for this long after a quorum responded, it accepts requests and no other node gets a
        // vote.
        election_timeout_max: election_max,
        // A node that returns with an old log, or from a partition, does not depose a leader that has a quorum.
        enable_pre_vote: Some(true),
        // A leader that reaches some followers but no quorum would keep them from electing another one for as long as
        // they receive its heartbeats (openraft #2080).
        quorum_loss_probe_interval: Some(QUIET_TIMEOUTS.saturating_mul(election_max)),
        // A restarted leader would campaign at once, without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        // A follower whose log shrank has lost its disk. Its acknowledgements counted towards quorums that may no
        // longer hold, and silently accepting it again would hide that.
        allow_log_reversion: Some(false),
        // A removed leader stays in office this long, so that the others learn that the change is committed.
        removed_leader_step_down: StepDownPolicy::After(election_max),
        // The target of a leadership transfer is caught up at once, regardless of its backoff.
        reset_backoff_on_transfer_leader: Some(true),

        // A read waits for everything that was committed before it, and followers do not wait for the leader to apply.
        enable_relaxed_read: Some(false),
        // The lease is checked too seldom to be worth publishing after every event.
        enable_local_lease_read: Some(false),

        // Replication.
        max_payload_entries: ENTRIES_PER_MESSAGE,
        max_append_entries: Some(ENTRIES_PER_WRITE),
        // Replicate with the core's next batch, not on each append: messages are larger, and the core seldom lags.
        broadcast_submitted_on_append: Some(false),
        // Decides only whether a learner that is being added counts as caught up.
        replication_lag_threshold: config.compaction.snapshot_after,
        // Unused: `network::Peer` supplies its own backoff.
        backoff: None,

        // Requests never linger to form a batch: under load, they accumulate in the queue anyway.
        api_channel_size: Some(API_QUEUE_CAPACITY),
        api_batch_capacity: Some(ENTRIES_PER_WRITE),
        api_batch_linger_ms: Some(0),
        notification_channel_size: Some(NOTIFICATION_QUEUE_CAPACITY),
        state_machine_channel_size: Some(APPLY_QUEUE_CAPACITY),
        enable_unbounded_state_machine_buffer: Some(false),
        // Statistics of the library that are not compiled in.
        log_stage_capacity: None,

        // Snapshots and log purging.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(
            config.compaction.snapshot_after.clamp(1, SNAPSHOT_CHECK_INTERVAL),
        ),
        install_snapshot_timeout: millis(timings.snapshot_timeout),
        // Unused: `network::Peer` sends a snapshot as one stream, in chunks of its own, with one deadline.
        snapshot_max_chunk_size: 1 << 20,
        max_in_snapshot_log_to_keep: config.compaction.keep,
        purge_batch_size: config.compaction.purge_batch,
    };
    settings.validate().map_err(|error| SettingsError(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rekindle_model::ids::NodeId;

    use super::*;
    use crate::config::Timings;

    fn of(timings: Timings) -> Result<openraft::Config, SettingsError> {
        let peers = BTreeMap::from([(NodeId(1), "a:1".to_owned())]);
        settings(&NodeConfig { timings, ..NodeConfig::new(NodeId(1), "c", "/nonexistent", peers) })
    }

    #[test]
    fn safety_critical_options_are_set() {
        let settings = of(Timings::default()).expect("the defaults fit");
        assert_eq!(settings.enable_leader_restore, Some(false));
        assert_eq!(settings.allow_log_reversion, Some(false));
        assert_eq!(settings.enable_pre_vote, Some(true));
        assert_eq!(settings.quorum_loss_probe_interval, Some(4 * settings.election_timeout_max));
    }

    #[test]
    fn inconsistent_timings_are_refused() {
        let fits = Timings::default();
        let rare = Timings { heartbeat: fits.election_min, ..fits };
        let same = Timings { election_max: fits.election_min, ..fits };
        for timings in [rare, same] {
            let error = of(timings).expect_err("no cluster could hold a leader");
            assert!(error.to_string().starts_with("the timing settings are inconsistent"), "{error}");
        }
    }
}
