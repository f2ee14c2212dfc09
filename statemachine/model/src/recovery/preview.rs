//! Works out what a rewind or a repair would do to each step after its target, and whether the operator's options are safe. The leader
//! checks this when it gets the request, and the agent again when it performs it, because a running session moves on in between.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

use super::signals::repeat_signals;
use super::trace::Trace;
use crate::interactions::effects::Fate;
use crate::interactions::ledger::{Kind, Supply, Terms};
use crate::journal::{Attempt, Event, Signal, Verdict};
use crate::limits;
use crate::printable::excerpt;
use crate::rollback::rewind::{RepairOptions, Rewind, RewindOptions, Target};
use crate::rollback::{AffectedStep, Cut, Origin, Rollback, Rollbacks};
use crate::values::payload::truncated;

/// The name by which an operator confirms a role's outputs.
pub const OUTPUT: &str = "output";

/// The number of answers with one name that a refusal lists.
const LISTED_ANSWERS: usize = 12;

/// A session before a cut.
pub struct Preview<'a> {
    pub ledger: &'a Rollbacks,
    pub trace: &'a Trace<'a>,
    /// Each role's attempts without an outcome.
    pub open: Vec<Vec<Attempt>>,
    pub signals: &'a [Signal],
}

impl Preview<'_> {
    /// Adds the fates of the steps past its line to a rollback.
    pub fn complete(&self, mut rollback: Rollback) -> Rollback {
        let (mut ledger, mut signals) = (self.ledger.clone(), self.signals.to_vec());
        for cut in &rollback.cuts {
            let timeline = &self.trace.timelines[cut.role.index()];
            for change in ledger.release_callbacks(cut, timeline.base.position, timeline.events) {
                ledger.apply(&change);
            }
            repeat_signals(&mut signals, cut, self.past(cut), rollback.origin);
        }
        let is_repair = rollback.origin == Origin::Repair;
        let cut_journal = |cut: &Cut| {
            let mut open = self.open[cut.role.index()].clone();
            if is_repair {
                open.extend(unannounced_attempts(self.ledger, cut, self.past(cut), &open));
            }
            (self.past(cut).to_vec(), open)
        };
        let links = self.trace.links(&rollback.cuts, true);
        let terms = rollback.terms.clone();
        let withdrawn = ledger.displace(&mut rollback, "", (self.open.len(), &links), cut_journal);
        ledger.complete_plan(&mut rollback, &withdrawn, &signals);
        if rollback.origin == Origin::Repair || terms.as_ref().is_some_and(|terms| terms.supply.is_some()) {
            rollback.steps.extend(self.outputs(&rollback.cuts));
        }
        Rollback { terms, ..rollback }
    }

    /// One entry for each role that has emitted an output past the line.
    pub fn outputs(&self, cuts: &[Cut]) -> Vec<AffectedStep> {
        let entry = |cut: &Cut| AffectedStep {
            role: cut.role,
            key: String::new(),
            name: OUTPUT.to_owned(),
            fate: Fate::Emitted,
            arguments: String::new(),
            count: 0,
        };
        cuts.iter().filter(|cut| self.past(cut).contains(&Event::Output)).map(entry).collect()
    }

    /// Completes the rollback of a rewind, with its terms.
    pub fn apply_options(&self, rewind: &Rewind, mut rollback: Rollback) -> Result<Rollback, String> {
        let Some(options) = &rewind.options else { return Ok(self.complete(rollback)) };
        let supply = options.result.as_ref().map(|json| self.supply(rewind.target.as_ref(), json)).transpose()?;
        let mut terms = Box::new(Terms { supply, ..Terms::default() });
        if !options.undone.is_empty() {
            let plan = self.complete(Rollback { terms: Some(terms.clone()), ..rollback.clone() });
            let resolve = |name: &String| find_undone(name, &plan, self.trace.network);
            terms.undone = options.undone.iter().map(resolve).collect::<Result<_, _>>()?;
        }
        rollback.terms = Some(terms);
        match (&options.repair, &rewind.target) {
            (None, _) => self.plan_rewind(rollback, options),
            (Some(repair), Some(Target { role, step: Some(key) })) => {
                self.plan_repair(rollback, Some((*role, key)), repair, &options.confirmed)
            }
            (Some(repair), None) => self.plan_repair(rollback, None, repair, &options.confirmed),
            (Some(_), _) => Err("a repair needs a step\nhint: name it with `--step`".to_owned()),
        }
    }

    /// Completes the rollback of `session rewind`. It has no choices below feature level 12.
    fn plan_rewind(&self, mut rollback: Rollback, options: &RewindOptions) -> Result<Rollback, String> {
        let Some(choices) = &options.answers else { return Ok(self.complete(rollback)) };
        let terms = rollback.terms.get_or_insert_default();
        let answers = self.decide_rewound_answers(choices, options.signals, &rollback.cuts, terms)?;
        let mut plan = self.complete(rollback);
        plan.steps.retain(|step| step.fate != Fate::Emitted);
        plan.steps.extend(self.outputs(&plan.cuts));
        plan.steps.extend(answers);
        Ok(plan)
    }

    /// Completes the rollback of `session repair`. It has no target if it only returns to earlier checkpoints.
    fn plan_repair(
        &self,
        mut rollback: Rollback,
        target: Option<(RoleId, &String)>,
        repair: &RepairOptions,
        confirmed: &[String],
    ) -> Result<Rollback, String> {
        let terms = rollback.terms.get_or_insert_default();
        if let Some((role, key)) = target {
            let wrong = terms.supply.is_none().then_some(key).into_iter().chain(&repair.further_steps);
            terms.wrong = wrong.map(|key| (role, key.clone())).collect();
        }
        let further = repair.further_targets.iter().filter_map(|it| Some((it.role, it.step.clone()?)));
        terms.wrong.extend(further);
        terms.renews_uuids = repair.renews_uuids;
        let answers = self.decide_answers(repair, &rollback.cuts, terms)?;
        let mut plan = self.complete(rollback);
        let is_confirmed = |step: &&AffectedStep| {
            matches!(step.fate, Fate::Irreversible | Fate::Uncompensated | Fate::Reversible | Fate::Compensated)
                && confirmed.iter().any(|name| is_named(name, step, self.trace.network))
        };
        let keys = plan.steps.iter().filter(is_confirmed).map(|step| (step.role, step.key.clone())).collect();
        plan.terms.get_or_insert_default().confirmed = keys;
        if let Some(Supply { role, key, .. }) = plan.terms.as_ref().and_then(|it| it.supply.as_ref()) {
            // The ledger treats a child that gets a result like any other leftover.
            let own = plan.steps.iter_mut().filter(|it| (it.role, &it.key) == (*role, key));
            own.filter(|it| it.fate == Fate::Irreversible).for_each(|it| it.fate = Fate::Supplied);
        }
        plan.steps.extend(answers);
        Ok(plan)
    }

    fn supply(&self, target: Option<&Target>, json: &str) -> Result<Supply, String> {
        let Some(Target { role, step: Some(key) }) = target else {
            return Err("a result needs a step\nhint: name it with `--step`".to_owned());
        };
        let mut outcomes = self.trace.timelines[role.index()].events.iter().filter_map(Event::outcome);
        let has_succeeded = outcomes.any(|it| it.attempt.step() == key && it.verdict == Verdict::Ok);
        if let Some(refusal) = self.ledger.result_refusal(*role, key, has_succeeded) {
            return Err(refusal);
        }
        let call = self.ledger.effects_of(*role).and_then(|effects| effects.call(key));
        let signature = call.and_then(|it| it.signature.clone());
        Ok(Supply { role: *role, key: key.clone(), json: json.to_owned(), signature })
    }

    pub fn past(&self, cut: &Cut) -> &[Event] {
        let timeline = &self.trace.timelines[cut.role.index()];
        let kept = usize::try_from(cut.to.saturating_sub(timeline.base.position)).unwrap_or(usize::MAX);
        timeline.events.get(kept..).unwrap_or_default()
    }
}

