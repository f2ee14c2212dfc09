//! Converts enums to and from their numbers on the wire, and gives each value a display name.
//!
//! Invariant: both conversions are exhaustive, so a new value does not compile until it has a number and a name. Decoding rejects an
//! unknown number, and also 0, which means that the field is not set.

use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_statemachine::access::Permission;
use rekindle_statemachine::command::{Duty, Outcome};
use rekindle_statemachine::recovery::{Scope, Stage};
use rekindle_statemachine::spec::Strategy;
use thiserror::Error;

use crate::v1;

/// An enum whose values each have a number on the wire and a name for display.
pub trait WireEnum: Copy {
    /// The number on the wire.
    fn to_wire(self) -> i32;

    /// Decodes a number from the wire.
    fn from_wire(number: i32) -> Result<Self, EnumError>;

    /// The name for display and for JSON.
    fn word(self) -> &'static str;
}

/// An enum field of a message has no value that this release knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum EnumError {
    /// The field is not set.
    #[error("no {what} is given")]
    Unspecified {
        /// The name of the enum.
        what: &'static str,
    },
    /// The number is invalid, or comes from a later release.
    #[error("no {what} has the number {number} in this release")]
    Unknown {
        /// The name of the enum.
        what: &'static str,
        /// The number received.
        number: i32,
    },
}

/// What a session is doing, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionPhase {
    /// The session is launching.
    Starting,
    /// Every role may run.
    Running,
    /// A recovery is open.
    Recovering,
    /// Every role is done.
    Completed,
    /// The session could not continue.
    Failed,
    /// A client cancelled the session.
    Cancelled,
    /// The session waits for an operator.
    Paused,
}

impl From<Outcome> for SessionPhase {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Completed => SessionPhase::Completed,
            Outcome::Failed => SessionPhase::Failed,
            Outcome::Cancelled => SessionPhase::Cancelled,
        }
    }
}

/// A node's role in its cluster, as reported by that node or by another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// The node is the leader.
    Leader,
    /// The node follows the leader.
    Follower,
    /// The node replicates the log but does not vote.
    Learner,
    /// The node knows of no leader.
    Candidate,
    /// The node has no log.
    Empty,
    /// The node has not responded.
    Unreachable,
    /// The reporting node does not know the role.
    Unknown,
}

macro_rules! closed {
    ($what:literal, $set:ident = v1::$wire:ident { $($value:ident = $number:ident $word:literal,)* }) => {
        impl WireEnum for $set {
            fn to_wire(self) -> i32 {
                match self {
                    $($set::$value => v1::$wire::$number.into(),)*
                }
            }

            fn from_wire(number: i32) -> Result<Self, EnumError> {
                match v1::$wire::try_from(number) {
                    $(Ok(v1::$wire::$number) => Ok($set::$value),)*
                    Ok(v1::$wire::Unspecified) => Err(EnumError::Unspecified { what: $what }),
                    Err(_) => Err(EnumError::Unknown { what: $what, number }),
                }
            }

            fn word(self) -> &'static str {
                match self {
                    $($set::$value => $word,)*
                }
            }
        }
    };
}

closed!("mode", Mode = v1::Mode {
    Restart = Restart "restart",
    Checkpoint = Checkpoint "checkpoint",
    Stateless = Stateless "stateless",
    Replay = Replay "replay",
});

closed!("retention", Retention = v1::Retention {
    Volatile = Volatile "volatile",
    Retained = Retained "retained",
    Durable = Durable "durable",
});

closed!("strategy", Strategy = v1::Strategy {
    Protocol = Protocol "protocol",
    OneForOne = OneForOne "one-for-one",
    RestForOne = RestForOne "rest-for-one",
    AllForOne = AllForOne "all-for-one",
});

closed!("phase of a session", SessionPhase = v1::SessionPhase {
    Starting = Starting "starting",
    Running = Running "running",
    Recovering = Recovering "recovering",
    Completed = Completed "completed",
    Failed = Failed "failed",
    Cancelled = Cancelled "cancelled",
    Paused = Paused "paused",
});

closed!("duty of an agent", Duty = v1::Duty {
    Open = Open "open",
    Cordoned = Cordoned "cordoned",
    Draining = Draining "draining",
});

closed!("right", Permission = v1::Right {
    Read = Read "read",
    Operate = Operate "operate",
    Admin = Admin "admin",
});

closed!("outcome", Outcome = v1::Outcome {
    Completed = Completed "completed",
    Failed = Failed "failed",
    Cancelled = Cancelled "cancelled",
});

closed!("kind of failure", FailureKind = v1::FailureKind {
    Worker = Worker "worker",
    Supervisor = Supervisor "supervisor",
    Host = Host "host",
});

closed!("scope of a recovery", Scope = v1::RecoveryScope {
    Minimal = Minimal "minimal",
    Affected = Affected "affected",
    All = Everyone "everyone",
});

closed!("stage of a recovery", Stage = v1::RecoveryStage {
    Gathering = Positions "positions",
    Restoring = Restoring "restoring",
    Resumed = Resumed "resumed",
    Superseded = Superseded "superseded",
    Abandoned = Abandoned "abandoned",
});

closed!("role of a node", NodeRole = v1::NodeRole {
    Leader = Leader "leader",
    Follower = Follower "follower",
    Learner = Learner "learner",
    Candidate = Candidate "candidate",
    Empty = Empty "empty",
    Unreachable = Unreachable "unreachable",
    Unknown = Unknown "unknown",
});

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    /// Checks that the numbers from 1 to `count` round-trip and have distinct names, and that other numbers are rejected.
    fn there_and_back<T: WireEnum + Debug>(count: i32) {
        let mut words = Vec::new();
        for number in 1..=count {
            let value = T::from_wire(number).expect("a value");
            assert_eq!(value.to_wire(), number, "{value:?}");
            words.push(value.word());
        }
        words.sort_unstable();
        words.dedup();
        assert_eq!(words.len(), usize::try_from(count).expect("a few"), "{words:?}");
        let unspecified = T::from_wire(0).expect_err("unset").to_string();
        assert!(unspecified.starts_with("no ") && unspecified.ends_with(" is given"), "{unspecified}");
        for number in [count + 1, -1, i32::MAX] {
            let unknown = T::from_wire(number).expect_err("no value").to_string();
            assert!(unknown.contains(&format!("has the number {number}")), "{unknown}");
        }
    }

    #[test]
    fn wire_enums_round_trip_and_reject_unknown_numbers() {
        there_and_back::<Mode>(4);
        there_and_back::<Retention>(3);
        there_and_back::<Strategy>(4);
        there_and_back::<SessionPhase>(7);
        there_and_back::<Duty>(3);
        there_and_back::<Permission>(3);
        there_and_back::<Outcome>(3);
        there_and_back::<FailureKind>(3);
        there_and_back::<Scope>(3);
        there_and_back::<Stage>(5);
        there_and_back::<NodeRole>(7);
    }
}
