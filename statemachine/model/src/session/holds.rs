//! Records that a session is paused because of an ancestor, and which descendants its own pause or repair has paused.
//!
//! It applies from feature level 12 on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, SessionId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holds {
    /// The session does not run while it has one. Its attached descendants have the same.
    pub placed: Vec<Hold>,
    /// The children that its repair holds.
    pub children: BTreeSet<Generation>,
    /// What remained of its timeout when it was restored. That time starts with its resume.
    pub timeout_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub cause: HoldCause,
    /// The session that is paused or repaired. A paused session has its own hold too, so that new children inherit it.
    pub by: Generation,
    pub id: SessionId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HoldCause {
    Pause,
    Repair,
}

impl Hold {
    pub fn reason(&self) -> String {
        let id = &self.id;
        match self.cause {
            HoldCause::Pause => format!("paused with its ancestor `{id}`"),
            HoldCause::Repair => format!(
                "held by the repair of session `{id}`, which continues it if it makes the same call again, and otherwise cancels it"
            ),
        }
    }
}
