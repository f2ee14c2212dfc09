//! The rules of one assignment of a session, which its agent and the nodes both follow.
//!
//! They derive from the level at which the session was assigned. If the cluster's level rises meanwhile, they change only with the next
//! assignment.

use crate::cluster::features::{Feature, Level};

/// A field without a comment is described at its [`Feature`].
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "one for each rule")]
pub struct Rules {
    /// Signals, timelines, transcripts, the flow control of children, and rollbacks that match calls by key.
    pub extensions: bool,
    /// Rollbacks follow the [ledger](crate::apps::rollback::ledger).
    pub ledger: bool,
    /// A restarted role knows which steps run again, and where it had waited.
    pub reruns: bool,
    /// A role keeps its journal and its compensations beyond a stable return.
    pub stable_returns: bool,
    pub recovery_tables: bool,
    pub real_time: bool,
    pub expectations: bool,
    pub successors: bool,
    pub stragglers: bool,
    pub model_usage: bool,
    pub matching: bool,
    /// A step that may have acted without a success is settled or listed.
    pub doubts: bool,
    /// A rollback renews the values of `ctx.uuid()`.
    pub draws: bool,
    /// Claims wait for their turns, and keep their order across cuts.
    pub ordered_claims: bool,
    /// A member of a pool takes over the leftovers of another.
    pub pool_claims: bool,
    /// Skipped cleanups, lost callbacks and effects that an operator may have undone are listed.
    pub loss_reports: bool,
    /// An equal wait keeps its deadline after a rollback.
    pub kept_deadlines: bool,
    /// A role may continue before its step's outcome is durable.
    pub early_results: bool,
    pub safe_rewinds: bool,
    pub repairs: bool,
    pub bindings: bool,
    pub grants: bool,
    pub stops: bool,
    pub links: bool,
    pub shared_recoveries: bool,
    pub exact_replay: bool,
    pub skipped_waits: bool,
    pub shown_values: bool,
    pub known_requests: bool,
    pub outgoing_signals: bool,
    pub heartbeats: bool,
    pub kept_keys: bool,
    pub untaken_results: bool,
    /// An on-demand role may wait for a message after its last one.
    pub idle_receives: bool,
    pub explicit_choices: bool,
}

impl Rules {
    pub fn of(level: Level) -> Self {
        Rules {
            extensions: level.has(Feature::Extensions),
            ledger: level.has(Feature::Ledger),
            reruns: level.has(Feature::Ledger),
            stable_returns: level.has(Feature::Ledger),
            recovery_tables: level.has(Feature::RecoveryTables),
            real_time: level.has(Feature::RealTime),
            expectations: level.has(Feature::Expectations),
            successors: level.has(Feature::Successors),
            stragglers: level.has(Feature::Stragglers),
            model_usage: level.has(Feature::ModelUsage),
            matching: level.has(Feature::Matching),
            doubts: level.has(Feature::Matching),
            draws: level.has(Feature::Matching),
            ordered_claims: level.has(Feature::Matching),
            pool_claims: level.has(Feature::Matching),
            loss_reports: level.has(Feature::Matching),
            kept_deadlines: level.has(Feature::Matching),
            early_results: level.has(Feature::Matching),
            safe_rewinds: level.has(Feature::SafeRewinds),
            repairs: level.has(Feature::Repairs),
            bindings: level.has(Feature::Bindings),
            grants: level.has(Feature::Grants),
            stops: level.has(Feature::Stops),
            links: level.has(Feature::Links),
            shared_recoveries: level.has(Feature::SharedRecoveries),
            exact_replay: level.has(Feature::ExactReplay),
            skipped_waits: level.has(Feature::SkippedWaits),
            shown_values: level.has(Feature::ShownValues),
            known_requests: level.has(Feature::KnownRequests),
            outgoing_signals: level.has(Feature::OutgoingSignals),
            heartbeats: level.has(Feature::Heartbeats),
            kept_keys: level.has(Feature::KeptKeys),
            untaken_results: level.has(Feature::UntakenResults),
            idle_receives: level.has(Feature::SharedProtocols),
            explicit_choices: level.has(Feature::ExplicitChoices),
        }
    }
}
