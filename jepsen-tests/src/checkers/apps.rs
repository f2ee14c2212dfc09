//! Checks app sessions against their clients' observations and the ledger of their side effects.
//!
//! The audit compares the ledger with the outputs that the client saw. The effects that are not refunded must be those
//! of that run, with reservations and shipments in its order. The only exemption is an effect that the session names in
//! `orphaned_steps`, or for `random-orders` and `spread-random-orders` in the reason of a pause. Only a discrepancy may
//! pause a session, and the client then resumes it.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_proto::v1::AppStatus;
use serde::{Deserialize, Serialize};

use super::CheckResult;

/// The number of rounds in an order. Each round has one charge, one receipt and one output.
pub const ROUNDS: u64 = 3;
/// The failure reason of an order that fails on purpose.
pub const DECLINED: &str = "the order is declined";
/// A substring of the reason why a discrepancy pauses a session. The call follows it.
const ROLLED_BACK: &str = "was rolled back across";
/// A substring of the only pause reason that an order without preparations may have: a role was rolled back past a charge whose outcome is unknown.
const INTERRUPTED: &str = "which was interrupted";

/// The steps that the `shop` of a varying order takes before it has an amount charged, each with its item. Two executions of a round may
/// agree, share a prefix, or differ in their order, their functions or their arguments.
pub const PREPARATIONS: [&[(Effect, u64)]; 6] = [
    &[(Effect::Reserve, 1), (Effect::Reserve, 2)],
    &[(Effect::Reserve, 1), (Effect::Ship, 1)],
    &[(Effect::Reserve, 1), (Effect::Ship, 1), (Effect::Reserve, 2)],
    &[(Effect::Reserve, 2), (Effect::Ship, 1)],
    &[(Effect::Ship, 1), (Effect::Ship, 2)],
    &[(Effect::Ship, 2), (Effect::Ship, 1), (Effect::Reserve, 1)],
];

/// The amount selects the preparations, so a round's output tells which effects belong to the run.
pub fn preparations(amount: u64) -> &'static [(Effect, u64)] {
    usize::try_from(amount).ok().and_then(|index| PREPARATIONS.get(index)).copied().unwrap_or_default()
}

/// The side effect of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// Not idempotent, and compensated by a refund.
    Charge,
    /// Idempotent.
    Refund,
    /// The step of a child session: not idempotent, and without a compensation.
    Receipt,
    /// Like a charge, but made by the nondeterministic role itself.
    Reserve,
    /// The same, without a compensation.
    Ship,
}

impl Effect {
    /// The name of the step that has this effect.
    pub fn name(self) -> &'static str {
        match self {
            Effect::Charge => "charge",
            Effect::Refund => "refund",
            Effect::Receipt => "receipt",
            Effect::Reserve => "reserve",
            Effect::Ship => "ship",
        }
    }

    /// Whether a refund compensates it.
    pub fn is_reversible(self) -> bool {
        matches!(self, Effect::Charge | Effect::Reserve)
    }
}

/// One effect in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub effect: Effect,
    /// The id of the order's session.
    pub order: String,
    pub round: u64,
    /// The amount, or the item.
    pub amount: u64,
    /// The step's idempotency key. A refund uses the key of the charge that it compensates.
    pub key: String,
}

impl Entry {
    /// The step's call, as a session shows it.
    fn call(&self) -> String {
        format!("{}([{},{}])", self.effect.name(), self.round, self.amount)
    }
}

/// An effect that a session has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Orphan {
    pub key: String,
    /// The step's name, followed by its arguments from feature level 7 on. The steps of attached workers have them in their names.
    pub call: String,
}

impl Orphan {
    fn names(&self, entry: &Entry) -> bool {
        match entry.effect {
            Effect::Receipt => self.key.contains(&receipt_key(entry.round)),
            Effect::Charge if self.call == Effect::Charge.name() => true,
            _ => self.call == entry.call(),
        }
    }
}

