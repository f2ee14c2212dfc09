//! Implements `rekindle session delete ID`. For that and for bulk deletions, it finds the sessions' descendants, and warns about the
//! sessions that remain and the unresolved orphaned steps that are lost.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::session::provenance::{PARENT_LABEL, possible_parents};
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::Client;
use serde::Serialize;
use serde_json::json;

use super::children::Timelines;
use super::{control_request, list};
use crate::args::apps::SessionFilter;
use crate::commands::text;

/// For more parents than this, one listing of all later sessions replaces a listing for each.
const MAX_LISTINGS: usize = 32;
/// The sessions that a message names.
const NAMED: usize = 5;

/// The ids of the sessions that a deletion concerns and does not delete.
#[derive(Default, Serialize)]
pub(super) struct Left {
    /// They match the filters, or descend from a deleted session.
    pub(super) unfinished: Vec<String>,
    /// They have finished, but the deletion does not include them.
    descendants: Vec<String>,
    /// They have orphaned steps that no operator has resolved, and are the only record of those.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) orphaned: Vec<String>,
}

impl Left {
    /// Finds the descendants of `roots`. It returns for deletion the finished ones that it `includes`.
    pub(super) async fn of(
        client: &Client,
        roots: &[v1::AppSession],
        includes: impl Fn(&v1::AppSession) -> bool,
    ) -> Result<(Self, Vec<v1::AppSession>)> {
        let (finished, unfinished): (Vec<_>, Vec<_>) =
            descendants(client, roots).await?.into_iter().partition(|session| session.finished_ms > 0);
        let (deleted, kept): (Vec<_>, Vec<_>) = finished.into_iter().partition(includes);
        let ids = |sessions: Vec<v1::AppSession>| sessions.into_iter().map(|session| session.id).collect();
        Ok((Left { unfinished: ids(unfinished), descendants: ids(kept), orphaned: Vec::new() }, deleted))
    }

    pub(super) fn warn(&self) {
        let groups = [
            (
                &self.unfinished,
                "unfinished",
                "`rekindle session cancel` or `terminate` ends a session, which can then be deleted",
            ),
            (
                &self.descendants,
                "finished descendants",
                "--descendants includes them while their parent exists; `session delete ID` deletes one",
            ),
            (
                &self.orphaned,
                "with unresolved orphaned steps",
                "check the steps and run `rekindle session resolve`, or delete such sessions with --orphaned",
            ),
        ];
        for (ids, kind, hint) in groups.into_iter().filter(|(ids, ..)| !ids.is_empty()) {
            say(&format!("warning: not deleted, {kind}: {}\nhint: {hint}", counted(ids)));
        }
    }
}

fn counted<S: std::borrow::Borrow<str>>(ids: &[S]) -> String {
    let more = if ids.len() > NAMED { ", …" } else { "" };
    format!("{} ({}{more})", text::sessions(ids.len() as u64), shown(&ids[..ids.len().min(NAMED)].join(", ")))
}

/// The children of the roots, then their children, and so on.
async fn descendants(client: &Client, roots: &[v1::AppSession]) -> Result<Vec<v1::AppSession>> {
    let mut seen: BTreeSet<String> = roots.iter().map(|root| root.id.clone()).collect();
    let (mut found, mut parents) = (Vec::new(), roots.to_vec());
    while !parents.is_empty() {
        parents = children(client, &parents).await?;
        parents.retain(|child| seen.insert(child.id.clone()));
        found.extend_from_slice(&parents);
    }
    Ok(found)
}

