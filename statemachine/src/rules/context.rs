//! Defines the context through which an app's commands change sessions, so that indexes, events and metrics follow each change.

use std::cmp::Reverse;

use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Leases;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::reply::Refusal;
use rekindle_model::revision::{Revision, RevisionId, RevisionSpec};
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::shared::SharedMap;
use rekindle_state::tables::buckets::Reservations;
use rekindle_state::tables::index::Index;
use rekindle_state::tables::keys::Keys;
use rekindle_state::tables::{Apps, unfinished_in};

use super::invariants::Facts;
use super::observations::{self, Counters, EventWatch};

/// The state that applying one `Command` may read and change.
pub(crate) struct ApplyContext<'a> {
    pub(crate) state: &'a mut Apps,
    pub(crate) index: &'a mut Index,
    pub(crate) effects: &'a mut Vec<Effect>,
    pub(crate) now: EntryTime,
    /// The index of the entry.
    pub(crate) entry: u64,
    pub(crate) leases: Leases<'a>,
    /// Whether a session of a deployment file has this id.
    pub(crate) is_reserved: &'a dyn Fn(&SessionId) -> bool,
    pub(crate) level: Level,
}

impl ApplyContext<'_> {
    /// An unfinished session that is in memory: an agent runs it, it has never run, or the entry has [loaded](super::offloading) it.
    pub(crate) fn loaded(&self, generation: Generation) -> Option<&Session> {
        debug_assert!(!self.state.offloaded.contains_key(&Reverse(generation)), "session {generation} is offloaded");
        self.state.loaded(generation)
    }

    /// Changes a [loaded](ApplyContext::loaded) session, and keeps the index up to date.
    pub(crate) fn change<T>(
        &mut self,
        generation: Generation,
        rule: impl FnOnce(&mut Session, &RevisionSpec, &mut Vec<Effect>) -> T,
    ) -> Result<T, Refusal> {
        debug_assert!(!self.state.offloaded.contains_key(&Reverse(generation)), "session {generation} is offloaded");
        let Apps { sessions, revisions, .. } = &mut *self.state;
        let session = sessions.get_mut(&Reverse(generation)).ok_or(Refusal::Stale)?.to_mut();
        let spec = spec_in(revisions, session)?;
        let before = Before::of(session, spec);
        let result = rule(session, spec, self.effects);
        let ended = before.compare(session, spec, self.now, (self.index, self.effects));
        self.complete_change(generation, ended);
        Ok(result)
    }

    /// Changes any unfinished session, and keeps the index up to date.
    pub(crate) fn change_head<T>(
        &mut self,
        generation: Generation,
        rule: impl FnOnce(&mut SessionHead, &RevisionSpec, &mut Vec<Effect>) -> T,
    ) -> Result<T, Refusal> {
        if self.state.loaded(generation).is_some() {
            return self.change(generation, |session, spec, effects| rule(session, spec, effects));
        }
        let Apps { offloaded, revisions, .. } = &mut *self.state;
        let session = offloaded.get_mut(&Reverse(generation)).ok_or(Refusal::Stale)?.to_mut();
        let spec = spec_in(revisions, session)?;
        let before = Before::of(session, spec);
        let result = rule(session, spec, self.effects);
        session.pause_if_lost();
        let ended = before.compare(session, spec, self.now, (self.index, self.effects));
        self.complete_change(generation, ended);
        Ok(result)
    }

    fn complete_change(&mut self, generation: Generation, (ended, facts): (Reservations, Option<Facts>)) {
        ended.spend(self.state, &mut self.index.buckets, self.now, self.level);
        self.effects.push(Effect::Changed(generation));
        if let Some(facts) = facts
            && let Some(session) = self.state.session(generation)
        {
            facts.check_change(session, self.state);
        }
    }

    /// Packs the ledgers of the changed sessions that no agent runs. It follows all rules, since reading a ledger unpacks it.
    pub(super) fn pack_waiting(&mut self) {
        for effect in &*self.effects {
            if let Effect::Changed(generation) = effect
                && self.state.loaded(*generation).is_some_and(|it| it.past.rollbacks.is_some() && it.host().is_none())
                && let Some(session) = self.state.sessions.get_mut(&Reverse(*generation))
                && let Some(rollbacks) = &mut session.to_mut().past.rollbacks
            {
                rollbacks.pack();
            }
        }
    }
}

fn spec_in<'a>(
    revisions: &'a SharedMap<RevisionId, Revision>,
    session: &SessionHead,
) -> Result<&'a RevisionSpec, Refusal> {
    let spec = revisions.get(&session.revision).and_then(|revision| revision.spec.workflow(&session.workflow));
    Ok(spec.ok_or(Refusal::Stale)?)
}

/// What a session was before a rule changed it.
struct Before {
    keys: Keys<'static>,
    counters: Counters,
    events: EventWatch,
    facts: Option<Facts>,
    reservations: Reservations,
}

impl Before {
    fn of(session: &SessionHead, spec: &RevisionSpec) -> Self {
        Before {
            keys: Keys::of(session).into_owned(),
            counters: Counters::of(session),
            events: EventWatch::of(session),
            facts: Facts::before_change(session),
            reservations: Reservations::of(session, &spec.app),
        }
    }

    /// Emits the events of the change and updates the index. Returns the reservations that have ended, and the facts to check.
    fn compare(
        self,
        session: &mut SessionHead,
        spec: &RevisionSpec,
        now: EntryTime,
        (index, effects): (&mut Index, &mut Vec<Effect>),
    ) -> (Reservations, Option<Facts>) {
        session.flow.drop_idle_permits(&session.lifecycle.phase);
        let recoveries = self.counters.compare(session, &spec.app, now, effects);
        let changes = self.events.changes(session, spec, recoveries);
        effects.extend(changes.into_iter().map(|kind| observations::event(session, spec, now, kind)));
        index.update(&spec.app, Some(&self.keys), Some(&Keys::of(session)));
        (self.reservations.ended_in(session), self.facts)
    }
}

/// The [loaded](ApplyContext::loaded) session that a command names.
pub(crate) fn unfinished<'a>(context: &'a ApplyContext<'_>, id: &SessionId) -> Result<&'a Session, Refusal> {
    context.loaded(unfinished_in(context.state, id)?.generation).ok_or(Refusal::Stale)
}
