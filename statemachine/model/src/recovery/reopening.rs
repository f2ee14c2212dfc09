//! Restores the kept copies of a session's journals from before its checkpoints, so that `session repair` can correct a step of an earlier
//! loop iteration.
//!
//! It applies from feature level 10 on.
//!
//! Invariant: all roles return to the checkpoints of one copy. Only those were stored together with the messages in transit across them.

use std::borrow::Cow;

use rekindle_protocol::image::RoleId;

use crate::cluster::features::{Feature, Level};
use crate::encoding::bytes;
use crate::journal::Journal;
use crate::revision::RevisionSpec;
use crate::session::Session;
use crate::session::lineage::EarlierCopy;
use crate::session::saved::Saved;

impl Session {
    /// The position of each role's checkpoint.
    pub fn checkpoint_positions(&self) -> Vec<u64> {
        self.past.roles.iter().map(|role| role.journal.start()).collect()
    }

    /// The session with the fewest kept journals that are enough, or else with all that can be used.
    pub fn reopened_until(
        &self,
        spec: &RevisionSpec,
        level: Level,
        is_enough: impl Fn(&Session) -> bool,
    ) -> Cow<'_, Session> {
        let mut session = Cow::Borrowed(self);
        while !session.past.earlier.is_empty() && !is_enough(&session) {
            let Some(copy) = session.last_copy(spec, level) else { break };
            session.to_mut().reopen(copy);
        }
        session
    }

    /// Whether `reopened` has journals that the code of another revision has written. A trial has to replay those first.
    pub fn passes_release(&self, reopened: &Session) -> bool {
        self.past.earlier.iter().skip(reopened.past.earlier.len()).any(|it| it.revision != self.revision)
    }

    /// The newest kept copy, if it has the session's protocol and nothing is missing between it and the journals.
    fn last_copy(&self, spec: &RevisionSpec, level: Level) -> Option<Saved> {
        let copy =
            self.past.earlier.last().filter(|it| it.revision == self.revision || level.has(Feature::GuardedRepairs))?;
        let saved = bytes::decode::<Saved>(&copy.encoded).ok().filter(|it| it.network == *self.network(spec))?;
        let is_complete = (0..)
            .map(RoleId)
            .zip(saved.journals().zip(&self.past.roles))
            .all(|(id, (older, role))| leads_to(copy, id, older, &role.journal));
        is_complete.then_some(saved)
    }

    fn reopen(&mut self, copy: Saved) {
        if let Some(passed) = self.past.earlier.pop().map(|it| it.overwritten).filter(|it| !it.is_empty()) {
            let overwritten = &mut self.signals.inbox_mut().overwritten;
            let later = std::mem::replace(overwritten, passed);
            overwritten.append(later);
        }
        let (ledger, mut sent) = (copy.rollbacks(), Vec::new());
        for (id, (older, _)) in (0..).map(RoleId).zip(&copy.roles) {
            let position = self.past.roles[id.index()].journal.start();
            let effects = self.rollbacks_mut().of(id);
            effects.reopen(&ledger.effects_of(id).cloned().unwrap_or_default(), position);
            let last = effects.returned.as_ref().or(older.checkpoint.as_ref());
            sent.push(last.map_or_default(|it| it.progress.sent.clone()));
        }
        for (id, (role, (mut older, _))) in (0..).map(RoleId).zip(self.past.roles.iter_mut().zip(copy.roles)) {
            older.events.truncate(older.index_of(role.journal.start()));
            older.events.append(&mut role.journal.events);
            // The senders repeat their later messages, which a rollback may have replaced since the copy.
            older.stored.retain(|it| sent.get(it.from.index()).is_some_and(|sent| it.index <= sent.get(id)));
            (role.journal.checkpoint, role.journal.events, role.journal.stored) =
                (older.checkpoint, older.events, older.stored);
        }
        self.past.activity.past_steps = copy.past_steps;
        self.measure();
    }
}

/// Whether a role's journal in this copy has the events up to the checkpoint of its `newer` one.
fn leads_to(copy: &EarlierCopy, role: RoleId, older: &Journal, newer: &Journal) -> bool {
    let life = |it: &Journal| it.checkpoint.as_ref().map_or((false, 0), |it| (it.progress.down, it.progress.joined));
    let position = newer.start();
    let has_events = copy.roles.contains(&role)
        && (older.start()..=older.end()).contains(&position)
        && copy.cuts.get(&role).is_none_or(|cut| *cut >= position);
    life(older) == life(newer) && (older.start() == position || has_events)
}
