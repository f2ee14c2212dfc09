//! Asks the leader for the sessions that may be related to some ids. It finds the finished ones in an index.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use rekindle_proto::v1::{AppListRequest, AppSession};
use rekindle_rpc::Client;
use rekindle_statemachine::apps::provenance::{Relatives, possible_ancestors, unnumbered};

const IDS_PER_REQUEST: usize = 1_000;
const PAGE_SIZE: u32 = 1_000;

/// All runs of these ids, their possible descendants, and the runs of the possible ancestors of both.
///
/// A session's descendants are requested after the session itself, so a finished one cannot have started further children.
pub(super) async fn oldest_first(client: &Client, ids: BTreeSet<String>) -> Result<Vec<AppSession>> {
    let mut found = BTreeMap::new();
    let mut latest = list(client, &Relatives { runs_of: ids.clone(), ..Relatives::default() }).await?;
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
        latest = list(client, &relatives).await?;
        explored.append(&mut relatives.descendants_of);
    }
    let sources = found.values().flat_map(ancestors).filter(|id| !ids.contains(*id));
    let relatives = Relatives { runs_of: sources.map(str::to_owned).collect(), ..Relatives::default() };
    for session in list(client, &relatives).await? {
        found.entry(session.generation).or_insert(session);
    }
    Ok(found.into_values().collect())
}

fn ancestors(session: &AppSession) -> Vec<&str> {
    let recorded = session.provenance.iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.id.as_str());
    possible_ancestors(&session.id, recorded, |name| session.labels.get(name).map(String::as_str))
}

async fn list(client: &Client, relatives: &Relatives) -> Result<Vec<AppSession>> {
    let batches = |ids: &BTreeSet<String>| -> Vec<Vec<String>> {
        ids.iter().cloned().collect::<Vec<_>>().chunks(IDS_PER_REQUEST).map(<[String]>::to_vec).collect()
    };
    let blank = || AppListRequest { limit: PAGE_SIZE, ..Default::default() };
    let runs = batches(&relatives.runs_of).into_iter().map(|runs_of| AppListRequest { runs_of, ..blank() });
    let descendants = batches(&relatives.descendants_of)
        .into_iter()
        .map(|descendants_of| AppListRequest { descendants_of, ..blank() });
    let mut sessions = Vec::new();
    for mut request in runs.chain(descendants) {
        loop {
            let page = client.list_sessions_with(request.clone()).await?.apps.unwrap_or_default();
            // An older node ignores the filter.
            sessions.extend(page.sessions.into_iter().filter(|it| relatives.includes(&it.id, || ancestors(it))));
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
    }
    Ok(sessions)
}
