//! Defines the facts that decide which outcomes a fork can reuse: those of its original, and of that session's originals and children.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::SessionId;
use rekindle_model::journal::Event;
use rekindle_model::revision::Revision;
use rekindle_model::rollback::Rollback;
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::lineage::Original;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::payload::Payload;

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Relative {
    pub(super) summary: Summary,
    /// Whether it has begun to compensate its steps.
    pub(super) has_stopped: bool,
    pub(super) rollbacks: Vec<Rollback>,
    pub(super) result: Payload,
    /// The ids that its unfinished children, other than detached ones, have asked for.
    pub(super) children: BTreeSet<String>,
    /// Whether it leaves effects behind after its cleanup. True unless [`Relative::inspect`] rules that out.
    pub(super) has_lasting_effects: bool,
    pub(super) has_compensations: bool,
    pub(super) has_doubts: bool,
}

impl Relative {
    pub fn unfinished(session: &Session, revision: &Revision) -> Self {
        Relative {
            summary: Summary::of(session, revision),
            has_stopped: session.lifecycle.stop.is_some(),
            rollbacks: session.past.ledger().map_or_default(|it| it.history.clone()),
            result: Payload::default(),
            children: session.children.unfinished.iter().map(|child| child.request.id.0.clone()).collect(),
            has_lasting_effects: true,
            has_compensations: false,
            has_doubts: false,
        }
    }

    pub fn finished(summary: &Summary, details: &Details, journals: Option<&Saved>) -> Self {
        let was_cancelled = |saved: &Saved| saved.journals().any(|journal| journal.events.iter().any(Event::is_stop));
        let has_stopped = match summary.status {
            Status::Terminated => journals.is_some_and(was_cancelled),
            status => status != Status::Completed,
        };
        Relative {
            summary: summary.clone(),
            has_stopped,
            rollbacks: details.rollbacks.clone(),
            result: details.result.clone().unwrap_or_default(),
            children: BTreeSet::new(),
            has_lasting_effects: true,
            has_compensations: false,
            has_doubts: false,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.summary.finished.is_some()
    }
}

#[derive(Debug)]
pub struct Relatives {
    pub original: Relative,
    /// Those of [`Saved::relatives`] that still exist.
    pub others: BTreeMap<SessionId, Relative>,
}

impl Relatives {
    /// The session that an earlier fork has borrowed from, or the direct original for `None`.
    pub(super) fn owner(&self, earlier: Option<&Original>) -> Option<&Relative> {
        match earlier {
            Some(earlier) => self.others.get(&earlier.id).filter(|it| it.summary.generation == earlier.generation),
            None => Some(&self.original),
        }
    }
}
