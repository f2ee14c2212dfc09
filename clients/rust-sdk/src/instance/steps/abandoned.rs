//! Tracks the steps whose futures were dropped, until an equal call takes their result or they are compensated or
//! reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Pending, Success};
use crate::instance::plan::Plan;

pub(super) enum Leftover {
    Running {
        request: u64,
        plan: Arc<Plan>,
    },
    /// It has no result, and an equal call continues with its next attempt.
    Unfinished(Pending),
    Succeeded(Box<Success>),
}

impl Leftover {
    fn plan(&self) -> &Plan {
        match self {
            Leftover::Running { plan, .. } => plan,
            Leftover::Unfinished(step) => &step.plan,
            Leftover::Succeeded(success) => &success.step.plan,
        }
    }
}

/// By the ids of the steps. Each prevents checkpoints, because a restored role could not claim it.
#[derive(Default)]
pub(super) struct Abandoned(BTreeMap<u64, Leftover>);

impl Abandoned {
    pub(super) fn insert(&mut self, id: u64, leftover: Leftover) {
        self.0.insert(id, leftover);
    }

    /// Returns whether the step was kept.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        self.0.remove(&id).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the oldest step with an equal call.
    pub(super) fn claim(&mut self, call: &Plan) -> Option<Leftover> {
        let own = Some(identity(call)?);
        let (&id, _) = self.0.iter().find(|(_, leftover)| identity(leftover.plan()) == own)?;
        self.0.remove(&id)
    }

    /// Removes the newest step that has ended.
    pub(super) fn take_ended(&mut self) -> Option<Leftover> {
        let (&id, _) = self.0.iter().rfind(|(_, leftover)| !matches!(leftover, Leftover::Running { .. }))?;
        self.0.remove(&id)
    }

    /// The requests of the attempts that have no outcome.
    pub(super) fn running(&self) -> impl Iterator<Item = u64> {
        self.0.values().filter_map(|it| if let Leftover::Running { request, .. } = it { Some(*request) } else { None })
    }
}

/// `None` if the call has values that cannot be compared.
fn identity(plan: &Plan) -> Option<(&str, &str)> {
    let call = plan.options.ledger.as_ref().filter(|call| !call.opaque)?;
    Some((&plan.name, &call.request))
}
