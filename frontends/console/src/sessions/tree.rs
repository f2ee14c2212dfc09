//! Fetches the descendants of a session (its child sessions, theirs, and so on), and arranges them as a tree for display.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::session::provenance::unnumbered;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde_json::{Value as Json, json};

use super::views::Summary;

/// A tree has this many of the newest descendants. If it has more, it also has as many of the paused ones.
pub const MAX_DESCENDANTS: u32 = 1_000;

/// The children of a session, oldest first, each followed by its own descendants.
#[derive(Debug)]
pub struct Tree {
    /// Each with its depth, which is 1 for a child.
    pub descendants: Vec<(usize, v1::AppSession)>,
    pub is_truncated: bool,
}

impl Tree {
    /// Reads the descendants that the client's token covers.
    pub async fn read(client: &Client, root: &v1::AppSession) -> Result<Self, ClientError> {
        let (mut sessions, is_truncated) = list(client, root, Vec::new()).await?;
        if is_truncated {
            sessions.extend(list(client, root, vec![v1::AppStatus::Paused.into()]).await?.0);
        }
        Ok(Tree { descendants: arrange(root.generation, sessions), is_truncated })
    }

    pub fn json(&self) -> Json {
        let row = |(depth, session): &(usize, v1::AppSession)| {
            let mut row = json!(Summary::of(session));
            row["depth"] = json!(depth);
            row
        };
        json!({"descendants": self.descendants.iter().map(row).collect::<Vec<_>>(), "truncated": self.is_truncated})
    }
}

/// The newest candidates by their generations, and whether there may be more.
async fn list(
    client: &Client,
    root: &v1::AppSession,
    status: Vec<i32>,
) -> Result<(BTreeMap<u64, v1::AppSession>, bool), ClientError> {
    // The children of an earlier run know it by the id that it had then.
    let former = unnumbered(&root.id).map(|(former, _)| former.to_owned());
    let mut request = v1::AppListRequest {
        descendants_of: former.into_iter().chain([root.id.clone()]).collect(),
        since_ms: root.started_ms,
        limit: MAX_DESCENDANTS,
        status,
        ..Default::default()
    };
    let mut sessions = BTreeMap::new();
    loop {
        let page = client.list_app_sessions(request.clone()).await?;
        request.limit = request.limit.saturating_sub(u32::try_from(page.sessions.len()).unwrap_or(u32::MAX));
        sessions.extend(page.sessions.into_iter().map(|session| (session.generation, session)));
        if page.next_page_token.is_empty() || request.limit == 0 {
            return Ok((sessions, !page.next_page_token.is_empty()));
        }
        request.page_token = page.next_page_token;
    }
}

/// The candidates also have forks, and the descendants of forks and of other sessions with the root's id. Those are left out.
fn arrange(root: u64, candidates: BTreeMap<u64, v1::AppSession>) -> Vec<(usize, v1::AppSession)> {
    let mut members = BTreeSet::from([root]);
    let mut children: BTreeMap<u64, Vec<v1::AppSession>> = BTreeMap::new();
    // A session is younger than its ancestors.
    for (generation, session) in candidates {
        if let Some(parent) = nearest_member(&session, &members) {
            members.insert(generation);
            children.entry(parent).or_default().push(session);
        }
    }
    let mut take = |parent: u64, depth: usize| {
        let own = children.remove(&parent).unwrap_or_default();
        own.into_iter().rev().map(move |child| (depth, child))
    };
    let mut pending: Vec<_> = take(root, 1).collect();
    let mut rows = Vec::new();
    while let Some((depth, session)) = pending.pop() {
        pending.extend(take(session.generation, depth + 1));
        rows.push((depth, session));
    }
    rows
}

/// Its parent or, if that is deleted or unlisted, the nearest ancestor in the tree. Unlike the id of a fork's child, its id extends that
/// ancestor's.
fn nearest_member(session: &v1::AppSession, members: &BTreeSet<u64>) -> Option<u64> {
    let ancestors = &session.provenance.as_ref().filter(|it| !it.is_fork)?.ancestors;
    let (distance, nearest) = ancestors.iter().enumerate().find(|(_, it)| members.contains(&it.generation))?;
    let extends_id = session.id.strip_prefix(&nearest.id).is_some_and(|rest| rest.starts_with(':'));
    (distance == 0 || extends_id).then_some(nearest.generation)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(id: &str, generation: u64, ancestors: &[(&str, u64)], is_fork: bool) -> (u64, v1::AppSession) {
        let ancestor =
            |(id, generation): &(&str, u64)| v1::AppAncestor { id: (*id).to_owned(), generation: *generation };
        let ancestors = ancestors.iter().map(ancestor).collect();
        let provenance = Some(v1::AppProvenance { ancestors, is_fork, ..Default::default() });
        (generation, v1::AppSession { id: id.to_owned(), generation, provenance, ..Default::default() })
    }

    #[test]
    fn a_tree_has_no_forks_and_bridges_a_deleted_child() {
        let candidates = [
            session("t:w:old", 2, &[("t", 1)], false),
            session("t:w:a", 11, &[("t", 10)], false),
            session("t:w:b", 12, &[("t", 10)], false),
            session("t:w:a:w:x", 13, &[("t:w:a", 11), ("t", 10)], false),
            session("copy", 14, &[("t", 10)], true),
            session("copy:w:a", 15, &[("copy", 14), ("t", 10)], false),
            session("t:w:gone:w:y", 17, &[("t:w:gone", 16), ("t", 10)], false),
        ];
        let rows = arrange(10, candidates.into());
        let rows: Vec<_> = rows.iter().map(|(depth, session)| (*depth, session.id.as_str())).collect();
        assert_eq!(rows, [(1, "t:w:a"), (2, "t:w:a:w:x"), (1, "t:w:b"), (1, "t:w:gone:w:y")]);
    }
}
