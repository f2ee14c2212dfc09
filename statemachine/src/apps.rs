//! Applications: revisions, their sessions, and the history of finished sessions.
//!
//! One agent runs an application session, although its workers may be [`spread`] over others. Every role is in mode
//! `replay`, and messages stay in that agent's memory. The log holds each role's [`Journal`](journal::Journal): enough
//! for any agent to bring the roles back to where they were.
//!
//! Invariants
//! * an entry changes at most one session, apart from its parent and children, its successors in queues, and expiring history;
//! * a session is assigned to at most one agent, and only reports of the current assignment are applied, once each and in order;
//! * an id is in use from the start of its session until its history expires, and starts nothing in that time.

pub mod blobs;
mod children;
pub mod command;
mod confinement;
mod control;
mod cursors;
pub mod directive;
pub mod events;
pub mod flow;
pub mod history;
pub mod inbox;
mod index;
mod invariants;
pub mod journal;
pub mod limits;
pub mod measurements;
pub mod payload;
pub mod relocation;
mod replication;
mod reports;
mod reruns;
pub mod reshaping;
pub mod resources;
pub mod revision;
pub mod roles;
pub mod rollback;
pub mod saved;
pub mod schedules;
mod scheduling;
pub mod session;
pub mod spread;
pub mod summary;
pub mod timeline;
pub mod trace;
pub mod workflows;

use std::cmp::Reverse;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::command::{AppCommand, AppEffect, AppReply, HistoryWrite, Host, Refusal};
use self::flow::FlowState;
use self::flow::buckets::Reservations;
use self::history::History;
pub use self::index::AppIndex;
use self::revision::{App, Revision, RevisionId, RevisionSpec};
use self::session::AppSession;
use crate::features::Level;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::shared::{Shared, SharedMap};

/// The replicated state of applications. A clone shares it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apps {
    apps: SharedMap<String, App>,
    revisions: SharedMap<RevisionId, Revision>,
    /// Unfinished sessions, newest first.
    sessions: SharedMap<Reverse<Generation>, Shared<AppSession>>,
    ids: SharedMap<SessionId, Generation>,
    pub(crate) history: History,
    #[serde(skip)]
    pub(crate) flow: FlowState,
}

/// An unfinished session as it was at one entry. It stays readable while later entries are applied.
#[derive(Debug)]
pub struct SessionRef(Shared<AppSession>);

impl std::ops::Deref for SessionRef {
    type Target = AppSession;

    fn deref(&self) -> &AppSession {
        &self.0
    }
}

impl Apps {
    pub fn app(&self, name: &str) -> Option<&App> {
        self.apps.get(&name.to_owned())
    }

    pub fn apps(&self) -> impl Iterator<Item = (&String, &App)> {
        self.apps.iter()
    }

    pub fn revision(&self, id: RevisionId) -> Option<&Revision> {
        self.revisions.get(&id)
    }

    /// Oldest first.
    pub fn revisions(&self) -> impl Iterator<Item = (RevisionId, &Revision)> {
        self.revisions.iter().map(|(id, revision)| (*id, revision))
    }

    /// The revision that new sessions of an app use.
    pub fn latest(&self, app: &str) -> Option<(RevisionId, &Revision)> {
        let id = self.app(app)?.latest?;
        Some((id, self.revision(id)?))
    }

    /// An unfinished session.
    pub fn session(&self, generation: Generation) -> Option<&AppSession> {
        self.sessions.get(&Reverse(generation)).map(|session| &**session)
    }

    /// An unfinished session.
    pub fn find(&self, id: &SessionId) -> Option<&AppSession> {
        self.session(*self.ids.get(id)?)
    }

    /// An unfinished session with its revision, as [`Revision::seen_by`] returns it.
    pub fn share(&self, id: &SessionId) -> Option<(SessionRef, Revision)> {
        let session = self.sessions.get(&Reverse(*self.ids.get(id)?))?;
        Some((SessionRef(session.clone()), self.revision(session.revision)?.seen_by(session)?))
    }

    /// The unfinished sessions whose generation is at most `newest`, newest first.
    pub fn sessions_from(&self, newest: Generation) -> impl Iterator<Item = &AppSession> {
        self.sessions.iter_from(&Reverse(newest)).map(|(_, session)| &**session)
    }

