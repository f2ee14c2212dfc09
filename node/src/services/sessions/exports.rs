//! Exports and reads copies of sessions for trial replays outside the cluster. A copy is a session's snapshot, plus the details of its
//! assignment that a restored session does not inherit.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::cluster::features::Level;
use rekindle_model::directive::{Assignment, Finding};
use rekindle_model::ids::{Epoch, Generation, SessionId};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::{Hosting, RoleSettings};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::saved::Saved;
use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::rules::lifecycle::starting::session_for_trial;
use serde::{Deserialize, Serialize};

use super::{rewinds, snapshots};
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::leader::revisions::changes::Changes;
use crate::leader::revisions::compatibility::{self, OTHER_SERVICES};
use crate::leader::revisions::verdicts::{Prospects, Verdict};
use crate::leader::revisions::{inputs, sizes};
use crate::runtime::threads::run_blocking;

/// [`Circumstances`], then [`Saved`]. The versions below 128 are those of snapshots.
pub(super) const EXPORT: Format = Format::file("export of an app session", 128);

/// The fields are those of [`Assignment`].
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Circumstances {
    generation: Generation,
    epoch: Epoch,
    children: BTreeSet<(RoleId, String)>,
    follows_eviction: bool,
    stop: Option<String>,
}

impl Circumstances {
    fn plain(generation: Generation) -> Self {
        Circumstances { generation, epoch: Epoch(1), children: BTreeSet::new(), follows_eviction: false, stop: None }
    }
}

pub(crate) async fn take(cluster: &ClusterHandle, id: &SessionId) -> Result<v1::AppSnapshot, RequestError> {
    let encode = |(circumstances, mut saved): (Circumstances, Saved)| async move {
        snapshots::load_blobs(cluster, id, &mut saved).await?;
        Ok(snapshots::seal(run_blocking(|| EXPORT.encode(&(circumstances, &saved))), saved))
    };
    snapshots::with_retries(|| read(cluster, id), encode).await
}

async fn read(cluster: &ClusterHandle, id: &SessionId) -> Result<(Circumstances, Saved), RequestError> {
    cluster.consensus.read_barrier().await?;
    let found = lookup::find(cluster, id, None).await?;
    if let Found::Unfinished(session, revision) = &found {
        let apps = cluster.replica.machine().state().apps().clone();
        return Ok(run_blocking(|| {
            let Assignment { generation, epoch, children, follows_eviction, notices, .. } = (&**session).into();
            let circumstances = Circumstances { generation, epoch, children, follows_eviction, stop: notices.stop };
            // New code may read the labels in a trial, even if the session has yet to run.
            let mut saved = Saved::copy(session, &revision.spec);
            saved.labels = Some(session.start_labels());
            if let Some(fields) = inputs::unread_fields(&apps, session) {
                inputs::note_fields(saved.rollbacks.get_or_insert_default(), session.past.roles.len(), &fields);
            }
            (circumstances, saved)
        }));
    }
    let summary = found.summary();
    let stop = (summary.status != Status::Completed).then_some(summary.reason);
    let circumstances = Circumstances { stop, ..Circumstances::plain(summary.generation) };
    Ok((circumstances, rewinds::journals(cluster, &found).await?))
}

/// A session that was read from an export or a snapshot.
pub struct Exported {
    circumstances: Circumstances,
    session: Session,
    app: String,
    external: Vec<String>,
}

impl Exported {
    /// `state` is that of an [`v1::AppSnapshot`].
    pub fn decode(id: String, state: &[u8]) -> Result<Self, RequestError> {
        let (circumstances, saved): (Circumstances, Saved) = if state.first() >= Some(&EXPORT.version()) {
            EXPORT.decode(snapshots::verified(state)?).map_err(|error| RequestError::invalid(error.to_string()))?
        } else {
            // As for a restored session, the generation is new.
            let generation = Generation(rand::random::<u32>().into());
            (Circumstances::plain(generation), snapshots::decode(state)?)
        };
        let session =
            session_for_trial(&saved, SessionId(id)).ok_or_else(|| RequestError::invalid("the snapshot is damaged"))?;
        Ok(Exported { circumstances, session, app: saved.app, external: saved.external })
    }

