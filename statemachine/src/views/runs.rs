//! Decides which abandoned sessions a call of `app.run` continues, and which it only names in a warning. Also releases the sessions of
//! calls that have ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::command::Rebind;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::interactions::permits::{Permit, Stage, StepLimit};
use rekindle_model::revision::attached::{RunId, Service};
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::{Binding, Pin};
use rekindle_model::session::lifecycle::Phase;
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;
use rekindle_state::tables::slots::Slots;

/// One call, at one moment.
pub struct Run<'a> {
    pub apps: &'a Apps,
    pub index: &'a Index,
    /// The services that have workers, including calls.
    pub services: &'a [Arc<Service>],
    /// The pin of the session for which it waits.
    pub pin: &'a Pin,
}

impl<'a> Run<'a> {
    /// The session for which it waits, and the descendants for which that waits.
    pub fn awaited(&self) -> Vec<&'a SessionHead> {
        self.with_descendants(self.apps.find(&self.pin.root))
    }

    /// Takes over its session with all descendants, the sessions that block them, and what finished runs have left behind.
    pub fn claims(&self) -> Vec<Rebind> {
        if !self.is_attached(self.pin.run) {
            return Vec::new();
        }
        let mut own = self.awaited();
        let blockers = self.blockers(own.clone());
        own.extend(self.pinned(|pin| pin.root == self.pin.root));
        own.retain(|session| match session.binding.holder() {
            Some(holder) => holder.run == self.pin.run || !self.is_attached(holder.run),
            None if session.binding.pin.is_some() && session.host().is_none() => true,
            None => !self.has_service(session) && (self.serves(session) || !self.has_successor(session)),
        });
        let detached = self.pinned(|pin| !pin.is_held && self.apps.find(&pin.root).is_none());
        let others = blockers.into_iter().chain(detached).filter(|session| self.is_abandoned(session));
        let mut seen = BTreeSet::new();
        let wanted = own.into_iter().chain(others).filter(|it| self.has_code(it) && seen.insert(it.generation));
        wanted.filter_map(|session| rebind(session, self.binding_for(session))).collect()
    }

    /// The unfinished sessions of ended calls that no worker continues.
    pub fn abandoned(&self) -> Vec<&'a SessionId> {
        let pins = self.index.bound().filter_map(|(binding, _)| binding.pin.as_deref());
        let roots: BTreeSet<_> = pins.filter(|pin| pin.app == self.pin.app).map(|pin| &pin.root).collect();
        let is_left = |session: &SessionHead| {
            session.binding.holder().is_none_or(|holder| !self.is_attached(holder.run))
                && !self.has_service(session)
                && !self.has_successor(session)
        };
        roots.into_iter().filter(|root| **root != self.pin.root && self.apps.find(root).is_some_and(is_left)).collect()
    }

    fn with_descendants(&self, roots: impl IntoIterator<Item = &'a SessionHead>) -> Vec<&'a SessionHead> {
        let mut sessions = Vec::from_iter(roots);
        let mut next = 0;
        while let Some(&parent) = sessions.get(next) {
            sessions.extend(parent.children.unfinished.iter().filter_map(|child| self.apps.session(child.generation?)));
            next += 1;
        }
        sessions
    }

    fn pinned(&self, is_wanted: impl Fn(&Pin) -> bool) -> Vec<&'a SessionHead> {
        pinned(self.apps, self.index, |pin| pin.app == self.pin.app && is_wanted(pin))
    }

    /// The pinned sessions that hold a slot or a permit for which these wait, directly or through others.
    fn blockers(&self, mut waiting: Vec<&'a SessionHead>) -> Vec<&'a SessionHead> {
        let mut candidates = self.pinned(|pin| pin.root != self.pin.root);
        let mut blockers = Vec::new();
        while !waiting.is_empty() && !candidates.is_empty() {
            let queued = waiting.iter().filter(|session| session.lifecycle.phase == Phase::Queued);
            let slots: BTreeSet<_> = queued.filter_map(|it| Slots::awaited_by(it, self.apps, self.index)).collect();
            let holders: BTreeSet<Generation> = slots.into_iter().flat_map(|it| it.holders(self.index)).collect();
            let limits: BTreeSet<_> = waiting.iter().flat_map(|session| awaited_limits(session)).collect();
            waiting = self.with_descendants(candidates.extract_if(.., |session| {
                holders.contains(&session.generation) || reserved_limits(session).any(|it| limits.contains(it))
            }));
            blockers.extend(&waiting);
        }
        blockers
    }

    fn is_attached(&self, run: RunId) -> bool {
        self.services.iter().any(|service| service.run == Some(run))
    }

    fn is_abandoned(&self, session: &SessionHead) -> bool {
        session.binding.pin.as_ref().is_some_and(|pin| !pin.is_held)
            && !self.has_service(session)
            && !self.has_successor(session)
    }

    /// Whether workers other than calls can run the call's roles in the session.
    fn has_service(&self, session: &SessionHead) -> bool {
        released(self.binding_for(session)).is_served(self.apps.spec_of(session), self.services)
    }

    /// Whether the session can move to the current version of a served or uploaded app.
    fn has_successor(&self, session: &SessionHead) -> bool {
        let latest = self.apps.latest(&self.pin.app).and_then(|(_, it)| it.spec.workflow(&session.workflow));
        latest.is_some_and(|spec| !spec.is_from_run() && spec.is_served_by(self.services))
    }

    fn serves(&self, session: &SessionHead) -> bool {
        self.binding_for(session).is_served(self.apps.spec_of(session), self.services)
    }

    /// A descendant in another app only passes the pin on.
    fn has_code(&self, session: &SessionHead) -> bool {
        let spec = self.apps.spec_of(session);
        if spec.app != self.pin.app {
            return session.binding.pin.as_ref().is_some_and(|pin| pin.app == self.pin.app);
        }
        let own = self.pin.revision.and_then(|id| self.apps.revision(id));
        spec.is_attached() && own.is_none_or(|own| own.spec.workflow(&session.workflow).is_some())
    }

    fn binding_for(&self, session: &SessionHead) -> Binding {
        let root = session.binding.pin.as_deref().unwrap_or(self.pin).root.clone();
        Binding { pin: Some(Box::new(Pin { root, ..self.pin.clone() })), ..session.binding.clone() }
    }
}

