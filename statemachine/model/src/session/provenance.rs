//! Records where a session came from: its parent, its schedule, or the session or snapshot that it was copied from.
//!
//! The labels `parent`, `forked_from`, `schedule` and `restored_from` show the same facts, but users can set and change those too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::encoding::is_default;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::limits::CHILD_DEPTH;

/// The label of a child that names its parent.
pub const PARENT_LABEL: &str = "parent";
/// The label of a fork that names its original.
pub const ORIGINAL_LABEL: &str = "forked_from";
/// The label of a session that names the schedule which has started it.
pub const SCHEDULE_LABEL: &str = "schedule";
/// The label of a session that a cluster's restore has continued. Its value is the time of the restored state.
pub const RESTORED_LABEL: &str = "restored_from";
/// The same value, on the sessions that had no pause before that restore.
pub const PAUSED_BY_RESTORE_LABEL: &str = "paused_by_restore";
/// The only label of a tombstone.
pub const ERASED_LABEL: &str = "erased";
/// The labels that the cluster sets. Its own values are ids, names and times.
pub const CLUSTER_LABELS: [&str; 5] = [PARENT_LABEL, ORIGINAL_LABEL, SCHEDULE_LABEL, RESTORED_LABEL, ERASED_LABEL];

/// Whether the cluster uses this name. No child inherits such a label, and no role reads it.
pub fn is_reserved_label(name: &str) -> bool {
    CLUSTER_LABELS.contains(&name) || name == PAUSED_BY_RESTORE_LABEL
}

/// A session has one from feature level 11 on, unless a client has started it without any of the [`CLUSTER_LABELS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provenance {
    pub starter: Starter,
    /// The parent or original, then its parent or original, and so on. They link the session to its family after some are deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub ancestors: Vec<Ancestor>,
    /// The time of the last backup from which it was continued.
    #[serde(skip_serializing_if = "is_default")]
    pub restored_from: Option<String>,
    /// The time of its tick, or of the tick of the session that it is a copy of. From feature level 12 on.
    #[serde(skip_serializing_if = "is_default")]
    pub scheduled_at: Option<EntryTime>,
    /// The end of its schedule's `max_late`.
    #[serde(skip_serializing_if = "is_default")]
    pub begin_by: Option<EntryTime>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Starter {
    #[default]
    Unrecorded,
    Client,
    Parent,
    Fork,
    Schedule(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// The id that it had when its descendant started.
    pub id: SessionId,
    pub generation: Generation,
}

impl Provenance {
    pub fn by(starter: Starter) -> Self {
        Provenance { starter, ..Provenance::default() }
    }

    /// For a child or a fork of `source`, whose own provenance is `inherited`.
    pub fn below(starter: Starter, source: Ancestor, inherited: Option<&Provenance>) -> Self {
        let earlier = inherited.into_iter().flat_map(|it| it.ancestors.iter().cloned());
        let ancestors = std::iter::once(source).chain(earlier).take(CHILD_DEPTH.into()).collect();
        Provenance { starter, ancestors, ..Provenance::default() }
    }
}

/// Whether a session's label holds nothing but what the cluster has put there.
pub fn is_cluster_label(id: &SessionId, provenance: Option<&Provenance>, name: &str, value: &str) -> bool {
    let source = || provenance?.ancestors.first().map(|source| source.id.0.as_str());
    match (name, provenance.map(|it| &it.starter)) {
        (ERASED_LABEL, _) => value == "true",
        (RESTORED_LABEL, _) => provenance.and_then(|it| it.restored_from.as_deref()) == Some(value),
        (PARENT_LABEL, Some(Starter::Parent)) | (ORIGINAL_LABEL, Some(Starter::Fork)) => source() == Some(value),
        (SCHEDULE_LABEL, Some(Starter::Schedule(schedule))) => schedule == value,
        // The label's origin is unknown, but it only repeats a part of the id.
        (PARENT_LABEL | SCHEDULE_LABEL, None | Some(Starter::Unrecorded)) => id.0.contains(value),
        _ => false,
    }
}

/// The id of the session that has started this one as its child. `label` is its [`PARENT_LABEL`].
pub fn parent_id<'a>(id: &SessionId, provenance: Option<&'a Provenance>, label: Option<&'a String>) -> Option<&'a str> {
    match provenance {
        Some(Provenance { starter: Starter::Parent, ancestors, .. }) => Some(&ancestors.first()?.id.0),
        _ => label.map(String::as_str).filter(|value| is_cluster_label(id, provenance, PARENT_LABEL, value)),
    }
}

/// The ids that may be `PARENT` if this one is `PARENT:ROLE:NAME`, longest first.
pub fn possible_parents(id: &str) -> Vec<&str> {
    id.rmatch_indices(':').skip(1).map(|(end, _)| &id[..end]).collect()
}

/// Splits an id that looks like that of an earlier run, which is `ID@GENERATION`.
pub fn unnumbered(id: &str) -> Option<(&str, u64)> {
    let suffix = &id[id.rfind('@')?..];
    Some((id.trim_end_matches(suffix), suffix[1..].parse().ok()?))
}

/// The ids of the sessions from which this one may descend, with repetitions. `label` reads one of its labels.
///
/// Without recorded `ancestors`, its label and its id may name ancestors of a source that has been deleted.
pub fn possible_ancestors<'a>(
    id: &'a str,
    ancestors: impl Iterator<Item = &'a str>,
    label: impl Fn(&str) -> Option<&'a str>,
) -> Vec<&'a str> {
    let mut ids: Vec<&str> = ancestors.collect();
    let is_recorded = !ids.is_empty();
    for source in [PARENT_LABEL, ORIGINAL_LABEL].into_iter().filter_map(label) {
        ids.push(source);
        if !is_recorded {
            ids.extend([source, id].into_iter().flat_map(possible_parents));
        }
    }
    ids
}

/// The ids of a session's recorded ancestors.
pub fn ancestor_ids(provenance: Option<&Provenance>) -> impl Iterator<Item = &str> {
    provenance.into_iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.id.0.as_str())
}

/// Selects sessions by their relation to some ids.
#[derive(Default)]
pub struct Relatives {
    pub runs_of: BTreeSet<String>,
    pub descendants_of: BTreeSet<String>,
}

impl Relatives {
    pub fn is_empty(&self) -> bool {
        self.runs_of.is_empty() && self.descendants_of.is_empty()
    }

    /// `ancestors` returns the session's [`possible_ancestors`].
    pub fn includes<'a>(&self, id: &str, ancestors: impl FnOnce() -> Vec<&'a str>) -> bool {
        let is_run =
            || self.runs_of.contains(id) || unnumbered(id).is_some_and(|(former, _)| self.runs_of.contains(former));
        let descends = || ancestors().into_iter().any(|ancestor| self.descendants_of.contains(ancestor));
        (!self.runs_of.is_empty() && is_run()) || (!self.descendants_of.is_empty() && descends())
    }
}