impl AffectedStep {
    /// Its name and its role, for a message.
    pub fn describe(&self, network: &Network) -> String {
        format!("`{}` of `{}`", excerpt(&self.name, limits::NAME_BYTES), network.role_name(self.role))
    }
}

/// The first attempts of the steps past a cut that have neither an outcome nor a stored start, such as a running idempotent step.
pub fn unannounced_attempts(ledger: &Rollbacks, cut: &Cut, past: &[Event], begun: &[Attempt]) -> Vec<Attempt> {
    let ended = past.iter().filter_map(Event::outcome).map(|outcome| &outcome.attempt);
    let known: BTreeSet<&str> = ended.chain(begun).map(Attempt::step).collect();
    let steps = ledger.calls_of(cut.role).filter(|(_, call)| call.kind() == Kind::Step && call.position >= cut.to);
    let running = steps.filter(|(key, _)| !known.contains(key.as_str()));
    running.map(|(key, call)| Attempt { key: format!("{key}/1"), name: call.name.clone(), number: 1 }).collect()
}

/// Describes the answers that need a decision, and the flags for that. An entry without a key stands for an open URL.
pub fn describe_undecided<'a>(
    answers: impl Iterator<Item = &'a AffectedStep>,
    network: &Network,
) -> (Vec<String>, Vec<String>) {
    let mut groups: BTreeMap<(RoleId, &str, bool), Vec<&AffectedStep>> = BTreeMap::new();
    for answer in answers {
        groups.entry((answer.role, &answer.name, answer.key.is_empty())).or_default().push(answer);
    }
    let (mut items, mut flags) = (Vec::new(), BTreeSet::new());
    for ((role, name, is_url), group) in groups {
        let (name, role) = (excerpt(name, limits::NAME_BYTES), network.role_name(role));
        if is_url {
            items.push(format!("the URL of a callback or a link of `{role}`"));
            flags
                .insert(format!("`--keep {name}` if an answer to that URL still counts, or else `--ask-again {name}`"));
            continue;
        }
        flags.insert(format!("`--keep {name}` if that answer still counts, or else `--ask-again {name}`"));
        if group.len() == 1 {
            items.push(format!("the answer `{name}` to `{role}`"));
            continue;
        }
        let numbered = |it: &&AffectedStep| format!("number {} {}", it.key, it.arguments).trim_end().to_owned();
        let listed: Vec<String> = group.iter().take(LISTED_ANSWERS).map(numbered).collect();
        items.push(format!("{} answers `{name}` to `{role}` ({})", group.len(), listed.join(", ")));
        flags.insert("a number in place of the name to decide about one answer".to_owned());
    }
    (items, flags.into_iter().collect())
}

