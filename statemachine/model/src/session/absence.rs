//! Records which roles of a session are idle and which need a worker, so that it can continue while one of its services has no workers.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;
use crate::values::payload::Payload;

/// By the declared name of each role or family that has no worker, and has something to do.
pub type AwaitedRoles = BTreeMap<String, Need>;
pub type Rests = BTreeMap<RoleId, Rest>;

/// Why a session needs a worker of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Need {
    Work,
    /// Its earlier messages are not stored, so it has to send them again.
    Messages,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaited {
    /// Never empty.
    pub roles: AwaitedRoles,
    pub since: EntryTime,
}

/// What a role's code does after the last event of its journal, which the journal cannot show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rest {
    /// It holds only while the journal ends here. A rule that removes events deletes it.
    pub position: u64,
    pub kind: RestKind,
    /// Set if this is the result role, and it has returned.
    pub result: Option<Payload>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestKind {
    /// It waits for messages and for nothing else.
    Receiving,
    /// It waits for timers, signals or children, and perhaps for messages.
    Waiting,
    /// It has returned, and has compensations to run if the session stops.
    Returned,
    Finished,
}

/// An estimate of their size.
pub fn rest_bytes(rests: &Rests) -> usize {
    rests.values().map(|rest| 32 + rest.result.as_ref().map_or(0, Payload::size)).sum()
}
