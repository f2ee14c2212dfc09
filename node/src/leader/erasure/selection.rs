//! Checks what an erasure names, and finds those sessions with their relatives.
//!
//! Invariant: every selected session is named, has all of at least one label, or descends from such a session.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::limits::{ID_BYTES, LABELS};
use rekindle_model::printable::excerpt;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;

use super::candidates;
use super::family::{self, Family};
use super::receipt::Receipt;
use crate::leader::handle::ClusterHandle;

/// The memory that an erasure takes for each session, with its summary.
const SESSION_BYTES: u64 = 1 << 10;

/// Exactly one of the fields is set.
pub(super) struct Selection {
    pub(super) ids: BTreeSet<String>,
    pub(super) labels: BTreeMap<String, String>,
    /// The receipt of an erasure that a restore has undone.
    pub(super) restored: Option<Receipt>,
}

/// An erasure may take as much memory as the unfinished sessions.
fn check_count(cluster: &ClusterHandle, sessions: usize) -> Result<(), RequestError> {
    let limit = cluster.capacity.unfinished_limit_bytes() / SESSION_BYTES;
    if sessions as u64 <= limit {
        return Ok(());
    }
    Err(RequestError::invalid(format!(
        "nothing was erased, because it selects {sessions} sessions, and the leader's memory limit allows {limit}\n\
         hint: erase them in parts, each with its own receipt, or give the nodes more memory"
    )))
}

impl Selection {
    /// Takes the selection out of the request.
    pub(super) fn take(request: &mut v1::AppEraseRequest) -> Result<Self, RequestError> {
        let ids: BTreeSet<String> = std::mem::take(&mut request.ids).into_iter().collect();
        let labels: BTreeMap<String, String> = std::mem::take(&mut request.labels).into_iter().collect();
        let restored = request.restored.take().map(|receipt| Receipt::continuing(Some(receipt)));
        let given = [!ids.is_empty(), !labels.is_empty(), restored.is_some()];
        let problem = match given.into_iter().filter(|is_given| *is_given).count() {
            0 => "an erasure needs at least one label or id".to_owned(),
            2.. => "an erasure takes labels, ids or a receipt, but only one of these".to_owned(),
            _ if labels.len() > LABELS => format!("a session has at most {LABELS} labels"),
            _ if labels.contains_key("") => "a label needs a name".to_owned(),
            _ if ids.contains("") => "an id is empty".to_owned(),
            _ => return Ok(Selection { ids, labels, restored }),
        };
        Err(RequestError::invalid(format!("nothing was erased, because {problem}")))
    }

    /// The selected sessions and those of the receipt that is `continued`, with their relatives. Also returns whether the labels or ids
    /// have matched anything.
    pub(super) async fn find(
        &self,
        cluster: &ClusterHandle,
        continued: &Receipt,
    ) -> Result<(Family, bool), RequestError> {
        let mut ids = candidates::labelled(cluster, &self.labels).await?;
        let listed = self.restored.iter().chain([continued]).map(Receipt::len).max().unwrap_or(0);
        check_count(cluster, ids.len().max(self.ids.len()).max(listed))?;
        ids.extend(self.ids.iter().cloned());
        let mut wanted = continued.ids();
        wanted.extend(ids.iter().cloned());
        wanted.extend(self.restored.as_ref().map_or_default(Receipt::ids));
        let candidates = candidates::oldest_first(cluster, wanted).await?;
        let is_root = |session: &v1::AppSession| {
            ids.contains(&session.id) || self.restored.iter().chain([continued]).any(|it| it.lists(session))
        };
        let roots: BTreeSet<u64> = candidates.iter().filter(|it| is_root(it)).map(|it| it.generation).collect();
        let family = Family::of(cluster, &candidates, &roots, &ids, &self.labels).await?;
        self.check_ids(&family)?;
        Ok((family, !ids.is_empty()))
    }

    /// Fails if one of the ids is neither a session's nor the source of a relative, because it may be misspelt.
    fn check_ids(&self, family: &Family) -> Result<(), RequestError> {
        let mut unknown: BTreeSet<&str> = self.ids.iter().map(String::as_str).collect();
        let mut names: Vec<&str> = family.unproven.values().map(String::as_str).collect();
        for session in family.sessions() {
            names.extend(session.provenance.iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.id.as_str()));
            names.extend(family::source(session).into_iter().chain([session.id.as_str()]));
        }
        for name in names {
            for id in name.match_indices([':', '@']).map(|(end, _)| &name[..end]).chain([name]) {
                unknown.remove(id);
            }
        }
        let Some(id) = unknown.first() else { return Ok(()) };
        let message = format!(
            "nothing was erased, because no app has a session `{}` or a relative of it\n\
             hint: if it was deleted, any erasure, also by a label that matches nothing, removes its values from the nodes",
            excerpt(id, ID_BYTES)
        );
        Err(RequestError::Unfit { reason: "UNKNOWN_SESSION", message })
    }
}
