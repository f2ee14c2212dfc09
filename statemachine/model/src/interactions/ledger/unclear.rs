//! Lists the steps that are *unclear*: they have failed with an error that is neither a refusal nor evidence of a lost reply, such as status
//! 500. They may have acted, but nothing repeats them, looks them up or undoes them, because each of those can do harm of its own.
//!
//! It applies from feature level 13 on.
//!
//! A step is known by its [id](Call::id), so no cut affects this record. A success under the same
//! idempotency key removes the step, and so does a [doubt](super::doubts), which has stronger rules. Otherwise it is listed once a
//! checkpoint has passed it or its session has ended. Most of these are false alarms, so all steps of a name share one counted entry.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;

use super::{LeftoverId, UnclearStep, UnclearSteps};
use crate::interactions::effects::{Call, Effects, Fate};
use crate::rollback::{AffectedStep, Rollbacks};

/// The number of a role's entries. The steps of further names share one more.
const NAMES: usize = 64;
const OTHER_NAMES: &str = "(other steps)";

type Counts = BTreeMap<String, (u64, UnclearStep)>;

fn add(counts: &mut Counts, step: &UnclearStep) {
    let name = if counts.len() < NAMES || counts.contains_key(&step.name) { &step.name } else { OTHER_NAMES };
    counts.entry(name.to_owned()).or_insert_with(|| (0, step.clone())).0 += 1;
}

impl UnclearSteps {
    fn listed(&self, has_ended: bool) -> Counts {
        let mut counts = self.closed.clone();
        self.open.values().filter(|step| has_ended || step.is_passed).for_each(|step| add(&mut counts, step));
        counts
    }
}

impl Effects {
    /// Whether the step with this id is unclear, and a success would change that.
    pub fn is_unclear(&self, id: impl FnOnce() -> String) -> bool {
        self.unclear.as_ref().is_some_and(|steps| steps.open.contains_key(&id()))
    }

    pub(super) fn note_unclear(&mut self, id: &str, step: Option<&UnclearStep>) {
        let steps = self.unclear.get_or_insert_default();
        match step {
            Some(step) => _ = steps.open.entry(id.to_owned()).or_insert_with(|| step.clone()),
            None => _ = steps.open.remove(id),
        }
        self.unclear.take_if(|steps| steps.open.is_empty() && steps.closed.is_empty());
    }
}

impl Rollbacks {
    /// One entry for each role and name. While the session continues, it omits the steps since the roles' checkpoints.
    pub fn unclear(&self, has_ended: bool) -> impl Iterator<Item = AffectedStep> {
        self.effects.pairs().flat_map(move |(role, effects)| {
            let counts = effects.unclear.iter().flat_map(move |steps| steps.listed(has_ended));
            counts.map(|(name, (count, UnclearStep { key, arguments, .. }))| AffectedStep {
                role: *role,
                key,
                name,
                fate: Fate::Unclear,
                arguments,
                count,
            })
        })
    }

    /// Another member of a pool continues a leftover under its key, so that member's success has to remove it.
    pub(super) fn hand_over_unclear(&mut self, (owner, id): &LeftoverId, (role, new_id): (RoleId, &str)) {
        if let Some(step) = self.of(*owner).unclear.as_ref().and_then(|steps| steps.open.get(id)).cloned() {
            self.of(*owner).note_unclear(id, None);
            self.of(role).note_unclear(new_id, Some(&step));
        }
    }

    /// Lists the steps that a checkpoint has passed. Only the count remains of those under whose keys nothing can run any more.
    pub(super) fn pass_unclear(&mut self, role: RoleId) {
        let Effects { unclear: Some(steps), calls, displaced, retries, passed_doubts, .. } = self.of(role) else {
            return;
        };
        let entries = steps.listed(false).len();
        let current: BTreeSet<String> = calls.iter().map(|(key, call)| call.id(key)).collect();
        let offered: BTreeSet<String> = passed_doubts.iter().map(|(key, call)| call.id(key)).collect();
        for (id, step) in steps.open.iter_mut().filter(|(id, _)| !current.contains(*id)) {
            step.is_passed |= !displaced.contains_key(id);
        }
        let may_run = |id: &String| {
            current.contains(id) || offered.contains(id) || displaced.contains_key(id) || retries.contains_key(id)
        };
        for (_, step) in steps.open.extract_if(.., |id, _| !may_run(id)) {
            add(&mut steps.closed, &step);
        }
        let added = steps.listed(false).len().saturating_sub(entries);
        self.discrepancies += added as u64;
    }

    /// Whether it needs `Feature::Grades`.
    pub(crate) fn uses_grades(&self) -> bool {
        self.effects.values().any(|effects| effects.unclear.is_some()) || self.all_calls().any(Call::uses_grades)
    }
}
