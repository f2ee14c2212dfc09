//! What builds agree on before they do anything differently.
//!
//! Nodes apply the same entries by the same rules, or they come to different states. So a rule, a command or a format that is new is
//! used from an entry on that says so: the one that raises the *feature level* of the cluster ([`Command::RaiseLevel`]). The state
//! holds the level in force; the leader raises it when everybody has said that they speak it (`node/src/levels.rs`).
//!
//! Whoever changes a rule adds a [`Feature`] for it, of the newest level if no release speaks that yet, and asks for it by name where
//! the rule is: old and new rule stand beside each other until [`Level::LOWEST`] has passed the old one.
//!
//! Agents support the level in force too, so any of its features may be sent to them. Each order carries the level, and an agent sends
//! a new kind of report only after an order has named a level that includes it.
//!
//! Invariants
//! * what a level means never changes once a release speaks it: `tests/it/levels.rs` has recorded logs of each;
//! * the level in force never falls.
//!
//! [`Command::RaiseLevel`]: crate::command::Command::RaiseLevel

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level. A state that holds none is of the [first](Level::FIRST).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u32);

/// Something that came with a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The state holds its level.
    Levels,
    /// An agent may be kept for the sessions of some namespaces.
    Namespaces,
    /// Of several reasons for which a role goes back, the one that is told does not depend on what is forgotten.
    ReasonsByRole,
    /// A role whose agent comes back with its disk has not arrived anew: what it did there has to be on that disk.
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
    /// The [`extensions`](crate::apps::extensions) of applications, and the rules and commands that use them.
    Extensions,
}

impl Feature {
    /// From which level on it is there.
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
        }
    }
}

impl Level {
    /// That of every build before there were levels.
    pub const FIRST: Level = Level(1);
    /// The lowest that this build speaks.
    pub const LOWEST: Level = Level::FIRST;
    /// The highest that this build speaks.
    pub const HIGHEST: Level = Level(6);

    /// Whether a feature is there.
    pub const fn has(self, feature: Feature) -> bool {
        feature.since().0 <= self.0
    }

    /// Whether this build supports the level.
    pub fn is_supported(self) -> bool {
        (Level::LOWEST..=Level::HIGHEST).contains(&self)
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
