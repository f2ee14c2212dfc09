//! Defines the replicated state of applications, with lookups of its apps, revisions and sessions. Submodules derive indexes from it.

pub mod admissions;
pub mod buckets;
mod deadlines;
pub mod fair_queue;
mod garbage;
pub mod handles;
pub mod index;
pub mod keys;
mod lookups;
pub mod networks;
pub mod records;
pub mod schedules;
pub mod slots;

use std::cmp::Reverse;
use std::sync::Arc;

use rekindle_model::cluster::clock::SessionClock;
use rekindle_model::cluster::leases::Host;
use rekindle_model::effect::HistoryWrite;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::rollout::Rollout;
use rekindle_model::revision::{App, Revision, RevisionId, RevisionSpec, unknown_app};
use rekindle_model::session::binding::{Choice, Pin};
use rekindle_model::session::flow::FlowState;
use rekindle_model::session::offloaded::OffloadedPast;
use rekindle_model::session::past::Past;
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::shared::{Shared, SharedMap};
use serde::{Deserialize, Serialize};

use self::handles::HeadRef;
use crate::history::{History, delete_details};

/// Newest first.
pub(crate) type Sessions<P> = SharedMap<Reverse<Generation>, Shared<Session<P>>>;

/// The replicated state of applications. A clone shares it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apps {
    pub apps: SharedMap<String, App>,
    pub revisions: SharedMap<RevisionId, Revision>,
    /// The unfinished sessions whose pasts are in memory.
    #[serde(deserialize_with = "networks::read_sessions")]
    pub sessions: Sessions<Past>,
    /// The other unfinished sessions. A snapshot has them at its end.
    #[serde(skip)]
    pub offloaded: Sessions<OffloadedPast>,
    pub ids: SharedMap<SessionId, Generation>,
    pub history: History,
    #[serde(skip)]
    pub flow: FlowState,
    #[serde(skip)]
    pub clock: SessionClock,
    /// By app. A service may register before its app exists.
    #[serde(skip)]
    pub rollouts: SharedMap<String, Rollout>,
}

impl Apps {
    pub fn app(&self, name: &str) -> Option<&App> {
        self.apps.get(&name.to_owned())
    }

    pub fn apps(&self) -> impl Iterator<Item = (&String, &App)> {
        self.apps.iter()
    }

    pub fn rollout(&self, app: &str) -> Option<&Rollout> {
        self.rollouts.get(&app.to_owned())
    }

    pub fn revision(&self, id: RevisionId) -> Option<&Revision> {
        self.revisions.get(&id)
    }

    /// Oldest first.
    pub fn revisions(&self) -> impl Iterator<Item = (RevisionId, &Revision)> {
        self.revisions.iter().map(|(id, revision)| (*id, revision))
    }

    /// Oldest first.
    pub fn revisions_of(&self, app: &str) -> impl Iterator<Item = (RevisionId, &Revision)> {
        self.revisions().filter(move |(_, revision)| revision.spec.app == app)
    }

    /// The attached revisions that may become an app's latest, oldest first. Uploaded code always has workers, so only a newer service replaces it.
    pub fn promotable(&self, app: &str) -> impl Iterator<Item = (RevisionId, &Revision)> {
        let latest = self.latest(app);
        self.revisions_of(app).filter(move |(id, revision)| {
            revision.spec.is_attached()
                && latest.is_some_and(|(current, latest)| {
                    latest.spec.is_attached() || (current < *id && !revision.spec.is_from_run())
                })
        })
    }

    /// Whether new sessions may start in a revision without naming it: it is its app's latest, or has the version of a canary.
    pub fn takes_sessions(&self, id: RevisionId) -> bool {
        let Some(revision) = self.revision(id) else { return false };
        let Some((latest, _)) = self.latest(&revision.spec.app) else { return false };
        let canary = self.rollout(&revision.spec.app).and_then(|it| it.canary(&revision.spec.leading_roles()));
        latest == id || canary.is_some_and(|(version, _)| version.name == revision.version())
    }

    /// The revision that new sessions of an app use.
    pub fn latest(&self, app: &str) -> Option<(RevisionId, &Revision)> {
        let id = self.app(app)?.latest?;
        Some((id, self.revision(id)?))
    }

    /// An unfinished session.
    pub fn session(&self, generation: Generation) -> Option<&SessionHead> {
        match self.loaded(generation) {
            Some(session) => Some(session),
            None => Some(&**self.offloaded.get(&Reverse(generation))?),
        }
    }

    /// An unfinished session.
    pub fn find(&self, id: &SessionId) -> Option<&SessionHead> {
        self.session(*self.ids.get(id)?)
    }