/// Releases the sessions of the calls that have ended.
pub fn releases(apps: &Apps, index: &Index, has_ended: impl Fn(&Pin) -> bool) -> Vec<Rebind> {
    let held = pinned(apps, index, |pin| pin.is_held && has_ended(pin));
    held.into_iter().filter_map(|session| rebind(session, released(session.binding.clone()))).collect()
}

fn pinned<'a>(apps: &'a Apps, index: &Index, is_wanted: impl Fn(&Pin) -> bool) -> Vec<&'a SessionHead> {
    let groups = index.bound().filter(|(binding, _)| binding.pin.as_deref().is_some_and(&is_wanted));
    groups.flat_map(|(_, sessions)| sessions).filter_map(|session| apps.session(*session)).collect()
}

fn released(binding: Binding) -> Binding {
    Binding { pin: binding.pin.map(|pin| Box::new(Pin { is_held: false, ..*pin })), ..binding }
}

fn rebind(session: &SessionHead, to: Binding) -> Option<Rebind> {
    let from = &session.binding;
    (to != *from).then(|| Rebind { session: session.generation, from: from.clone(), to, tried_at: None })
}

fn awaited_limits(session: &SessionHead) -> impl Iterator<Item = &StepLimit> {
    session.flow.permits().iter().filter_map(Permit::awaited).map(|need| &need.limit)
}

fn reserved_limits(session: &SessionHead) -> impl Iterator<Item = &StepLimit> {
    let unstarted = session.flow.permits().iter().filter(|permit| permit.stage != Stage::Started);
    unstarted.flat_map(Permit::held).map(|need| &need.limit)
}
