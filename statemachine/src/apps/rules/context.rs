//! The access of a rule to the state.

use std::cmp::Reverse;

use super::invariants::Facts;
use super::observations::{self, Counters, EventWatch};
use crate::apps::model::{AppEffect, AppSession, RevisionSpec};
use crate::apps::state::buckets::Reservations;
use crate::apps::state::index::AppIndex;
use crate::apps::state::keys::Keys;
use crate::apps::state::{Apps, unfinished_in};
use crate::cluster::features::Level;
use crate::cluster::leases::Leases;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::reply::Refusal;

/// The state that applying one `AppCommand` may read and change.
pub(crate) struct ApplyContext<'a> {
    pub(crate) state: &'a mut Apps,
    pub(crate) index: &'a mut AppIndex,
    pub(crate) effects: &'a mut Vec<AppEffect>,
    pub(crate) now: EntryTime,
    /// The index of the entry.
    pub(crate) entry: u64,
    pub(crate) leases: Leases<'a>,
    /// Whether a session of a deployment file has this id.
    pub(crate) is_reserved: &'a dyn Fn(&SessionId) -> bool,
    pub(crate) level: Level,
}

impl ApplyContext<'_> {
    /// Changes one session and keeps the index up to date.
    pub(crate) fn change<T>(
        &mut self,
        generation: Generation,
        rule: impl FnOnce(&mut AppSession, &RevisionSpec, &mut Vec<AppEffect>) -> T,
    ) -> Result<T, Refusal> {
        let Apps { sessions, revisions, .. } = &mut *self.state;
        let session = sessions.get_mut(&Reverse(generation)).ok_or(Refusal::Stale)?.to_mut();
        let spec = &revisions.get(&session.revision).ok_or(Refusal::Stale)?.spec;
        let spec = spec.workflow(&session.workflow).ok_or(Refusal::Stale)?;
        let keys = Keys::of(session).into_owned();
        let (counters, before) = (Counters::of(session), EventWatch::of(session));
        let facts = Facts::before_change(session);
        let reservations = Reservations::of(session, &spec.app);
        let result = rule(session, spec, self.effects);
        session.flow.drop_idle_permits(&session.lifecycle.phase);
        let recoveries = counters.compare(session, &spec.app, self.now, self.effects);
        let changes = before.changes(session, spec, recoveries);
        self.effects.extend(changes.into_iter().map(|kind| observations::event(session, spec, self.now, kind)));
        self.index.update(&spec.app, Some(&keys), Some(&Keys::of(session)));
        reservations.ended_in(session).spend(self.state, &mut self.index.buckets, self.now, self.level);
        self.effects.push(AppEffect::Changed(generation));
        if let Some(facts) = facts
            && let Some(session) = self.state.session(generation)
        {
            facts.check_change(session, self.state);
        }
        Ok(result)
    }

    /// Packs the ledgers of the changed sessions that no agent runs. It follows all rules, since reading a ledger unpacks it.
    pub(super) fn pack_waiting(&mut self) {
        for effect in &*self.effects {
            if let AppEffect::Changed(generation) = effect
                && self.state.session(*generation).is_some_and(|it| it.rollbacks.is_some() && it.host().is_none())
                && let Some(session) = self.state.sessions.get_mut(&Reverse(*generation))
                && let Some(rollbacks) = &mut session.to_mut().rollbacks
            {
                rollbacks.pack();
            }
        }
    }
}

pub(crate) fn unfinished<'a>(context: &'a ApplyContext<'_>, id: &SessionId) -> Result<&'a AppSession, Refusal> {
    unfinished_in(context.state, id)
}
