//! Defines the reasons why a role is blocked on other roles.

use std::fmt;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Image, RoleId};
use serde::{Deserialize, Serialize};

/// What other roles must do before a role can continue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WaitReason {
    /// It waits for a message from one of these roles.
    Message {
        /// The possible senders, in the protocol's order.
        from: Vec<RoleId>,
    },
    /// The peer must receive a message, because the channel to it is full.
    Capacity {
        /// The receiver of its next message.
        to: RoleId,
    },
    /// The role has reached a limit, and continues only when the stable line rises.
    StableLine {
        /// The limit.
        limit: Limit,
        /// Roles whose progress can raise the line, including this one.
        peers: Vec<RoleId>,
    },
}

/// A limit on the data that a role accumulates past the stable line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Limit {
    /// Number of events.
    History,
    /// Size of retained messages.
    KeptBytes,
    /// Number or size of steps.
    Steps,
    /// Number or size of unreleased outputs.
    Outputs,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Limit::History => "the limit on events (`HISTORY`)",
            Limit::KeptBytes => "the limit on retained messages (`kept_bytes`)",
            Limit::Steps => "the limit on steps (`STEPS`, `STEPS_BYTES`)",
            Limit::Outputs => "the limit on unreleased outputs (`OUTPUTS`, `OUTPUTS_BYTES`)",
        })
    }
}

/// The state of a role that is blocked on other roles. It performs no event until one of them does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// What it waits for.
    pub on: WaitReason,
    /// How many messages it has sent to each peer.
    pub sent: Counts,
    /// How many it has received from each.
    pub received: Counts,
    /// The senders whose channels to this role are full.
    pub full: Vec<RoleId>,
}

impl WaitReason {
    /// The roles that it waits for. One of them must act.
    pub fn peers(&self) -> &[RoleId] {
        match self {
            WaitReason::Message { from } => from,
            WaitReason::Capacity { to } => std::slice::from_ref(to),
            WaitReason::StableLine { peers, .. } => peers,
        }
    }

    /// The limit that the role has reached, if it waits because of one.
    pub fn limit(&self) -> Option<Limit> {
        match self {
            WaitReason::StableLine { limit, .. } => Some(*limit),
            WaitReason::Message { .. } | WaitReason::Capacity { .. } => None,
        }
    }

    /// Describes the reason as a sentence without its subject.
    pub fn sentence(&self, image: &Image) -> String {
        match self {
            WaitReason::Message { from } => format!("waits for a message from {}", names(from, image)),
            WaitReason::Capacity { to } => format!("waits for `{}` to receive", image.role_name(*to)),
            WaitReason::StableLine { limit, .. } => {
                format!("has reached {limit} and waits for the stable line to rise")
            }
        }
    }
}

/// Formats role names as alternatives, joined by "or".
pub(crate) fn names(roles: &[RoleId], image: &Image) -> String {
    let names: Vec<String> = roles.iter().map(|role| format!("`{}`", image.role_name(*role))).collect();
    names.join(" or ")
}
