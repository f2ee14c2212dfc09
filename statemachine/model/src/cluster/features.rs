//! Defines the feature levels and the changes of behavior that each enables, so that nodes and agents of mixed releases switch together.
//!
//! Nodes must apply the same entries by the same rules, or their states diverge. A new rule, command or format
//! therefore takes effect only from the entry that raises the cluster's *feature level* (`RaiseLevel`). The
//! state holds the level in force, and the leader raises it once all nodes and agents support it
//! (`node/src/membership/feature_level.rs`).
//!
//! To change a rule, add a [`Feature`] for it, at the newest level if that is unreleased, and check for it by name in
//! the rule. The state machine keeps the old rule, because stored logs have to replay. Agents and services never replay a
//! log, so they keep it only until [`Level::LOWEST_SERVED`] has the feature.
//!
//! Agents support the level in force too, so any of its features may be sent to them. Each directive carries the level,
//! and an agent sends a new kind of report only after a directive has named a level that includes it.
//!
//! Invariants
//! * the meaning of a released level never changes: `statemachine/tests/it/compatibility/levels.rs` has recorded logs of each;
//! * the level in force never decreases.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level. A state that stores none is at the [first](Level::FIRST).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u32);

/// A change of behavior that a level introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The state holds its level.
    Levels,
    /// An agent can be reserved for the sessions of some namespaces.
    Namespaces,
    /// When a role rolls back for several reasons, the reported one does not depend on what was garbage-collected.
    ReasonsByRole,
    /// A role whose agent returns with its disk is not treated as newly placed there, so its earlier events must be on that disk.
    StaysAtHome,
    /// A session may begin with states that are too large for the log.
    LargeBeginnings,
    /// Outputs are released as soon as the stable line allows it, and stay readable after a release and after the session's end.
    OutputRetention,
    /// A checkpoint can replace an earlier one at its position and cover the outputs between the two.
    CheckpointsCoverOutputs,
    /// A role near a limit can request checkpoints, and a session that is stuck at a limit is paused.
    LimitRelief,
    /// An answer of an external role is withdrawn if its question changes.
    Questions,
    /// Steps without a result are garbage-collected.
    OpenStepsExpire,
    /// An operator can pause a session of a deployment file.
    OperatorPause,
    /// A session that starts from a snapshot inherits the snapshot's steps.
    InheritedSteps,
    /// Applications, and the history of finished sessions.
    Applications,
    /// A role does not move back and forth between agents that are all out of descriptors, processes or memory.
    ExhaustedAgents,
    /// A role under retention `durable` can move to another agent's disk.
    DurableMoves,
    /// The fields that the [`codec`](crate::codec) stores as extensions, the rules and commands that use them, and the index of
    /// the `history` on disk.
    Extensions,
    /// Rollbacks follow the rules of the [ledger](crate::interactions::ledger).
    Ledger,
    /// Revisions store their recovery tables, and a cut that contradicts the journals or the table is refused.
    RecoveryTables,
    /// A fork borrows only effects that stand, and whatever a kept journal refers to is kept with it.
    SafeForks,
    /// The cluster's time catches up with real time after an outage.
    RealTime,
    /// Roles can run in the user's own processes: revisions without code, their versions, and worker tokens.
    AttachedWorkers,
    /// A start-or-signal that a finishing session has not received starts the next session, or is refused.
    Successors,
    /// Roles describe the answers that they expect, and judge the deliveries of web callbacks.
    Expectations,
    /// A step that outlives its session holds the session's key and permits.
    Stragglers,
    /// Parents that hold the slots for which their children wait are paused.
    SlotDeadlocks,
    /// Sessions are bound to calls of `app.run` and to the versions of services. Rollouts and the deaths of workers are stored.
    Bindings,
    /// Calls store their signatures, by which a replay matches requests with records.
    Matching,
    /// The attempts of attached workers outlive connections and agents.
    Grants,
    /// A worker token can be limited to serving.
    ServingTokens,
    /// Edition 3: a stop arrives at the calls that a role awaits. In every edition, a success that no caller has received is listed.
    Stops,
    /// A timeline records who has controlled its session, and why.
    Operations,
    /// A rewind lists the effects that stay, keeps the keys of failed steps in edition 3, and can supply a step's result.
    SafeRewinds,
    /// An unnamed schedule keeps its state when its position changes.
    UnnamedSchedules,
    /// An assignment has the time at which the session or an ancestor times out.
    Deadlines,
    /// A session signals other sessions within the reach of its tokens, and cancels its children.
    OutgoingSignals,
    /// A call stores the progress that its step has last reported.
    Heartbeats,
    /// An external role can answer a question through a link.
    Links,
    /// The roles that one worker's death restarts share one recovery.
    SharedRecoveries,
    /// Journals record withdrawn waits and the timers of a role's language. The successes beside an abandoned call are listed.
    ExactReplay,
    /// Protocols have patches, a session that fits another protocol moves at once, and an upgrade ends once its loop is out of reach.
    Moves,
    /// A repair keeps the calls past its line, and an operator can mark listed steps as resolved.
    Repairs,
    /// A finished session can be replaced by a tombstone.
    Erasure,
    /// A token can expire, or be unable to read values.
    RestrictedTokens,
    /// A session records what has started it, and its ancestors.
    Provenance,
    /// The state records the blob stores to which the cluster has written.
    UsedStores,
    /// A protocol can declare a role external, and an on-demand role may wait for a message after its last one.
    SharedProtocols,
    /// A session records that it has moved to a protocol which may differ before its checkpoints.
    UncheckedPasts,
    /// Several similar unnamed schedules keep their states when a release edits them.
    EditedSchedules,
    /// A replay that skips an open wait does not act, and one that stands still stops. The agent can replace a memo.
    SkippedWaits,
    /// An assignment has its session's priority, which the roles can read.
    Priorities,
    /// An operator decides about the answers and URLs that outlast a repair's cut. A repair reaches children, several roles at once, and
    /// the checkpoints from before a release.
    GuardedRepairs,
    /// A rollout moves a session in one entry, and does not wake it if its waits stay the same.
    Transfers,
    /// The past of a waiting session can be on disk.
    Offloading,
    /// A pause covers a session's attached descendants, a repair holds the children past its line, and a restored session starts paused.
    Holds,
    /// A rewind, and the resume of a repair, need an operator's choice for each effect that they repeat and each answer that they reuse.
    ExplicitChoices,
    /// A replay has to repeat a role's outputs, published values and replies.
    ShownValues,
    /// The logical clocks of a session's roles start when it first runs, and not when it joins its queue.
    ClockFromFirstRun,
    /// An agent learns which signals are requests, so that a role can pause at a wrong one whose sender waits for no reply.
    KnownRequests,
    /// A session continues a stored deployment session.
    Imports,
    /// An equal call continues a step in doubt under its idempotency key.
    KeptKeys,
    /// A session pauses before it completes with a reversible step whose result no code has taken.
    UntakenResults,
    /// A node stores large records in chunks, and notes which files its next erasure has to rewrite.
    IncrementalStorage,
    /// An app can answer a failure by rolling the table's row, or all roles, back to the stable line.
    Widening,
    /// A child has its parent's labels and fair key, and roles read the labels with which their session started.
    Inheritance,
    /// An attempt can need several limits, each at a cost.
    SeveralLimits,
    /// A client can replace the values of a limit, for one key or for all.
    LimitOverrides,
    /// A session runs while one of its services has no workers, until it needs that service.
    AbsentRoles,
    /// An agent can keep the instances of an evicted session, because the leader announces terminations and erasures to all agents.
    Parking,
    /// The commands of several stopping sessions can share an entry.
    Batches,
    /// An operator can ask the roles of a session for checkpoints.
    CheckpointRequests,
    /// A version can be a canary or be withdrawn, a start can choose one, and code without a version is ordered by its digest.
    Releases,
    /// Clients can set schedules. A schedule can bound its lateness, a full queue delays its tick, and a session knows its tick's time.
    ClientSchedules,
    /// Permits, receipts and an operator's requests have fields of their own in the notices for an agent.
    TypedNotices,
    /// An agent that refuses a rewind or a repair sends its reason with the refusal.
    RefusalReasons,
    /// A failed attempt is lost, refused or unclear. An unclear step is listed, and only a lost one is settled.
    Grades,
    /// After a pause for results that no code has taken, a resume has to keep or undo each step by name.
    UntakenChoices,
    /// A parent gets the error of its child without masks, and a timeline omits the input of a child that holds a credential.
    ExactErrors,
}

