//! Makes the initial state of a fork: a copy of its original, rolled back to a point before which it can reuse every
//! outcome.
//!
//! The leader cuts the copy before it proposes the start. So a dry run is exact, and a fork never holds what lies past its line.

pub mod borrowed;
pub mod inventory;
mod line;
mod relatives;
pub mod sources;

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::{Choices, Kind};
use rekindle_model::journal::{Event, FiredTimer, Verdict};
use rekindle_model::limits;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::rewind::{Rewind, RewindOptions};
use rekindle_model::rollback::{AffectedStep, Rollback};
use rekindle_model::session::Session;
use rekindle_model::session::lineage::Original;
use rekindle_model::session::rule_set::CutRules;
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

use self::inventory::{Footprint, Item, items_of, originals_of, revocable_checkpoints};
use self::line::{Line, is_past};
pub use self::relatives::{Relative, Relatives};
pub use self::sources::Source;
use crate::rules::lifecycle::starting::copy_into;
use crate::rules::supervision::cuts;

#[derive(Debug)]
pub struct Fork {
    pub saved: Saved,
    /// The original's labels at the line.
    pub labels: BTreeMap<String, String>,
    pub plan: Rollback,
    /// The steps and children before the line, each with whether its session may still undo it.
    pub borrowed: Vec<(AffectedStep, bool)>,
}

impl Fork {
    /// Applies the operator's choices to the answers that the fork would use again. Returns an objection if one has no choice.
    pub fn decide_answers(&mut self, choices: &Choices) -> Result<Option<String>, String> {
        let network = &self.saved.network;
        let steps = choices.decide_forked(&mut self.saved.signals, &self.plan.cuts, network)?;
        let answers = Rollback { steps, ..self.plan.clone() };
        let objection = RewindOptions::default().check_confirmed(&answers, network).err();
        self.plan.steps.extend(answers.steps);
        Ok(objection)
    }

    /// Gives the roles UUIDs of their own past the line. It needs feature level 8.
    pub fn renew_uuids(&mut self) {
        let rollbacks = self.saved.rollbacks.get_or_insert_default();
        self.saved.network.role_ids().for_each(|role| rollbacks.fork_draws(role));
    }
}

impl Source {
    /// `nonce` must differ for each fork of a session, because the fork's ids derive from it.
    pub fn fork(
        &self,
        spec: &RevisionSpec,
        relatives: &Relatives,
        nonce: u64,
        now: EntryTime,
    ) -> Result<Fork, Refusal> {
        if originals_of(&self.saved).len() >= limits::FORK_DEPTH {
            return Err(Refusal::Limit(format!("a chain of forks has at most {} sessions", limits::FORK_DEPTH)));
        }
        let items = items_of(&self.saved, relatives);
        let Line { mut plan, renewed, orphans } = self.line(spec, relatives, &items, now)?;
        let (repeated, borrowed): (Vec<&Item>, Vec<_>) = items.iter().partition(|it| is_past(&plan, it.role, it.last));
        let later = self.later_items(relatives);
        plan.steps = repeated.into_iter().chain(&later).map(Item::repetition).collect();
        plan.steps.extend(self.saved.rollbacks.iter().flat_map(|it| it.unresolved()).map(inventory::repeated_leftover));

        let mut session = Session {
            network: Some(self.saved.network.clone()),
            labels: relatives.original.summary.labels.clone(),
            ..Session::default()
        };
        let mut saved = self.saved.clone();
        saved.fork(Rewind::default());
        copy_into(&saved, &mut session, now);
        for (role, key) in renewed {
            if let Some(callback) = session.rollbacks_mut().of(role).calls.get_mut(&key) {
                callback.position = u64::MAX;
            }
        }
        let execution = format!("{nonce}.0");
        cuts::cut(&mut session, spec, plan.clone(), &execution, CutRules::FORK, &mut Vec::new());
        for item in &borrowed {
            if let Some((key, outcome)) = item.missed_outcome.clone() {
                session.timers.add_fired(item.role, FiredTimer { key, time: now, outcome: Some(Box::new(outcome)) });
            }
        }
        separate(&mut session, &relatives.original, execution, now);
        let steps = plan.steps[plan.steps.len().saturating_sub(limits::SUMMARY_ENTRIES)..].to_vec();
        session.rollbacks_mut().history = vec![Rollback { steps, ..plan.clone() }];

        let borrowed = borrowed.iter().map(|it| (it.repetition(), it.footprint == Footprint::Revocable));
        let borrowed: Vec<_> =
            revocable_checkpoints(&self.saved, relatives).map(|it| (it, true)).chain(borrowed).collect();
        let revocable = borrowed.iter().filter(|(_, is_revocable)| *is_revocable).map(|(step, _)| step.clone());
        session.rollbacks_mut().revocable = revocable.take(limits::DISPLACED_CALLS).collect();
        session.rollbacks_mut().forks.clear();
        session.rollbacks_mut().discrepancies += orphans.len() as u64;
        session.rollbacks_mut().reports.extend(orphans.into_iter().take(limits::DISPLACED_CALLS));

        let Saved { roles, timers, signals, inbox, rollbacks, .. } = Saved::copy(&session, spec);
        let saved = Saved { roles, timers, signals, inbox, rollbacks, starts_fork: true, ..saved };

        Ok(Fork { saved, labels: session.labels, plan, borrowed })
    }
}

/// Records what the session borrows, and gives the further attempts of its failed steps keys of their own.
fn separate(session: &mut Session, original: &Relative, execution: String, now: EntryTime) {
    // Their URLs lead to the original.
    session.signals.inbox.iter_mut().for_each(|inbox| inbox.links.clear());
    let rollbacks = session.past.rollbacks.get_or_insert_default().unpacked_mut();
    let mut callbacks = BTreeSet::new();
    for (role, state) in (0..).map(RoleId).zip(&session.past.roles) {
        let Some(effects) = rollbacks.effects.get_mut(&role) else { continue };
        let successes = state.journal.events.iter().filter_map(Event::outcome).filter(|it| it.verdict == Verdict::Ok);
        let successes: BTreeSet<&str> = successes.map(|it| it.attempt.step()).collect();
        for (key, call) in &mut effects.calls {
            match call.kind() {
                Kind::Step if !successes.contains(key.as_str()) => {
                    (call.execution, call.origin) = (execution.clone(), None);
                }
                Kind::Callback if rollbacks.originals.iter().all(|it| !it.callbacks.contains(&call.name)) => {
                    callbacks.insert(call.name.clone());
                    // The original is a fork too, and has derived the token from its first execution.
                    if let Some(earlier) = rollbacks.originals.last() {
                        effects.callback_executions.entry(key.clone()).or_insert(earlier.next_execution.clone());
                    }
                }
                Kind::Step | Kind::Callback | Kind::Child | Kind::Timer | Kind::Wait => {}
            }
        }
        let renewed = effects.callback_executions.iter_mut().filter(|(key, _)| !effects.calls.contains_key(*key));
        renewed.for_each(|(_, its)| its.clone_from(&execution));
    }
    rollbacks.originals.push(Original {
        id: original.summary.id.clone(),
        generation: original.summary.generation,
        forked: now,
        next_execution: execution,
        line: session.past.roles.iter().map(|role| role.journal.end()).collect(),
        steps: session.steps,
        callbacks,
    });
}
