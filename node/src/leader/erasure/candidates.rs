//! Lists the sessions that an erasure may include: those that have the given labels, or that may be related to the given ids.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::access::{Access, Permission};
use rekindle_model::session::provenance::{Relatives, possible_ancestors, unnumbered};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1::{AppListRequest, AppSession};

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::search;

const IDS_PER_REQUEST: usize = 1_000;
const PAGE_SIZE: u32 = 1_000;

/// All runs of these ids, their possible descendants, and the runs of the possible ancestors of both.
///
/// A session's descendants are requested after the session itself, so a finished one cannot have started further children.
pub(super) async fn oldest_first(
    cluster: &ClusterHandle,
    ids: BTreeSet<String>,
) -> Result<Vec<AppSession>, RequestError> {
    let mut found = BTreeMap::new();
    let mut latest = list(cluster, &Relatives { runs_of: ids.clone(), ..Relatives::default() }).await?;
    let mut unexplored = ids.clone();
    let mut explored = BTreeSet::new();
    loop {
        for session in latest {
            let former = unnumbered(&session.id).map(|(former, _)| former.to_owned());
            unexplored.extend(former.into_iter().chain([session.id.clone()]).filter(|id| !explored.contains(id)));
            // An earlier answer stays: the session may have started children since its descendants were requested.
            found.entry(session.generation).or_insert(session);
        }
        if unexplored.is_empty() {
            break;
        }
        let mut relatives = Relatives { descendants_of: std::mem::take(&mut unexplored), ..Relatives::default() };
        latest = list(cluster, &relatives).await?;
        explored.append(&mut relatives.descendants_of);
    }
    let sources = found.values().flat_map(ancestors).filter(|id| !ids.contains(*id));
    let relatives = Relatives { runs_of: sources.map(str::to_owned).collect(), ..Relatives::default() };
    for session in list(cluster, &relatives).await? {
        found.entry(session.generation).or_insert(session);
    }
    Ok(found.into_values().collect())
}

fn ancestors(session: &AppSession) -> Vec<&str> {
    let recorded = session.provenance.iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.id.as_str());
    possible_ancestors(&session.id, recorded, |name| session.labels.get(name).map(String::as_str))
}

async fn list(cluster: &ClusterHandle, relatives: &Relatives) -> Result<Vec<AppSession>, RequestError> {
    let batches = |ids: &BTreeSet<String>| -> Vec<Vec<String>> {
        ids.iter().cloned().collect::<Vec<_>>().chunks(IDS_PER_REQUEST).map(<[String]>::to_vec).collect()
    };
    let mut sessions = Vec::new();
    for runs_of in batches(&relatives.runs_of) {
        sessions.extend(matches(cluster, AppListRequest { runs_of, ..Default::default() }).await?);
    }
    for descendants_of in batches(&relatives.descendants_of) {
        sessions.extend(matches(cluster, AppListRequest { descendants_of, ..Default::default() }).await?);
    }
    Ok(sessions)
}

/// The ids of the sessions that have all of these labels. No session matches an empty set.
pub(super) async fn labelled(
    cluster: &ClusterHandle,
    labels: &BTreeMap<String, String>,
) -> Result<BTreeSet<String>, RequestError> {
    if labels.is_empty() {
        return Ok(BTreeSet::new());
    }
    let request = AppListRequest { labels: labels.clone().into_iter().collect(), ..Default::default() };
    Ok(matches(cluster, request).await?.into_iter().map(|session| session.id).collect())
}

async fn matches(cluster: &ClusterHandle, mut request: AppListRequest) -> Result<Vec<AppSession>, RequestError> {
    request.limit = PAGE_SIZE;
    let mut sessions = Vec::new();
    loop {
        let page = search::sessions(cluster, Access::unlimited(Permission::Read), request.clone()).await?;
        sessions.extend(page.sessions);
        if page.next_page_token.is_empty() {
            return Ok(sessions);
        }
        request.page_token = page.next_page_token;
    }
}
