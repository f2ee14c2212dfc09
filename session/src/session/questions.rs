//! Messages to an external role are recorded in the cluster before it receives them.
//!
//! After a rollback the role may be asked something else at the same position. The cluster then withdraws the answer to the earlier
//! question, before the role's worker can read it.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_statemachine::command::Command;
use rekindle_statemachine::features::Feature;

use super::Session;
use crate::channel::message::Message;
use crate::role::Wait;
use crate::role::steps::Inquiry;

impl Session {
    /// Succeeds once the role may receive the next message from `sender`.
    pub(super) fn record_question(&mut self, id: RoleId, sender: RoleId) -> Result<(), Wait> {
        if !self.is_external(id) || !self.level.has(Feature::Questions) || Mutant::AnswerToAnyQuestion.is_in() {
            return Ok(());
        }
        let (session, generation) = self.name();
        let Some(role) = self.role(id) else { return Ok(()) };
        let Some((_, message)) = role.inboxes.get(&sender).and_then(|inbox| inbox.head()) else { return Ok(()) };
        let digest = digest(sender, message);
        match role.steps.inquiry {
            Inquiry::Asked => return Err(Wait::Cluster),
            // A recovery has replaced the message while the cluster recorded it.
            _ if role.question != Some(digest) => (role.steps.inquiry, role.question) = (Inquiry::None, Some(digest)),
            _ => {}
        }
        let (incarnation, position, sent) = (role.incarnation, role.monitor.position(), role.sent().sum());
        let command = || Command::RecordQuestion { session, generation, role: id, incarnation, position, sent, digest };
        self.consult(id, incarnation, command).map(drop)
    }
}

fn digest(sender: RoleId, message: &Message) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&sender.0.to_be_bytes());
    hasher.update(&(message.label.len() as u64).to_be_bytes());
    hasher.update(message.label.as_bytes());
    hasher.update(message.payload.get().as_bytes());
    *hasher.finalize().as_bytes()
}