async fn children(client: &Client, parents: &[v1::AppSession]) -> Result<Vec<v1::AppSession>> {
    let mut timelines = Timelines::default();
    let by_id: BTreeMap<&str, _> = parents.iter().map(|parent| (parent.id.as_str(), parent)).collect();
    // An earlier or later session may have had the parent's id.
    let generations: BTreeSet<u64> = parents.iter().map(|parent| parent.generation).collect();
    let was_running = |id: &str, at_ms: u64| {
        by_id.get(id).is_some_and(|it| it.started_ms <= at_ms && (it.finished_ms == 0 || at_ms <= it.finished_ms))
    };
    let mut children = Vec::new();
    for child in candidates(client, parents, &mut timelines).await? {
        let mut is_child = false;
        // A step may have started it through a client, with that label.
        if let Some(provenance) = child.provenance.as_ref().filter(|it| !it.ancestors.is_empty()) {
            let parent = provenance.ancestors.first().filter(|_| !provenance.is_fork);
            is_child = parent.is_some_and(|parent| generations.contains(&parent.generation));
        } else if let Some(label) = child.labels.get(PARENT_LABEL) {
            is_child = was_running(label, child.started_ms);
            for parent in possible_parents(&child.id).into_iter().filter(|id| was_running(id, child.started_ms)) {
                is_child = is_child || timelines.of(client, parent).await.is_ok_and(|it| it.lists(&child));
            }
        }
        children.extend(is_child.then_some(child));
    }
    Ok(children)
}

/// The sessions whose label names one of the parents. A child may have changed that label, so unless the parents' timelines show that
/// none is missing, this returns all sessions that have started since the first parent.
async fn candidates(
    client: &Client,
    parents: &[v1::AppSession],
    timelines: &mut Timelines,
) -> Result<Vec<v1::AppSession>> {
    let since = parents.iter().map(|parent| parent.started_ms).min();
    let listing = |label| async move {
        let filter = SessionFilter { label, since, ..SessionFilter::default() };
        anyhow::Ok(list::matches(client, &filter, &[], u32::MAX).await?.apps.sessions)
    };
    if parents.len() > MAX_LISTINGS {
        return listing(Vec::new()).await;
    }
    let mut all = Vec::new();
    for parent in parents {
        let labelled = listing(vec![(PARENT_LABEL.to_owned(), parent.id.clone())]).await?;
        let ids: BTreeSet<&String> = labelled.iter().map(|it| &it.id).collect();
        // An archived session's timeline is unavailable while the blob store is.
        let timeline = timelines.of(client, &parent.id).await;
        if !timeline.is_ok_and(|it| it.is_complete && it.entries.iter().all(|child| ids.contains(&child.session))) {
            return listing(Vec::new()).await;
        }
        all.extend(labelled);
    }
    Ok(all)
}

/// Warns that these sessions take orphaned steps with them which no operator has resolved.
pub(super) fn warn_of_orphans<'a>(sessions: impl Iterator<Item = &'a v1::AppSession>) {
    let ids: Vec<&str> =
        sessions.filter(|it| it.finished_ms > 0 && it.orphaned_step_count > 0).map(|it| it.id.as_str()).collect();
    if !ids.is_empty() {
        say(&format!("warning: the deletion erases the unresolved orphaned steps of {}", counted(&ids)));
    }
}

/// `session delete ID`
pub(super) async fn delete_one(
    client: &Client,
    session: &v1::AppSession,
    includes_descendants: bool,
    reason: &str,
    output: &Output,
) -> Result<()> {
    let (left, descendants) = Left::of(client, std::slice::from_ref(session), |_| includes_descendants).await?;
    warn_of_orphans(descendants.iter().chain([session]));
    // An unfinished session is refused, and must keep its descendants. Otherwise they go first, so that the command can be repeated.
    for target in descendants.iter().rev().filter(|_| session.finished_ms > 0).chain([session]) {
        client.control_app_session(control_request(&target.id, AppAction::Delete, Some(reason))).await?;
    }
    let ids: Vec<_> = descendants.iter().map(|descendant| &descendant.id).collect();
    let value = json!({"session": session.id, "outcome": "deleted", "deleted": true, "descendants": ids, "left": left});
    let with = if ids.is_empty() {
        String::new()
    } else {
        format!(", with its descendants: {}", text::sessions(ids.len() as u64))
    };
    left.warn();
    output.value(&value, |_| format!("session {} is deleted{with}", shown(&session.id)))
}
