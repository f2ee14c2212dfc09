//! Converts enums to and from their numbers on the wire, and gives each value a display name.
//!
//! Invariant: both conversions are exhaustive, so a new value does not compile until it has a number and a name. Decoding rejects an
//! unknown number, and also 0, which means that the field is not set.

use rekindle_model::cluster::access::Permission;
use rekindle_model::cluster::leases::Duty;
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
        there_and_back::<Duty>(3);
        there_and_back::<Permission>(3);
        there_and_back::<NodeRole>(7);
    }
}
