//! Copies of sessions for trial replays outside the cluster: a snapshot, with what a restored session does not inherit.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::directive::{Assignment, Finding};
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::saved::Saved;
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::apps::summary::Status;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{Epoch, Generation, SessionId};
use serde::{Deserialize, Serialize};

use super::lookup::{self, Found};
use super::{rewinds, snapshots};
use crate::runtime::threads::run_blocking;
use crate::services::apps::revisions::compatibility::{self, OTHER_PROTOCOL, OTHER_SERVICES};
use crate::services::apps::revisions::{inputs, sizes};
use crate::services::cluster::ClusterService;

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

pub(crate) async fn take(cluster: &ClusterService, id: &SessionId) -> Result<v1::AppSnapshot, RequestError> {
    let encode = |(circumstances, mut saved): (Circumstances, Saved)| async move {
        snapshots::load_blobs(cluster, id, &mut saved).await?;
        Ok(snapshots::seal(run_blocking(|| EXPORT.encode(&(circumstances, &saved))), saved))
    };
    snapshots::with_retries(|| read(cluster, id), encode).await
}

async fn read(cluster: &ClusterService, id: &SessionId) -> Result<(Circumstances, Saved), RequestError> {
    cluster.consensus.read_barrier().await?;
    let found = lookup::find(cluster, id, None).await?;
    if let Found::Unfinished(session, revision) = &found {
        let apps = cluster.replica.state().apps().clone();
        return Ok(run_blocking(|| {
            let Assignment { generation, epoch, children, follows_eviction, notices, .. } = (&**session).into();
            let circumstances = Circumstances { generation, epoch, children, follows_eviction, stop: notices.stop };
            let mut saved = Saved::copy(session, &revision.spec);
            if let Some(fields) = inputs::unread_fields(&apps, session) {
                inputs::note_fields(saved.rollbacks.get_or_insert_default(), session.roles.len(), &fields);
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
    session: AppSession,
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
            (Circumstances::plain(generation), snapshots::decode(state, Level::HIGHEST)?)
        };
        let session = saved.for_trial(SessionId(id)).ok_or_else(|| RequestError::invalid("the snapshot is damaged"))?;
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

    /// The trial against a revision, or the finding if there is nothing to replay. `is_partial` is set for one of several services.
    pub fn into_trial(self, target: &Arc<RevisionSpec>, is_partial: bool) -> Result<Assignment, Finding> {
        let workflow = target.successor(&self.session);
        if is_partial && !workflow.as_ref().is_ok_and(|workflow| workflow.is_plain) {
            return Err(Finding::Unchecked(OTHER_SERVICES.to_owned()));
        }
        let workflow = workflow.map_err(|refusal| Finding::Differs(refusal.to_string()))?;
        let Circumstances { generation, epoch, children, follows_eviction, stop } = self.circumstances;
        let has_protocol =
            workflow.external_roles() == self.external && sizes::has_protocol(workflow, self.session.network(workflow));
        let can_replay = has_protocol && compatibility::unreplayable(workflow).is_none();
        if epoch.0 == 0 && !(can_replay && inputs::has_fields(&self.session)) {
            return Err(Finding::Compatible);
        }
        if !has_protocol {
            return Err(Finding::Differs(OTHER_PROTOCOL.to_owned()));
        }
        if let Some(finding) = compatibility::unreplayable(workflow) {
            return Err(finding);
        }
        let recorded = Assignment::at_level(&self.session, Level::HIGHEST);
        let mut assignment = Assignment { generation, epoch, children, follows_eviction, ..recorded };
        assignment.notices.stop = stop;
        assignment.cut(&[]);
        Ok(assignment)
    }
}
