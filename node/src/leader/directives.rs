//! Builds one agent's directives from the state, omitting the data that was already sent on its stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::{Assignment, Notices, ToAgent, relocation_directive};
use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::revision::RevisionId;
use rekindle_model::session::SessionHead;
use rekindle_state::tables::Apps;
use rekindle_state::tables::handles::SessionRef;
use rekindle_state::tables::index::Index;

/// The assignments and revisions that an agent has been sent on one stream.
#[derive(Debug)]
pub struct Directives {
    host: Host,
    /// With the number of the last signal in a notification.
    assigned: BTreeMap<Generation, (Epoch, u64)>,
    delegated: BTreeSet<Generation>,
    revisions: BTreeSet<RevisionId>,
    /// The base of callback URLs, for sessions that have not created one yet.
    public_url: String,
}

/// A directive whose journals, if it has any, are not copied yet.
#[expect(
    clippy::large_enum_variant,
    reason = "a draft lasts for one batch, and a box would cost each directive an allocation"
)]
pub(crate) enum Draft {
    Complete(ToAgent),
    /// With the session's deadline.
    Assign(SessionRef, Option<EntryTime>),
}

impl Directives {
    pub fn new(host: Host) -> Self {
        let (assigned, delegated, revisions, public_url) = Default::default();
        Directives { host, assigned, delegated, revisions, public_url }
    }

    /// Tells agents where callbacks reach the HTTP API.
    #[must_use]
    pub fn with_public_url(self, public_url: String) -> Self {
        Directives { public_url, ..self }
    }

    pub(crate) fn is_assigned(&self, session: Generation) -> bool {
        self.assigned.contains_key(&session)
    }

    /// Brings the agent up to date about these sessions.
    pub fn for_sessions(&mut self, apps: &Apps, sessions: &[Generation]) -> Vec<ToAgent> {
        let drafts = self.draft(apps, sessions);
        self.complete(drafts)
    }

    /// The part of [`Directives::for_sessions`] that reads the state. It copies no journal, so the caller can hold the state's lock.
    pub(crate) fn draft(&mut self, apps: &Apps, sessions: &[Generation]) -> Vec<Draft> {
        let mut drafts = Vec::new();
        for &generation in sessions {
            self.delegate(apps, generation, &mut drafts);
            let session = apps.session_ref(generation).filter(|session| session.host() == Some(&self.host));
            let Some(session) = session.and_then(|session| session.loaded().ok()) else {
                self.assigned.remove(&generation);
                drafts.push(Draft::Complete(ToAgent::Revoke { session: generation, epoch: None }));
                if apps.has_remnant(generation, &self.host) {
                    drafts.push(Draft::Complete(ToAgent::Vacate(generation)));
                }
                continue;
            };
            drafts.extend(self.revision_of(apps, &*session).map(Draft::Complete));
            let epoch = session.placement.epoch;
            let earlier = self.assigned.insert(generation, (epoch, 0)).filter(|(its, _)| *its == epoch);
            let (is_known, sent) = (earlier.is_some(), earlier.map_or(0, |(_, sent)| sent));
            let pin = session.binding.pin.clone().filter(|_| is_known).map(|pin| ToAgent::Pin(generation, pin));
            let following = relocation_directive(&session).into_iter().chain(pin);
            // `Notify` cannot carry a rewind, so resend the assignment. An agent that already runs the session reads
            // only the notices and the rewind from it.
            drafts.push(if is_known && session.past.ledger().is_none_or(|it| it.request.is_none()) {
                let notices = Notices::after_signal(&session, sent);
                self.assigned.insert(generation, (epoch, notices.signals.last().map_or(sent, |signal| signal.number)));
                Draft::Complete(ToAgent::Notify { session: generation, epoch, notices })
            } else {
                let deadline = apps.deadline(&*session);
                Draft::Assign(session, deadline)
            });
            drafts.extend(following.map(Draft::Complete));
        }
        drafts
    }

    pub(crate) fn complete(&self, drafts: Vec<Draft>) -> Vec<ToAgent> {
        let complete = |draft| match draft {
            Draft::Complete(directive) => directive,
            Draft::Assign(session, deadline) => {
                let mut assignment = Box::new(Assignment::from(&*session));
                assignment.deadline = deadline;
                if assignment.public_url.is_empty() {
                    assignment.public_url.clone_from(&self.public_url);
                }
                ToAgent::Assign(assignment)
            }
        };
        drafts.into_iter().map(complete).collect()
    }

    /// The directive with the session's revision; `None` if it was already sent.
    fn revision_of(&mut self, apps: &Apps, session: &SessionHead) -> Option<ToAgent> {
        let revision = apps.revision(session.revision).filter(|_| self.revisions.insert(session.revision))?;
        Some(ToAgent::Revision(session.revision, Arc::clone(&revision.spec)))
    }

    fn delegate(&mut self, apps: &Apps, generation: Generation, drafts: &mut Vec<Draft>) {
        let found =
            apps.session(generation).and_then(|session| Some((session, session.placement.delegation_to(&self.host)?)));
        if let Some((session, delegation)) = found {
            self.delegated.insert(generation);
            drafts.extend(self.revision_of(apps, session).map(Draft::Complete));
            drafts.push(Draft::Complete(ToAgent::Delegation(generation, Some(delegation.permit(session.revision)))));
        } else if self.delegated.remove(&generation) {
            drafts.push(Draft::Complete(ToAgent::Delegation(generation, None)));
        }
    }

    /// Lists the revisions that still exist, and sends those that have standbys, which must load before the first session arrives.
    pub(crate) fn for_revisions(&mut self, apps: &Apps, index: &Index) -> Vec<ToAgent> {
        // Code that is only kept for a rollback needs no process.
        let is_used = |id| apps.takes_sessions(id) || index.sessions_of(id) > 0;
        let used = || apps.revisions().filter(|(id, revision)| revision.spec.is_attached() || is_used(*id));
        let live: BTreeSet<_> = used().map(|(id, _)| id).collect();
        self.revisions.retain(|id| live.contains(id));
        let warm = used().filter(|(id, revision)| revision.spec.has_standby() && self.revisions.insert(*id));
        let warm = warm.map(|(id, revision)| ToAgent::Revision(id, Arc::clone(&revision.spec)));
        std::iter::once(ToAgent::Revisions(live)).chain(warm).collect()
    }
}
