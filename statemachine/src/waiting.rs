//! What a role waits for of other roles.

use std::fmt;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Image, RoleId};
use serde::{Deserialize, Serialize};

/// What others have to do before a role can go on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Awaits {
    /// One of these sends it a message.
    Message {
        /// Who may, in the protocol's order.
        from: Vec<RoleId>,
    },
    /// This one receives: what is on its way there leaves no room for more.
    Room {
        /// To whom it sends.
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

/// A limit on what is kept of a role since the stable line.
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

/// Where a role stands that waits for others. It does nothing, and sends nothing, before one of them does something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// What it waits for.
    pub on: Awaits,
    /// How many messages it has sent to each peer.
    pub sent: Counts,
    /// How many it has received from each.
    pub received: Counts,
    /// Those of whose messages it takes no more before it receives one.
    pub full: Vec<RoleId>,
}

impl Awaits {
    /// Those of whom one has to do something.
    pub fn whom(&self) -> &[RoleId] {
        match self {
            Awaits::Message { from } => from,
            Awaits::Room { to } => std::slice::from_ref(to),
            Awaits::StableLine { peers, .. } => peers,
        }
    }

    /// The limit that the role has reached, if it waits because of one.
    pub fn limit(&self) -> Option<Limit> {
        match self {
            Awaits::StableLine { limit, .. } => Some(*limit),
            Awaits::Message { .. } | Awaits::Room { .. } => None,
        }
    }

    /// The same as a sentence without its subject.
    pub fn sentence(&self, image: &Image) -> String {
        match self {
            Awaits::Message { from } => format!("waits for a message from {}", names(from, image)),
            Awaits::Room { to } => format!("waits for `{}` to receive", image.role_name(*to)),
            Awaits::StableLine { limit, .. } => format!("has reached {limit} and waits for the stable line to rise"),
        }
    }
}

/// Roles of whom one is enough, for people.
pub(crate) fn names(roles: &[RoleId], image: &Image) -> String {
    let names: Vec<String> = roles.iter().map(|role| format!("`{}`", image.role_name(*role))).collect();
    names.join(" or ")
}