pub fn is_named(name: &str, step: &AffectedStep, network: &Network) -> bool {
    let own = name.strip_prefix(network.role_name(step.role)).and_then(|rest| rest.strip_prefix(':'));
    own.into_iter().chain([name]).any(|name| !name.is_empty() && (name == step.name || name == step.key))
}

/// The one step or child that an operator has declared undone.
fn find_undone(name: &str, plan: &Rollback, network: &Network) -> Result<(RoleId, String), String> {
    let has_ended =
        |step: &&AffectedStep| !matches!(step.fate, Fate::Unsettled | Fate::Withdrawn | Fate::Supplied | Fate::Emitted);
    let candidates = || plan.steps.iter().filter(has_ended);
    let mut named: BTreeSet<(RoleId, String)> =
        candidates().filter(|step| is_named(name, step, network)).map(|step| (step.role, step.key.clone())).collect();
    let problem = match (named.pop_first(), named.is_empty()) {
        (Some(found), true) => return Ok(found),
        (Some(_), false) => "several calls",
        (None, _) => "no call",
    };
    let choices: Vec<String> = candidates()
        .take(limits::SUMMARY_ENTRIES)
        .map(|step| format!("`{}:{}`", network.role_name(step.role), step.key))
        .collect();
    let hint = if choices.is_empty() { "leave it out".to_owned() } else { format!("use {}", choices.join(", ")) };
    Err(truncated(format!("`{}` names {problem} past the line\nhint: {hint}", excerpt(name, limits::NAME_BYTES))))
}