    pub fn unfinished(&self) -> usize {
        self.sessions.len()
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// The spec that an unfinished session follows: that of its workflow.
    ///
    /// # Panics
    /// If the session is not of this state.
    pub fn spec_of(&self, session: &AppSession) -> &Arc<RevisionSpec> {
        // Invariant: a revision outlives its sessions; `check` verifies it for a snapshot.
        let revision = self.revision(session.revision).expect("a session's revision exists");
        revision.spec.workflow(&session.workflow).expect("a session's revision has its workflow")
    }

    /// The writes that delete from the history store the records that this state has and `later` does not. From level 6 on, the
    /// leader sends these deletions before its snapshot.
    pub fn obsolete_in(&self, later: &Apps) -> Vec<HistoryWrite> {
        if later.history.is_indexed_in_store() {
            return Vec::new();
        }
        let is_gone = |session: &&Shared<AppSession>| {
            let finished = later.history.in_state(&session.id).map(|finished| finished.generation);
            later.session(session.generation).is_none() && finished != Some(session.generation)
        };
        let spilled = self.sessions.values().filter(|session| session.spilled_bytes > 0).filter(is_gone);
        let outputs = spilled.map(|session| history::delete_details(session.generation));
        outputs.chain(self.history.obsolete_in(&later.history)).collect()
    }

    /// Verifies a state that was read from a snapshot.
    pub(crate) fn check(&self) -> Result<(), String> {
        let invariants_hold = |(Reverse(generation), session): (&Reverse<Generation>, &Shared<AppSession>)| {
            let spec = self.revision(session.revision).and_then(|it| it.spec.workflow(&session.workflow));
            *generation == session.generation
                && self.ids.get(&session.id) == Some(generation)
                && spec.is_some_and(|spec| session.network(spec).roles.len() == session.roles.len())
                && session.revisions().into_iter().flatten().all(|id| self.revision(id).is_some())
        };
        let has_app = |revision: &Revision| self.apps.contains_key(&revision.spec.app);
        if self.ids.len() == self.sessions.len()
            && self.sessions.iter().all(invariants_hold)
            && self.revisions.values().all(has_app)
        {
            Ok(())
        } else {
            Err("the application sessions and their revisions are inconsistent".to_owned())
        }
    }
}

/// The state that applying one [`AppCommand`] may read and change.
pub(crate) struct ApplyContext<'a> {
    pub(crate) state: &'a mut Apps,
    pub(crate) index: &'a mut AppIndex,
    pub(crate) effects: &'a mut Vec<AppEffect>,
    pub(crate) now: EntryTime,
    /// The index of the entry.
    pub(crate) entry: u64,
    pub(crate) cluster: &'a dyn Cluster,
    pub(crate) level: Level,
}

/// The rest of the replicated state, as applications see it.
pub(crate) trait Cluster {
    fn holds_lease(&self, host: &Host) -> bool;
    /// Whether an agent may be given this session now.
    fn accepts(&self, host: &Host, session: &SessionId) -> bool;
    /// Whether a session of a deployment file has this id.
    fn has_session(&self, id: &SessionId) -> bool;
}

impl ApplyContext<'_> {
    pub(crate) fn apply(&mut self, command: &AppCommand) -> Result<AppReply, Refusal> {
        let outcome = self.dispatch(command);
        self.index.buckets.refresh(self.state, self.effects.contains(&AppEffect::RevisionsChanged));
        outcome
    }

    fn dispatch(&mut self, command: &AppCommand) -> Result<AppReply, Refusal> {
        match command {
            AppCommand::Deploy(spec) => revision::deploy(self, spec),
            AppCommand::DeleteApp { app } => revision::delete_app(self, app),
            AppCommand::Start(start) => scheduling::start(self, start),
            AppCommand::Restore(restore) => saved::restore(self, restore),
            AppCommand::StartChild(start) => children::start_sized(self, start),
            AppCommand::Tick(tick) => scheduling::tick(self, tick),
            AppCommand::Schedule(control) => schedules::control(self, control),
            AppCommand::Wake { session, host } => scheduling::wake(self, *session, host.as_ref()),
            AppCommand::Signal(signal) => control::signal(self, signal),
            AppCommand::Send { id, delivery } => inbox::send(self, id, delivery),
            AppCommand::Callback { id, name, payload } => inbox::call_back(self, id, name, payload),
            AppCommand::Control { id, action, reason } => control::control(self, id, *action, reason),
            AppCommand::Reshape { id, revision, network } => {
                let generation = control::unfinished(self, id)?.generation;
                reshaping::request(self, generation, *revision, network)
            }
            AppCommand::Rewind(request) => rollback::rewind::request(self, request),
            AppCommand::Relocate(request) => relocation::request(self, request),
            AppCommand::Report(report) => reports::apply(self, report),
            AppCommand::Place(place) => spread::place(self, place),
            AppCommand::Delegation(id, stage) => spread::advance(self, id, *stage),
            AppCommand::Vacated(session, host) => flow::remnants::clear(self, *session, host),
            AppCommand::Archive(archive) => {
                self.state.history.archive(archive, self.effects);
                Ok(AppReply::Done)
            }
            AppCommand::Expire => {
                self.state.history.expire(self.now, self.effects);
                Ok(AppReply::Done)
            }
        }
    }

    /// Changes one session and keeps the index up to date.
    fn change<T>(
        &mut self,
        generation: Generation,
        rule: impl FnOnce(&mut AppSession, &RevisionSpec, &mut Vec<AppEffect>) -> T,
    ) -> Result<T, Refusal> {
        let Apps { sessions, revisions, .. } = &mut *self.state;
        let session = sessions.get_mut(&Reverse(generation)).ok_or(Refusal::Stale)?.to_mut();
        let spec = &revisions.get(&session.revision).ok_or(Refusal::Stale)?.spec;
        let spec = spec.workflow(&session.workflow).ok_or(Refusal::Stale)?;
        self.index.remove(session, &spec.app);
        let (counters, before) = (measurements::Before::of(session), events::Before::of(session));
        let facts = invariants::Facts::before_change(session);
        let reservations = Reservations::of(session, &spec.app);
        let result = rule(session, spec, self.effects);
        session.drop_idle_permits();
        let recoveries = counters.compare(session, &spec.app, self.now, self.effects);
        let changes = before.changes(session, spec, recoveries);
        self.effects.extend(changes.into_iter().map(|kind| events::event(session, spec, self.now, kind)));
        self.index.add(session, &spec.app);
        reservations.ended_in(session).spend(self);
        self.effects.push(AppEffect::Changed(generation));
        if let Some(facts) = facts
            && let Some(session) = self.state.session(generation)
        {
            facts.check_change(session, self.state);
        }
        Ok(result)
    }
}
