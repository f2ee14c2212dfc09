//! Plans a fork, which is a new session that continues from an earlier point of another, and reads the related sessions that it depends on.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::saved::Saved;
use rekindle_proto::status::RequestError;
use rekindle_statemachine::views::forks::inventory::relatives_of;
use rekindle_statemachine::views::forks::sources::sources_of;
use rekindle_statemachine::views::forks::{Fork, Relative, Relatives};

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::runtime::threads::run_blocking;

/// Descendants below this depth are not read, and count as having lasting effects.
const MAX_DEPTH: usize = 4;

/// Plans the fork from the newest copy that allows it.
pub(super) async fn plan(
    cluster: &ClusterHandle,
    (found, saved): (&Found, Saved),
    spec: &RevisionSpec,
    (role, step): (Option<&str>, Option<&str>),
) -> Result<Fork, RequestError> {
    let original = relative(found, Some(&saved));
    let now = cluster.replica.machine().state().time();
    let mut first_refusal = None;
    for source in run_blocking(|| sources_of(saved, spec, role, step))? {
        let others = relatives(cluster, &source.saved, found.generation(), MAX_DEPTH).await?;
        let relatives = Relatives { original: original.clone(), others };
        match run_blocking(|| source.fork(spec, &relatives, rand::random(), now)) {
            Ok(mut fork) => {
                fork.renew_uuids();
                return Ok(fork);
            }
            Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
        }
    }
    Err(first_refusal.map_or_else(|| RequestError::invalid("the session has no such step"), Into::into))
}

fn relative(found: &Found, journals: Option<&Saved>) -> Relative {
    match found {
        Found::Unfinished(session, revision) => Relative::unfinished(session, revision),
        Found::Finished(record) => Relative::finished(&record.0, &record.1, journals),
    }
}

fn relatives<'a>(
    cluster: &'a ClusterHandle,
    saved: &'a Saved,
    generation: Generation,
    depth: usize,
) -> BoxFuture<'a, Result<BTreeMap<SessionId, Relative>, RequestError>> {
    Box::pin(async move {
        let mut all = BTreeMap::new();
        for id in relatives_of(saved, generation) {
            if !lookup::exists(cluster, &id)? {
                continue;
            }
            let found = lookup::find(cluster, &id, None).await?;
            let journals = found.journals(cluster).await?;
            let mut relative = relative(&found, journals.as_ref());
            // An older session is an original, whose own children do not matter.
            if depth > 0
                && found.generation() > generation
                && let Some(journals) = &journals
            {
                let others = relatives(cluster, journals, found.generation(), depth - 1).await?;
                relative = run_blocking(|| relative.inspect(journals, others));
            }
            all.insert(id, relative);
        }
        Ok(all)
    })
}
