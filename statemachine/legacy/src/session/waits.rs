//! Records the state of roles that are blocked on other roles.

use rekindle_model::ids::EntryTime;
use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::Session;
use crate::command::Hold;
use crate::command::waiting::Blocked;
use crate::events::SessionEventKind;

/// The state of a role that has been blocked on other roles for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockedState {
    pub(crate) blocked: Blocked,
    /// The revision of the directive that asked whether the role is still blocked; 0 if none has.
    pub(crate) asked: u64,
    /// Whether the role has been blocked continuously since that directive was issued.
    pub(crate) confirmed: bool,
}

impl Session {
    /// Sets why a role is blocked, and records an event if that has changed.
    pub(crate) fn set_hold(&mut self, time: EntryTime, id: RoleId, hold: Option<Hold>) {
        let role = &mut self.roles[id.index()];
        role.waits = None;
        let before = std::mem::replace(&mut role.hold, hold.clone());
        match hold {
            Some(hold) if before.as_ref() != Some(&hold) => {
                self.record_event(time, SessionEventKind::Held { role: id, hold });
            }
            None if before.is_some_and(|before| !matches!(before, Hold::Events | Hold::Messages | Hold::Outside)) => {
                self.record_event(time, SessionEventKind::Released { role: id });
            }
            _ => {}
        }
    }
}
