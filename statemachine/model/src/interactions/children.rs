//! Tracks the child sessions that a session's roles have requested, and whether each has started or finished.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryTime, Generation, SessionId};
use crate::session::flow::Flow;
use crate::session::label_origins::Labels;
use crate::shared::{Listed, Listing, Place};
use crate::values::payload::Payload;

/// A refused child start is retried after the time since the first refusal divided by this, clamped to the two bounds below.
const RETRY_FRACTION: u64 = 8;
const MIN_RETRY_MS: u64 = 100;
const MAX_RETRY_MS: u64 = 30_000;

/// A session's parent and children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Children {
    pub parent: Option<Parent>,
    pub unfinished: Listing<Child>,
    pub refused: Option<Box<Refused>>,
    /// Children that a rollback has dropped and that must be cancelled. Empty between entries.
    pub dropped: Vec<Generation>,
    /// It has started a child, at feature level 12 or later.
    pub has_started: bool,
}

impl Children {
    pub fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// The id of the oldest child for whose end a role waits.
    pub(crate) fn first_awaited(&self) -> Option<&SessionId> {
        self.unfinished.iter().find(|it| it.request.on_finish.is_some()).map(|it| &it.request.id)
    }

    pub fn has_unstarted(&self, id: &SessionId) -> bool {
        self.unfinished.with_key(&id.0).any(|(_, child)| child.generation.is_none())
    }

    fn is_refused(&self, child: &Child) -> bool {
        let refused = self.refused.as_ref();
        child.generation.is_none() && refused.is_some_and(|it| it.apps.contains(&child.request.app))
    }

    /// The children at this stage that no full queue delays, oldest first.
    pub fn at(&self, stage: ChildStage) -> impl Iterator<Item = (Place, &Child)> {
        self.unfinished.tagged(stage).filter(|(_, child)| !self.is_refused(child))
    }

    /// The name of an app whose full queue delays one of the session's children.
    pub(crate) fn full_queue(&self) -> Option<&str> {
        self.refused.as_ref()?;
        self.unfinished.iter().find(|child| self.is_refused(child)).map(|child| child.request.app.as_str())
    }

    pub fn retry_time(&self) -> Option<EntryTime> {
        self.refused.as_ref().filter(|it| !it.apps.is_empty()).map(|it| it.retry_at)
    }

    pub fn postpone(&mut self, app: String, now: EntryTime) {
        let first = || Box::new(Refused { since: now, retry_at: now, apps: BTreeSet::new() });
        let refused = self.refused.get_or_insert_with(first);
        let delay_ms = (now.0.saturating_sub(refused.since.0) / RETRY_FRACTION).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        refused.retry_at = EntryTime(now.0.saturating_add(delay_ms));
        refused.apps.insert(app);
    }

    pub fn retry(&mut self) {
        self.refused.iter_mut().for_each(|refused| refused.apps.clear());
    }

    pub fn end_backoff(&mut self) {
        self.refused.take_if(|refused| refused.apps.is_empty());
    }

    /// Counts up to `max` children without sizes that are requested and not started. Each takes one `Wake`.
    pub fn requested(&self, max: usize) -> usize {
        self.at(ChildStage::AwaitsWake).take(max).count()
    }

    /// The id of the child that the next `Wake` starts, after `earlier` others.
    pub fn requested_id(&self, earlier: usize) -> Option<&SessionId> {
        self.at(ChildStage::AwaitsWake).map(|(_, child)| &child.request.id).nth(earlier)
    }

    /// Children with sizes that are requested and not started. Each takes one `StartChild`.
    pub fn sized(&self) -> impl Iterator<Item = &ChildRequest> {
        self.at(ChildStage::AwaitsProtocol).map(|(_, child)| &child.request)
    }

    pub fn awaited(&self) -> impl Iterator<Item = (RoleId, String)> {
        self.unfinished.iter().flat_map(|child| child.request.keys().map(|key| (child.role, key.clone())))
    }

    /// Records that the role no longer waits for this key.
    pub fn ignore(&mut self, role: RoleId, key: &str) {
        let is_awaited = |child: &Child| child.role == role && child.request.keys().any(|own| own == key);
        self.unfinished.update_all(is_awaited, |child| {
            child.request.on_start.take_if(|own| own == key);
            child.request.on_finish.take_if(|own| own == key);
        });
    }
}

/// The backoff state of a session whose child starts have been refused since the last successful one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    since: EntryTime,
    retry_at: EntryTime,
    /// No child of these apps starts before the retry.
    apps: BTreeSet<String>,
}

/// A parent's record of an unfinished child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Child {
    pub role: RoleId,
    /// The input is removed once the child has started.
    pub request: ChildRequest,
    pub generation: Option<Generation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChildStage {
    AwaitsWake,
    AwaitsProtocol,
    Started(Generation),
}

impl Listed for Child {
    type Tag = ChildStage;

    fn key(&self) -> &str {
        &self.request.id.0
    }

    fn tags(&self) -> impl Iterator<Item = ChildStage> {
        let unstarted = if self.request.sizes.is_empty() { ChildStage::AwaitsWake } else { ChildStage::AwaitsProtocol };
        std::iter::once(self.generation.map_or(unstarted, ChildStage::Started))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub generation: Generation,
    /// The child's nesting depth: 1 if its parent is a top-level session.
    pub depth: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildRequest {
    pub app: String,
    pub id: SessionId,
    pub input: Payload,
    pub timeout_ms: Option<u64>,
    /// The keys under which the role waits for the child's start and end.
    pub on_start: Option<String>,
    pub on_finish: Option<String>,
    /// If set, the child is not cancelled with its parent, and the parent does not get its result.
    pub detached: bool,
    /// The size of each family. If there are any, the leader compiles the child's protocol before it starts the child.
    pub sizes: BTreeMap<String, u32>,
    pub flow: Flow,
    /// It is part of a cleanup in edition 3, so a stop of its parent does not cancel it.
    pub is_protected: bool,
    /// They override those of its parent, and are removed once the child has started.
    pub labels: Labels,
}

impl ChildRequest {
    /// Whether it needs `Feature::Inheritance`.
    pub fn overrides_inheritance(&self) -> bool {
        !self.labels.is_empty() || !self.flow.fair_key.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.on_start.iter().chain(&self.on_finish)
    }
}