    /// An unfinished session, unless it is offloaded. A session that an agent runs never is.
    pub fn loaded(&self, generation: Generation) -> Option<&Session> {
        self.sessions.get(&Reverse(generation)).map(|session| &**session)
    }

    /// Like [`Apps::loaded`].
    pub fn find_loaded(&self, id: &SessionId) -> Option<&Session> {
        self.loaded(*self.ids.get(id)?)
    }

    /// An unfinished session. Unlike a clone of the state, the reference makes later entries copy no other session.
    pub fn session_ref(&self, generation: Generation) -> Option<HeadRef> {
        let key = Reverse(generation);
        let loaded = self.sessions.get(&key).cloned().map(HeadRef::from);
        loaded.or_else(|| self.offloaded.get(&key).cloned().map(HeadRef::from))
    }

    /// An unfinished session with its revision, as [`Revision::seen_by`] returns it.
    pub fn share(&self, id: &SessionId) -> Option<(HeadRef, Revision)> {
        self.share_at(*self.ids.get(id)?)
    }

    /// Like [`Apps::share`].
    pub fn share_at(&self, generation: Generation) -> Option<(HeadRef, Revision)> {
        let session = self.session_ref(generation)?;
        let revision = self.revision(session.revision)?.seen_by(&session)?;
        Some((session, revision))
    }

    /// The unfinished sessions whose generation is at most `newest`, newest first.
    pub fn sessions_from(&self, newest: Generation) -> impl Iterator<Item = &SessionHead> {
        let mut loaded = self.sessions.iter_from(&Reverse(newest)).peekable();
        let mut offloaded = self.offloaded.iter_from(&Reverse(newest)).peekable();
        std::iter::from_fn(move || -> Option<&SessionHead> {
            match loaded.next_if(|(key, _)| offloaded.peek().is_none_or(|(other, _)| key < other)) {
                Some((_, session)) => Some(&**session),
                None => Some(&**offloaded.next()?.1),
            }
        })
    }

