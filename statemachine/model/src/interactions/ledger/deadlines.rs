//! Keeps the deadline of a wait that a rollback has cancelled, so that its timeout does not start again when the role repeats the same
//! wait. A rollback that an operator has requested drops the deadlines instead.

use rekindle_protocol::image::RoleId;

use super::{Deadline, round_of, split_id};
use crate::ids::EntryTime;
use crate::interactions::effects::{Call, Detail, Effects};
use crate::journal::Event;
use crate::rollback::{Origin, Rollbacks};

impl Call {
    fn deadline_mut(&mut self) -> Option<&mut Deadline> {
        let (Detail::Timer { deadline } | Detail::Wait { deadline }) = &mut self.detail else { return None };
        deadline.as_deref_mut()
    }

    fn drop_deadline(&mut self) {
        if let Detail::Timer { deadline } | Detail::Wait { deadline } = &mut self.detail {
            *deadline = None;
        }
    }
}

impl Effects {
    /// Keeps the deadlines of the waits that the cut with this number has displaced. `removed` are its events.
    pub(super) fn keep_deadlines(&mut self, number: u64, origin: Origin, removed: &[Event]) {
        if origin.is_manual() {
            self.deadlines.clear();
            self.calls.values_mut().for_each(|call| call.drop_deadline());
            return;
        }
        // Such an answer counts for no other question, so its sender needs the time again.
        for event in removed {
            if let Event::Signal(signal) = event
                && let Some((id, "")) = signal.answered()
                && let Some(wait) = self.displaced.get_mut(id)
            {
                wait.call.drop_deadline();
            }
        }
        let waits = self.displaced.values().filter(|it| it.cut == number);
        self.deadlines.extend(waits.filter_map(|it| Some((it.round, it.call.deadline()?.clone()))));
        self.deadlines.sort_by_key(|(_, deadline)| deadline.due);
    }

    /// Gives a new wait the oldest deadline that an equal one has left.
    pub(crate) fn inherit_deadline(&mut self, key: &str, call: &mut Call) {
        let Some(own) = call.deadline_mut() else { return };
        self.deadlines.retain(|(round, _)| *round >= round_of(key));
        if let Some(at) = self.deadlines.iter().position(|(_, it)| it.wait == own.wait) {
            *own = Deadline { is_fixed: true, ..self.deadlines.remove(at).1 };
        }
    }
}

impl Rollbacks {
    /// The deadline of the wait with this id and digest. It becomes `due`, unless it is fixed.
    pub fn fix_deadline(&mut self, role: RoleId, id: &str, wait: u64, due: EntryTime) -> Option<EntryTime> {
        let deadline = self.effects.get_mut(&role)?.calls.get_mut(split_id(id).1)?.deadline_mut()?;
        if !deadline.is_fixed || deadline.wait != wait {
            *deadline = Deadline { wait, due, is_fixed: true };
        }
        Some(deadline.due)
    }

    pub(crate) fn deadlines_mut(&mut self) -> impl Iterator<Item = &mut EntryTime> {
        self.effects.values_mut().flat_map(|effects| {
            let current = effects.calls.values_mut().filter_map(|call| call.deadline_mut());
            current.chain(effects.deadlines.iter_mut().map(|(_, it)| it)).map(|deadline| &mut deadline.due)
        })
    }
}
