//! What workers give out to the world, and what they say of themselves.

use std::time::Instant;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_statemachine::command::{Command, Reply};
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::limits::OUTPUT_BYTES;
use serde_json::value::RawValue;

use super::events::Later;
use super::{Session, Wanted};
use crate::role::load::Load;
use crate::role::{Published, Wait};
use crate::worker_api::WorkerLine;

impl Session {
    /// A worker emits an output.
    ///
    /// Invariant: no position becomes durable, in the log or on this agent's disk, from which a restarted worker would skip an output
    /// that is not committed. See [`Self::awaits_outputs`], `store_next` and `take_effects`.
    pub(super) fn give_out(&mut self, id: RoleId, data: Box<RawValue>, now: Instant) -> Result<(), Later> {
        if data.get().len() > OUTPUT_BYTES {
            let what = format!("an output of {} bytes; at most {OUTPUT_BYTES} are taken", data.get().len());
            self.violate(id, &what, now);
            return Ok(());
        }
        let (session, generation) = self.name();
        let Some(role) = self.role(id) else { return Ok(()) };
        if role.outputs.repeats(role.done(), data.get().len()) {
            return Ok(());
        }
        if !role.has_crashed() && role.outputs.load() == Load::Full {
            return Err(Later(Wait::Outside, WorkerLine::Output { data }));
        }
        let incarnation = role.incarnation;
        let (number, stands_from) = role.outputs.push(role.done(), data.get().len());
        role.outputs.release(role.monitor.history().base.position);
        let data = data.get().as_bytes().to_vec();
        let command = Command::GiveOut { session, generation, role: id, incarnation, number, stands_from, data };
        self.report(id, incarnation, command, Wanted::Output(number));
        Ok(())
    }

    /// The cluster's answer to an output.
    pub fn output_answered(&mut self, id: RoleId, incarnation: Incarnation, number: u64, reply: &Reply, now: Instant) {
        self.outputs_in_flight.remove(&(id, incarnation, number));
        let Some(role) = self.current(id, incarnation) else { return };
        match reply {
            Reply::Rejected(rejection) if rejection.is_stale() => {}
            Reply::Rejected(rejection) => self.refused(id, incarnation, rejection, now),
            _ => {
                role.outputs.commit(number);
                self.store_checkpoints(id);
                self.ready.insert(id);
                self.settle(now);
            }
        }
    }

    /// Whether the role's next event must wait for its outputs to be committed.
    ///
    /// Under `durable` the event goes to disk, and a role without state may restart there. Other roles restart at a checkpoint and
    /// emit the later outputs again.
    pub(super) fn awaits_outputs(&self, id: RoleId) -> bool {
        self.is_durable()
            && self.has_no_state(id)
            && self.roles.get(&id).is_some_and(|role| role.outputs.committed() < role.outputs.given())
            && !Mutant::EventBeforeOutput.is_in()
    }

    /// A worker says something of itself, in place of what it said before.
    pub(super) fn publish(&mut self, id: RoleId, data: Box<RawValue>, now: Instant) {
        let (bytes, most) = (data.get().len(), self.setup.limits.published_bytes);
        if bytes > most {
            self.violate(id, &format!("{bytes} bytes to be published; at most {most} are taken"), now);
        } else if let Some(role) = self.role(id) {
            role.published = Some(Published { incarnation: role.incarnation, at: now, data });
        }
    }

    /// What a role that runs here has said of itself last.
    pub fn published(&self, id: RoleId) -> Option<&Published> {
        self.roles.get(&id)?.published.as_ref()
    }
}