    /// The unfinished sessions whose id is this one, or begins with it and `@`.
    pub fn possible_runs(&self, id: &str) -> impl Iterator<Item = Generation> + use<'_> {
        let prefix = SessionId(format!("{id}@"));
        let numbered = self.ids.iter_from(&prefix).take_while(move |(id, _)| id.0.starts_with(&prefix.0));
        self.ids.get(&SessionId(id.to_owned())).copied().into_iter().chain(numbered.map(|(_, session)| *session))
    }

    /// Every unfinished session, newest first.
    pub fn sessions(&self) -> impl Iterator<Item = &SessionHead> {
        self.sessions_from(Generation(u64::MAX))
    }

    /// The unfinished sessions that are not offloaded, newest first.
    pub fn loaded_sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().map(|session| &**session)
    }

    pub fn unfinished(&self) -> usize {
        self.ids.len()
    }

    /// How many of the unfinished sessions are offloaded.
    pub fn offloaded(&self) -> usize {
        self.offloaded.len()
    }

    /// Changes every unfinished session that `is_wanted` selects. The caller has to rebuild the index.
    pub fn change_all(&mut self, is_wanted: fn(&SessionHead) -> bool, mut change: impl FnMut(&mut SessionHead)) {
        let wanted: Vec<_> = self.sessions().filter(|it| is_wanted(it)).map(|it| Reverse(it.generation)).collect();
        for key in &wanted {
            if let Some(session) = self.sessions.get_mut(key) {
                change(session.to_mut());
            } else if let Some(session) = self.offloaded.get_mut(key) {
                change(session.to_mut());
            }
        }
    }

    pub fn clock(&self) -> SessionClock {
        self.clock
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// The spec that an unfinished session follows: that of its workflow.
    ///
    /// # Panics
    /// If the session is not of this state.
    pub fn spec_of(&self, session: &SessionHead) -> &Arc<RevisionSpec> {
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
        let is_gone = |session: &&Shared<Session>| {
            let finished = later.history.in_state(&session.id).map(|finished| finished.generation);
            later.session(session.generation).is_none() && finished != Some(session.generation)
        };
        let spilled = self.sessions.values().filter(|session| session.spilled_bytes > 0).filter(is_gone);
        let outputs = spilled.map(|session| delete_details(session.generation));
        outputs.chain(self.history.obsolete_in(&later.history)).collect()
    }

    /// Verifies a state that was read from a snapshot.
    pub fn check(&self) -> Result<(), String> {
        let invariants_hold = |Reverse(generation): &Reverse<Generation>, session: &SessionHead| {
            let spec = self.revision(session.revision).and_then(|it| it.spec.workflow(&session.workflow));
            *generation == session.generation
                && self.ids.get(&session.id) == Some(generation)
                && spec.is_some_and(|spec| session.network(spec).roles.len() == session.past.role_count())
                && session.revisions().into_iter().flatten().all(|id| self.revision(id).is_some())
        };
        let has_app = |revision: &Revision| self.apps.contains_key(&revision.spec.app);
        if self.ids.len() == self.sessions.len() + self.offloaded.len()
            && self.sessions.iter().all(|(key, session)| invariants_hold(key, &**session))
            && self.offloaded.iter().all(|(key, session)| invariants_hold(key, &**session))
            && self.revisions.values().all(has_app)
        {
            Ok(())
        } else {
            Err("the application sessions and their revisions are inconsistent".to_owned())
        }
    }

    /// The terminated sessions that still hold a key or a permit, once for each agent that may still run their code.
    pub fn remnants(&self) -> impl Iterator<Item = (Generation, &Host)> {
        self.flow.remnants.iter().flat_map(|(session, remnant)| remnant.hosts.iter().map(|host| (*session, host)))
    }

    /// Whether a terminated session holds a key or a permit until this agent has stopped it.
    pub fn has_remnant(&self, session: Generation, host: &Host) -> bool {
        self.flow.remnants.get(&session).is_some_and(|remnant| remnant.hosts.contains(host))
    }

    /// Splits a name such as `shop.etl` into an app and a workflow. An app's own name, which may have dots, takes precedence.
    pub fn split_name<'a>(&self, name: &'a str) -> (&'a str, &'a str) {
        let has_workflows = |app: &str| self.latest(app).is_some_and(|(_, latest)| !latest.spec.workflows.is_empty());
        let parts = name.rsplit_once('.').filter(|(app, _)| self.latest(name).is_none() && has_workflows(app));
        parts.unwrap_or((name, ""))
    }

    /// The latest revision of the app that a start names, and the spec that the session follows.
    pub fn resolve(&self, name: &str) -> Result<(RevisionId, &Arc<RevisionSpec>), Refusal> {
        let (app, workflow) = self.split_name(name);
        let (id, Revision { spec, .. }) = self.latest(app).ok_or_else(|| unknown_app(name))?;
        Ok((id, if spec.workflows.is_empty() { spec } else { spec.choose(workflow)? }))
    }

    /// Like [`Apps::resolve`], but a chosen revision comes first. So does that of a pin while its call lasts, and it comes last afterwards.
    pub fn resolve_for(
        &self,
        name: &str,
        pin: Option<&Pin>,
        choice: Option<&Choice>,
    ) -> Result<(RevisionId, &Arc<RevisionSpec>), Refusal> {
        if let Some(chosen) = choice.filter(|_| pin.is_none()).and_then(|choice| self.resolve_in(choice.revision, name))
        {
            return Ok(chosen);
        }
        match pin.and_then(|pin| self.resolve_in(pin.revision?, name)) {
            Some(own) if pin.is_some_and(|pin| pin.is_held) => Ok(own),
            own => self.resolve(name).or_else(|refusal| own.ok_or(refusal)),
        }
    }

    /// The choice that a parent passes on to a child in its app, as far as those versions are still in service.
    pub fn choice_for_child(&self, parent: &SessionHead) -> Option<Box<Choice>> {
        let own = self.revision(parent.revision).filter(|_| parent.binding.is_chosen)?;
        let (current, _) = self.latest(&own.spec.app)?;
        let is_in_service = |version: &str, roles| {
            self.rollout(&own.spec.app).is_none_or(|rollout| {
                !(rollout.is_withdrawn(version, &roles)
                    || (own.spec.is_attached() && rollout.has_left(version, &roles)))
            })
        };
        let mut versions = parent.binding.versions.clone();
        versions.retain(|role, version| is_in_service(version, [role.clone()].into()));
        let revision = if is_in_service(&own.version(), own.spec.leading_roles()) { parent.revision } else { current };
        Some(Box::new(Choice { revision, versions }))
    }

    pub fn resolve_in(&self, id: RevisionId, name: &str) -> Option<(RevisionId, &Arc<RevisionSpec>)> {
        let spec = &self.revision(id)?.spec;
        self.latest(&spec.app)?;
        let workflow = match name.strip_prefix(&spec.app)? {
            "" => "",
            rest => rest.strip_prefix('.').filter(|_| self.latest(name).is_none())?,
        };
        Some((id, spec.workflow(workflow).or_else(|| spec.choose(workflow).ok())?))
    }
}

pub fn unfinished_in<'a>(apps: &'a Apps, id: &SessionId) -> Result<&'a SessionHead, Refusal> {
    apps.find(id).ok_or_else(|| match apps.history.in_state(id) {
        Some(_) => Refusal::Finished(id.clone()),
        None => Refusal::UnknownSession(SessionId(excerpt(&id.0, limits::ID_BYTES))),
    })
}
