//! Reads from timelines which children a session has started. A child from before feature level 11 has no other record of its parent
//! than a label, which a user may have set or changed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use rekindle_proto::v1::{AppSession, AppTimelineEntry, AppTimelineKind};
use rekindle_rpc::{Client, ClientError};
use rekindle_statemachine::apps::provenance::unnumbered;

/// The timelines that have been read, by the parent's id.
#[derive(Default)]
pub(super) struct Timelines(BTreeMap<String, Timeline>);

/// What a session's timeline says about its children.
pub(super) struct Timeline {
    pub(super) children: Vec<AppTimelineEntry>,
    /// A long session's timeline has lost its oldest entries, and a deleted or erased session has none.
    pub(super) is_complete: bool,
    roles: BTreeSet<String>,
}

impl Timelines {
    pub(super) async fn of(&mut self, client: &Client, parent: &str) -> Result<&Timeline> {
        if !self.0.contains_key(parent) {
            let timeline = match client.app_session_timeline(parent).await {
                Err(ClientError::Refused { reason, .. })
                    if reason == "UNKNOWN_SESSION" || reason == "SESSION_ERASED" =>
                {
                    None
                }
                timeline => Some(timeline?),
            };
            let is_complete = timeline.as_ref().is_some_and(|it| it.omitted == 0);
            let mut children = timeline.unwrap_or_default().entries;
            let roles = children.iter().map(|entry| entry.role.clone()).collect();
            children.retain(|entry| entry.kind() == AppTimelineKind::Child);
            self.0.insert(parent.to_owned(), Timeline { children, is_complete, roles });
        }
        Ok(&self.0[parent])
    }
}

impl Timeline {
    pub(super) fn lists(&self, child: &AppSession) -> bool {
        let ids = [Some(child.id.as_str()), unnumbered(&child.id).map(|(requested, _)| requested)];
        let is_its =
            |entry: &AppTimelineEntry| ids.contains(&Some(entry.session.as_str())) && entry.time_ms <= child.started_ms;
        self.children.iter().any(is_its)
    }

    /// Whether the id of an unlisted session can be that of a descendant: it extends a listed child's id, or the timeline has lost entries
    /// and the id names one of its roles after `parent`.
    pub(super) fn allows(&self, parent: &str, id: &str) -> bool {
        let extends = |start: &str| id.strip_prefix(start).is_some_and(|rest| rest.starts_with(':'));
        self.children.iter().any(|child| extends(&child.session))
            || (!self.is_complete && self.roles.iter().any(|role| extends(&format!("{parent}:{role}"))))
    }
}