/// The key of the child that files a round's receipt.
pub fn receipt_key(round: u64) -> String {
    format!("receipt-{round}")
}

/// The planned outcome of an order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Plan {
    #[default]
    Complete,
    /// The `shop` role fails the session in this round.
    FailIn(u64),
    /// The client approves the rounds up to this one, and then cancels the session.
    CancelAfter(u64),
}

/// A session as a client saw it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub status: AppStatus,
    pub reason: String,
    /// The amount of each round.
    pub result: Option<Vec<u64>>,
    /// The outputs, which the client reads after the status.
    pub outputs: Vec<u64>,
    /// The effects that the session reports as not undone.
    pub orphans: Vec<Orphan>,
    pub recoveries: usize,
}

/// One client's observations of one session.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Order {
    pub plan: Plan,
    pub is_nondeterministic: bool,
    /// Whether its rounds have [`PREPARATIONS`].
    pub varies: bool,
    /// Whether [attached workers](super::attached) run it.
    pub is_attached: bool,
    /// For each acknowledged start, whether it created the session.
    pub starts: Vec<bool>,
    /// Whether the cluster reported the session as unknown after acknowledging its start.
    pub is_lost: bool,
    /// The observed states, oldest first.
    pub views: Vec<View>,
    /// The error of the last failed request.
    pub last_error: String,
}

/// The observations of all clients.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// By session id.
    pub orders: BTreeMap<String, Order>,
    /// The last count of unfinished sessions, including children, after the orders had ended.
    pub unfinished: u64,
    /// Whether every order was read once more at the end.
    pub is_complete: bool,
}

impl View {
    pub(super) fn has_ended(&self) -> bool {
        use AppStatus::{Cancelled, Completed, Failed, Terminated, TimedOut};
        matches!(self.status, Completed | Failed | Cancelled | TimedOut | Terminated)
    }
}

impl Order {
    /// The order's distinct pause reasons, split into expected and unexpected ones.
    fn pauses(&self) -> (BTreeSet<&str>, BTreeSet<&str>) {
        let pauses = self.views.iter().filter(|view| view.status == AppStatus::Paused);
        let expected = if self.varies || self.is_attached { ROLLED_BACK } else { INTERRUPTED };
        pauses.map(|view| view.reason.as_str()).partition(|it| self.is_nondeterministic && it.contains(expected))
    }

    /// The effects of a round in a run without failures, in order.
    fn round(&self, amount: u64) -> Vec<(Effect, u64)> {
        let own = if self.varies { preparations(amount) } else { &[] };
        [own, &[(Effect::Charge, amount), (Effect::Receipt, 0)][..]].concat()
    }

    /// Whether a pause has named this effect. Only at feature level 6 is that its only report, and no varying order runs there.
    fn has_paused_for(&self, entry: &Entry) -> bool {
        let text = format!("{ROLLED_BACK} step `{}`", entry.call());
        !self.varies && self.pauses().0.iter().any(|reason| reason.contains(&text))
    }
}

