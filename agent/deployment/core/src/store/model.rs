//! An in-memory store: the reference with which tests compare real disks, and the disk of simulations.

use rekindle_protocol::image::Direction;

use super::{Change, StoredSession, events};

impl StoredSession {
    /// Makes a change.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Begin { role, incarnation, history } => {
                let role = self.roles.entry(*role).or_default();
                role.incarnation = *incarnation;
                role.base = history.base.clone();
                role.events = events(history).collect();
            }
            Change::Event { role, position, event } => {
                self.roles.entry(*role).or_default().events.insert(*position, *event);
            }
            Change::Message { role, peer, direction, message } => {
                let role = self.roles.entry(*role).or_default();
                role.messages.entry((*direction, *peer)).or_default().insert(message.index, message.clone());
            }
            Change::Undo { role, peer, direction, last } => {
                let role = self.roles.entry(*role).or_default();
                role.messages.entry((*direction, *peer)).or_default().retain(|index, _| index <= last);
            }
            Change::Forget { role, incarnation, base } => {
                let role = self.roles.entry(*role).or_default();
                role.incarnation = *incarnation;
                role.base = base.clone();
                role.events.retain(|position, _| *position >= base.position);
                for ((direction, peer), messages) in &mut role.messages {
                    let counts = if *direction == Direction::Send { &base.sent } else { &base.received };
                    messages.retain(|index, _| *index > counts.get(*peer));
                }
            }
            Change::Leave { role } => drop(self.roles.remove(role)),
        }
    }
}
