//! Reads from a timeline which children a session has started. A child from before feature level 11 has no other record of its parent
//! than a label, which a user may have set or changed.

use std::collections::BTreeSet;

use rekindle_model::session::provenance::unnumbered;

use crate::v1::{AppSession, AppTimeline, AppTimelineEntry, AppTimelineKind};

/// What a session's timeline says about its children.
#[derive(Debug)]
pub struct Children {
    pub entries: Vec<AppTimelineEntry>,
    /// A long session's timeline has lost its oldest entries, and a deleted or erased session has none.
    pub is_complete: bool,
    roles: BTreeSet<String>,
}

impl Children {
    /// `None` stands for a deleted or erased session.
    pub fn of(timeline: Option<AppTimeline>) -> Self {
        let is_complete = timeline.as_ref().is_some_and(|it| it.omitted == 0);
        let mut entries = timeline.unwrap_or_default().entries;
        let roles = entries.iter().map(|entry| entry.role.clone()).collect();
        entries.retain(|entry| entry.kind() == AppTimelineKind::Child);
        Children { entries, is_complete, roles }
    }

    pub fn lists(&self, child: &AppSession) -> bool {
        let ids = [Some(child.id.as_str()), unnumbered(&child.id).map(|(requested, _)| requested)];
        let is_its =
            |entry: &AppTimelineEntry| ids.contains(&Some(entry.session.as_str())) && entry.time_ms <= child.started_ms;
        self.entries.iter().any(is_its)
    }

    /// Whether the id of an unlisted session can be that of a descendant: it extends a listed child's id, or the timeline has lost entries
    /// and the id names one of its roles after `parent`.
    pub fn allows(&self, parent: &str, id: &str) -> bool {
        let extends = |start: &str| id.strip_prefix(start).is_some_and(|rest| rest.starts_with(':'));
        self.entries.iter().any(|child| extends(&child.session))
            || (!self.is_complete && self.roles.iter().any(|role| extends(&format!("{parent}:{role}"))))
    }
}