impl Observations {
    /// Runs every checker, and returns each result with the checker's name.
    pub fn check(&self, ledger: &[Entry]) -> [(&'static str, CheckResult); 4] {
        [
            ("app-effects", effects(self, ledger)),
            ("app-starts", starts(self)),
            ("app-results", results(self)),
            ("app-endings", endings(self)),
        ]
    }

    /// One line that counts the sessions and their recoveries.
    pub fn summary(&self) -> String {
        let last = || self.orders.values().filter_map(|order| order.views.last());
        let completed = last().filter(|view| view.status == AppStatus::Completed).count();
        let recoveries: usize = last().map(|view| view.recoveries).sum();
        let orphans: usize = last().map(|view| view.orphans.len()).sum();
        let nondeterministic = self.orders.values().filter(|order| order.is_nondeterministic).count();
        format!(
            "{} orders, {completed} of them completed and {nondeterministic} nondeterministic, with \
             {recoveries} recoveries and {orphans} reported effects",
            self.orders.len()
        )
    }

    fn findings(&self, check: impl Fn(&str, &Order) -> Vec<String>) -> Vec<String> {
        let of_order = |(id, order): (&String, &Order)| {
            check(id, order).into_iter().map(|finding| format!("`{id}` {finding}")).collect::<Vec<_>>()
        };
        self.orders.iter().flat_map(of_order).collect()
    }
}

/// Checks that each effect happens at most once, and that the effects which are neither refunded nor reported are those of one run.
pub fn effects(observations: &Observations, ledger: &[Entry]) -> CheckResult {
    let mut by_order: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in ledger {
        by_order.entry(&entry.order).or_default().push(entry);
    }
    let mut findings = observations.findings(|id, order| {
        let entries = by_order.get(id).map_or(&[][..], Vec::as_slice);
        [repeated_effects(order, entries), remaining_effects(order, entries)].concat()
    });
    let foreign = by_order.keys().filter(|id| !observations.orders.contains_key(**id));
    findings.extend(foreign.map(|id| format!("`{id}` has effects, but no client has started it")));
    CheckResult::from_findings(findings, ledger.len())
}

fn repeated_effects(order: &Order, entries: &[&Entry]) -> Vec<String> {
    let mut findings = Vec::new();
    for (at, Entry { effect, round, key, .. }) in entries.iter().copied().enumerate() {
        let mut earlier = entries[..at].iter();
        if *effect == Effect::Refund {
            if !earlier.any(|it| it.effect.is_reversible() && it.key == *key) {
                findings.push(format!("refunds a charge of round {round} that was not made"));
            }
            continue;
        }
        // After a rollback, a round may have an effect again under a new key.
        let may_recur = order.is_nondeterministic;
        if earlier.any(|it| it.effect == *effect && (it.key == *key || (it.round == *round && !may_recur))) {
            findings.push(format!("has the {} of round {round} twice", effect.name()));
        }
    }
    findings
}

fn remaining_effects(order: &Order, entries: &[&Entry]) -> Vec<String> {
    let Some(end) = order.views.last().filter(|view| view.has_ended()) else { return Vec::new() };
    let is_refunded = |entry: &Entry| entries.iter().any(|by| by.effect == Effect::Refund && by.key == entry.key);
    let standing: Vec<&Entry> = entries.iter().copied().filter(|entry| !is_refunded(entry)).collect();
    let is_completed = end.status == AppStatus::Completed;
    let mut surplus = standing.clone();
    let mut findings = Vec::new();
    for (round, output) in (0_u64..).zip(&end.outputs) {
        for (effect, amount) in order.round(*output) {
            let is_its = |entry: &&Entry| (entry.effect, entry.round, entry.amount) == (effect, round, amount);
            if !entries.iter().any(is_its) {
                findings.push(format!("has the output {output} in round {round}, without its {}", effect.name()));
            } else if (is_completed || !effect.is_reversible()) && !remove_first(&mut surplus, is_its) {
                findings.push(format!("has completed, but the {} of round {round} was refunded", effect.name()));
            }
        }
        if order.varies && is_completed {
            findings.extend(misordered(&standing, round, *output, &end.orphans));
        }
    }
    // A stop cannot undo the irreversible effects of the round that it interrupts.
    for round in (end.outputs.len() as u64..ROUNDS).filter(|_| !is_completed) {
        for (effect, amount) in [(Effect::Ship, 1), (Effect::Ship, 2), (Effect::Receipt, 0)] {
            remove_first(&mut surplus, |entry| (entry.effect, entry.round, entry.amount) == (effect, round, amount));
        }
    }
    // Each report excuses one effect. Without a rollback, a step with a lookup needs none.
    let mut reports = if order.is_nondeterministic { end.orphans.clone() } else { Vec::new() };
    surplus.retain(|entry| !order.has_paused_for(entry) && !remove_first(&mut reports, |orphan| orphan.names(entry)));
    let silent = |entry: &&Entry| format!("is {:?}, and has neither undone nor reported {}", end.status, entry.call());
    findings.extend(surplus.iter().map(silent));
    if is_completed && !order.is_nondeterministic && !end.orphans.is_empty() {
        findings.push(format!("reports {:?}, although it cannot roll back", end.orphans));
    }
    findings
}

/// Checks that the preparations of a round, except the reported ones, took place in the order of the run.
fn misordered(standing: &[&Entry], round: u64, output: u64, orphans: &[Orphan]) -> Option<String> {
    let unreported = standing.iter().filter(|entry| entry.round == round && !orphans.iter().any(|it| it.names(entry)));
    let place = |entry: &&Entry| preparations(output).iter().position(|step| *step == (entry.effect, entry.amount));
    let places: Vec<usize> = unreported.filter_map(place).collect();
    (!places.is_sorted()).then(|| format!("has the steps of round {round} in the order {places:?}, without a report"))
}

/// Returns whether an item matched.
fn remove_first<T>(items: &mut Vec<T>, matches: impl Fn(&T) -> bool) -> bool {
    items.iter().position(matches).map(|at| items.remove(at)).is_some()
}

/// Checks that a session exists once its start is acknowledged, and that reusing its id does not start a second one.
pub fn starts(observations: &Observations) -> CheckResult {
    let findings = observations.findings(|_, order| {
        let lost = order.is_lost.then_some("is unknown, although its start was acknowledged");
        let repeated = order.starts.iter().skip(1).any(|created| *created).then_some("was created a second time");
        lost.into_iter().chain(repeated).map(str::to_owned).collect()
    });
    CheckResult::from_findings(findings, observations.orders.values().map(|order| order.starts.len()).sum())
}

/// Checks that no output is retracted, that an ended session does not change, and that its result is the list of its outputs.
pub fn results(observations: &Observations) -> CheckResult {
    let findings = observations.findings(|_, order| {
        let mut findings = Vec::new();
        for (earlier, later) in order.views.iter().zip(order.views.iter().skip(1)) {
            if !later.outputs.starts_with(&earlier.outputs) {
                findings.push(format!("had the outputs {:?}, and later {:?}", earlier.outputs, later.outputs));
            } else if earlier.has_ended() && earlier != later {
                findings.push(format!("has changed after its end, from {earlier:?} to {later:?}"));
            }
        }
        if let Some(View { status: AppStatus::Completed, result, outputs, .. }) = order.views.last()
            && (result.as_ref() != Some(outputs) || outputs.len() as u64 != ROUNDS)
        {
            findings.push(format!("has the result {result:?}, but the outputs {outputs:?}"));
        }
        findings
    });
    CheckResult::from_findings(findings, observations.orders.values().map(|order| order.views.len()).sum())
}

/// Checks that every session ends as planned once the faults are over. A fault must neither fail nor pause a session.
pub fn endings(observations: &Observations) -> CheckResult {
    let mut findings = observations.findings(|_, order| {
        let mut findings: Vec<_> = order.pauses().1.iter().map(|reason| format!("was paused: {reason}")).collect();
        let View { status, reason, .. } = order.views.last().cloned().unwrap_or_default();
        let is_as_planned = match order.plan {
            Plan::Complete => status == AppStatus::Completed,
            Plan::FailIn(_) => status == AppStatus::Failed && reason.contains(DECLINED),
            Plan::CancelAfter(_) => status == AppStatus::Cancelled,
        };
        if !is_as_planned {
            let Order { plan, last_error, .. } = order;
            findings.push(format!("is {status:?} ({reason}), against its plan {plan:?}; last error: {last_error}"));
        }
        findings
    });
    if observations.unfinished > 0 {
        findings.push(format!("{} sessions are unfinished after their parents have ended", observations.unfinished));
    } else if findings.is_empty() && !observations.is_complete {
        findings.push("the sessions could not be read again after the faults".to_owned());
    }
    CheckResult::from_findings(findings, observations.orders.len())
}
