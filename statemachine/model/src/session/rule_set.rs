//! Derives from a feature level the flags for the behavior that a session's agent and the nodes both follow while it is on that agent.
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
    /// Rollbacks follow the [ledger](crate::interactions::ledger).
    pub ledger: bool,
    /// A restarted role knows which steps run again, and where it had waited.
    pub reruns: bool,
    pub recovery_tables: bool,
    pub matching: bool,
    /// Claims wait for their turns, and keep their order across cuts.
    pub ordered_claims: bool,
    /// Skipped cleanups, lost callbacks and effects that an operator may have undone are listed.
    pub loss_reports: bool,
    pub safe_rewinds: bool,
    pub repairs: bool,
    pub grants: bool,
    pub stops: bool,
    pub shown_values: bool,
    pub known_requests: bool,
    pub inheritance: bool,
    pub several_limits: bool,
    pub untaken_results: bool,
    pub explicit_choices: bool,
    pub absent_roles: bool,
    pub refusal_reasons: bool,
    pub grades: bool,
    pub untaken_choices: bool,
    pub exact_errors: bool,
}

impl Rules {
    pub fn of(level: Level) -> Self {
        Rules {
            extensions: level.has(Feature::Extensions),
            ledger: level.has(Feature::Ledger),
            reruns: level.has(Feature::Ledger),
            recovery_tables: level.has(Feature::RecoveryTables),
            matching: level.has(Feature::Matching),
            ordered_claims: level.has(Feature::Matching),
            loss_reports: level.has(Feature::Matching),
            safe_rewinds: level.has(Feature::SafeRewinds),
            repairs: level.has(Feature::Repairs),
            grants: level.has(Feature::Grants),
            stops: level.has(Feature::Stops),
            shown_values: level.has(Feature::ShownValues),
            known_requests: level.has(Feature::KnownRequests),
            inheritance: level.has(Feature::Inheritance),
            several_limits: level.has(Feature::SeveralLimits),
            untaken_results: level.has(Feature::UntakenResults),
            explicit_choices: level.has(Feature::ExplicitChoices),
            absent_roles: level.has(Feature::AbsentRoles),
            refusal_reasons: level.has(Feature::RefusalReasons),
            grades: level.has(Feature::Grades),
            untaken_choices: level.has(Feature::UntakenChoices),
            exact_errors: level.has(Feature::ExactErrors),
        }
    }
}

/// The rules that a cut of the journals follows. The first three are described in [`Rules`].
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "one for each rule")]
pub struct CutRules {
    pub ledger: bool,
    pub ordered_claims: bool,
    pub loss_reports: bool,
    /// The URL of a callback past the line is remembered as withdrawn.
    pub withdraws_urls: bool,
}

impl CutRules {
    /// For the copy from which a fork starts. The calls and URLs past its line stay the original's, so none is lost or withdrawn.
    pub const FORK: Self = CutRules { ledger: true, ordered_claims: false, loss_reports: false, withdraws_urls: false };

    /// For a session that was assigned to its agent at this level.
    pub fn of(level: Level) -> Self {
        let Rules { ledger, ordered_claims, loss_reports, .. } = Rules::of(level);
        CutRules { ledger, ordered_claims, loss_reports, withdraws_urls: level.has(Feature::GuardedRepairs) }
    }
}