    /// The session's id.
    pub fn id(&self) -> &str {
        &self.session.id.0
    }

    /// The session's app.
    pub fn app(&self) -> &str {
        &self.app
    }

    /// Compares the session with a revision. `roles` are those of the service on trial, or empty if it has the whole app.
    pub async fn into_trials(
        mut self,
        target: &Arc<RevisionSpec>,
        roles: &BTreeSet<String>,
        changes: &Changes,
    ) -> Result<SessionTrials, Box<Verdict>> {
        let verdict = |finding: Finding| Box::new(Verdict::from(finding));
        let shared = || verdict(Finding::Unchecked(OTHER_SERVICES.to_owned()));
        let differs = |reason: String| if roles.is_empty() { verdict(Finding::Differs(reason)) } else { shared() };
        let workflow = target.successor(&self.session).map_err(|refusal| differs(refusal.to_string()))?;
        self.session.placement.epoch = self.circumstances.epoch;
        let spec = self.spec(workflow);
        let current = self.session.network(&spec);
        let compile = |off| std::future::ready(sizes::compile_here(workflow, &sizes::kept(workflow, current), off));
        let change = changes.between(current, workflow, compile).await.map_err(|error| differs(error.to_string()))?;
        let is_new = self.circumstances.epoch.0 == 0;
        let prospects = Prospects::new(change, &self.session, (&spec, workflow)).with_old_code(false);
        if !roles.is_empty() && !workflow.is_plain {
            // A service's copy of the protocol may be outdated where it concerns only other roles.
            let is_own = prospects.concerns(|role| roles.contains(role));
            return Err(if is_own { Box::new(prospects.untried(OTHER_SERVICES)) } else { shared() });
        }
        let unreplayable = compatibility::unreplayable(workflow);
        let has_roles = prospects.candidate().is_some_and(|it| it.network.roles.len() == self.session.past.roles.len());
        if is_new && !(has_roles && unreplayable.is_none() && inputs::has_fields(&self.session)) {
            return Err(verdict(Finding::Compatible));
        }
        Ok(SessionTrials { exported: self, prospects, unreplayable })
    }

    /// Stands in for the session's revision, of which only the external roles matter.
    fn spec(&self, target: &RevisionSpec) -> RevisionSpec {
        let network = self.session.network(target).clone();
        let settings = |name: &str| {
            let is_external = self.external.iter().any(|it| it == name);
            let hosting = if is_external { Hosting::External } else { Hosting::default() };
            RoleSettings { name: name.to_owned(), hosting, ..RoleSettings::default() }
        };
        let present = network.declared().into_iter();
        let present =
            present.filter(|name| network.role(name).is_none_or(|id| !network.roles[id.index()].is_retired()));
        RevisionSpec { roles: present.map(settings).collect(), network, ..RevisionSpec::default() }
    }
}

/// The trials that the verdict on an exported session needs.
pub struct SessionTrials {
    exported: Exported,
    prospects: Prospects,
    unreplayable: Option<Finding>,
}

impl SessionTrials {
    /// The session's id.
    pub fn id(&self) -> &str {
        self.exported.id()
    }

    /// Takes the finding of the previous trial, if there was one. Returns the next trial, or else the verdict.
    pub fn advance(&mut self, mut finding: Option<Finding>) -> Result<Assignment, Box<Verdict>> {
        loop {
            if let Some(verdict) = finding.take().and_then(|finding| self.prospects.judge(finding)) {
                return Err(Box::new(verdict));
            }
            let Some(candidate) = self.prospects.candidate() else {
                return Err(Box::new(self.prospects.last_resort()));
            };
            finding.clone_from(&self.unreplayable);
            if finding.is_none() {
                let Circumstances { generation, epoch, children, follows_eviction, stop } =
                    self.exported.circumstances.clone();
                let recorded =
                    Assignment::at_level(candidate.moved.as_ref().unwrap_or(&self.exported.session), Level::HIGHEST);
                let network = Some(candidate.network.clone());
                let mut assignment = Assignment { generation, epoch, network, children, follows_eviction, ..recorded };
                assignment.notices.stop = stop;
                assignment.cut(&[]);
                return Ok(assignment);
            }
        }
    }
}
