//! Extracts the fields of a session by which it is indexed, such as its revision and its phase.

use std::borrow::Cow;

use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::RevisionId;
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::flow::SessionFlow;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::provenance::{ORIGINAL_LABEL, PARENT_LABEL};

/// The indexes see a session only through its keys, so an index whose keys are unchanged needs no update.
#[expect(clippy::struct_excessive_bools, reason = "each is the key of another index")]
pub struct Keys<'a> {
    pub generation: Generation,
    pub workflow: Cow<'a, str>,
    pub revision: RevisionId,
    /// Includes the revision to which it is about to move.
    pub revisions: [Option<RevisionId>; 2],
    pub phase: Cow<'a, Phase>,
    pub due: Option<EntryTime>,
    pub(super) delegates: Vec<Host>,
    pub binding: Cow<'a, Binding>,
    pub flow: Cow<'a, SessionFlow>,
    /// The roles for whose workers it waits on no agent.
    pub awaited: Vec<String>,
    pub(super) is_admitted: bool,
    pub(super) has_unplaced_seats: bool,
    pub(super) has_sized_children: bool,
    /// It has recorded ancestors, or a label that names one.
    pub(super) may_descend: bool,
    /// Its ancestors, while it has a pause of its own.
    pub(super) paused_below: Vec<Generation>,
    pub bytes: u64,
    pub(super) offloaded_bytes: u64,
}

impl<'a> Keys<'a> {
    pub fn of(session: &'a SessionHead) -> Self {
        let is_waiting = session.lifecycle.phase == Phase::Waiting;
        Keys {
            generation: session.generation,
            workflow: Cow::Borrowed(&session.workflow),
            revision: session.revision,
            revisions: session.revisions(),
            phase: Cow::Borrowed(&session.lifecycle.phase),
            due: session.due(),
            delegates: session.placement.delegations().iter().map(|it| it.share.host.clone()).collect(),
            binding: Cow::Borrowed(&session.binding),
            flow: Cow::Borrowed(&session.flow),
            awaited: session.placement.awaited_roles().filter(|_| is_waiting).cloned().collect(),
            is_admitted: session.lifecycle.admitted,
            has_unplaced_seats: session.placement.unplaced().next().is_some(),
            has_sized_children: session.children.sized().next().is_some(),
            may_descend: session.provenance.as_ref().is_some_and(|it| !it.ancestors.is_empty())
                || [PARENT_LABEL, ORIGINAL_LABEL].iter().any(|label| session.labels.contains_key(*label)),
            paused_below: paused_below(session),
            bytes: session.memory(),
            offloaded_bytes: session.offloaded_bytes(),
        }
    }

    /// A copy that outlasts a change of the session.
    pub fn into_owned(self) -> Keys<'static> {
        Keys {
            generation: self.generation,
            workflow: Cow::Owned(self.workflow.into_owned()),
            revision: self.revision,
            revisions: self.revisions,
            phase: Cow::Owned(self.phase.into_owned()),
            due: self.due,
            delegates: self.delegates,
            binding: Cow::Owned(self.binding.into_owned()),
            flow: Cow::Owned(self.flow.into_owned()),
            awaited: self.awaited,
            is_admitted: self.is_admitted,
            has_unplaced_seats: self.has_unplaced_seats,
            has_sized_children: self.has_sized_children,
            may_descend: self.may_descend,
            paused_below: self.paused_below,
            bytes: self.bytes,
            offloaded_bytes: self.offloaded_bytes,
        }
    }
}

fn paused_below(session: &SessionHead) -> Vec<Generation> {
    if session.lifecycle.phase != Phase::Paused || session.lifecycle.pause.is_none() {
        return Vec::new();
    }
    // A child from before feature level 11 knows only its parent.
    let parent = session.children.parent.map(|parent| parent.generation);
    parent.into_iter().chain(session.ancestors().iter().skip(1).map(|ancestor| ancestor.generation)).collect()
}

/// Whether both have the same revisions, workflow and phase.
pub(super) fn is_same_stage(old: &Keys<'_>, new: &Keys<'_>) -> bool {
    old.phase == new.phase && old.revisions == new.revisions && old.workflow == new.workflow
}