impl Feature {
    /// The level that introduced the feature.
    pub const fn since(self) -> Level {
        match self {
            Feature::Levels => Level(2),
            Feature::Namespaces | Feature::ReasonsByRole | Feature::StaysAtHome => Level(3),
            Feature::LargeBeginnings => Level(4),
            Feature::OutputRetention
            | Feature::CheckpointsCoverOutputs
            | Feature::LimitRelief
            | Feature::Questions
            | Feature::OperatorPause
            | Feature::OpenStepsExpire
            | Feature::Applications
            | Feature::ExhaustedAgents
            | Feature::DurableMoves
            | Feature::InheritedSteps => Level(5),
            Feature::Extensions => Level(6),
            Feature::Successors
            | Feature::Expectations
            | Feature::Stragglers
            | Feature::SlotDeadlocks
            | Feature::Ledger
            | Feature::RecoveryTables
            | Feature::SafeForks
            | Feature::RealTime
            | Feature::AttachedWorkers => Level(7),
            Feature::Grants | Feature::Bindings | Feature::Matching | Feature::ServingTokens => Level(8),
            Feature::Stops | Feature::Operations | Feature::SafeRewinds => Level(9),
            Feature::UnnamedSchedules
            | Feature::Erasure
            | Feature::RestrictedTokens
            | Feature::Deadlines
            | Feature::OutgoingSignals
            | Feature::Heartbeats
            | Feature::Links
            | Feature::SharedRecoveries
            | Feature::ExactReplay
            | Feature::Moves
            | Feature::Repairs => Level(10),
            Feature::Provenance
            | Feature::UsedStores
            | Feature::SharedProtocols
            | Feature::UncheckedPasts
            | Feature::EditedSchedules
            | Feature::SkippedWaits
            | Feature::Priorities
            | Feature::GuardedRepairs
            | Feature::Offloading
            | Feature::Transfers => Level(11),
            Feature::Holds
            | Feature::ExplicitChoices
            | Feature::ShownValues
            | Feature::ClockFromFirstRun
            | Feature::KnownRequests
            | Feature::Inheritance
            | Feature::Imports
            | Feature::KeptKeys
            | Feature::IncrementalStorage
            | Feature::Widening
            | Feature::SeveralLimits
            | Feature::LimitOverrides
            | Feature::AbsentRoles
            | Feature::Parking
            | Feature::Batches
            | Feature::CheckpointRequests
            | Feature::Releases
            | Feature::ClientSchedules
            | Feature::UntakenResults => Level(12),
            Feature::TypedNotices
            | Feature::RefusalReasons
            | Feature::Grades
            | Feature::UntakenChoices
            | Feature::ExactErrors => Level(13),
        }
    }
}

impl Level {
    /// The level of every build that predates levels.
    pub const FIRST: Level = Level(1);
    /// The lowest level at which this build runs sessions: that of the previous release.
    pub const LOWEST_SERVED: Level = Level(12);
    /// The highest level that this build supports.
    pub const HIGHEST: Level = Level(13);

    /// Whether this level includes the feature.
    pub const fn has(self, feature: Feature) -> bool {
        feature.since().0 <= self.0
    }

    /// Whether this build supports the level.
    pub fn is_supported(self) -> bool {
        (Level::FIRST..=Level::HIGHEST).contains(&self)
    }
}

impl Default for Level {
    fn default() -> Self {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
