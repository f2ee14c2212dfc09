//! Checks app sessions against their clients' observations and the ledger of their side effects.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_proto::v1::AppStatus;
use serde::{Deserialize, Serialize};

use super::CheckResult;

/// The number of rounds in an order. Each round has one charge, one receipt and one output.
pub const ROUNDS: u64 = 3;
/// The failure reason of an order that fails on purpose.
pub const DECLINED: &str = "the order is declined";
/// A substring of the only expected pause reason: a role was rolled back past a charge whose outcome is unknown.
const INTERRUPTED: &str = "which was interrupted";

/// The side effect of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// Not idempotent, and compensated by a refund.
    Charge,
    /// Idempotent.
    Refund,
    /// The step of a child session: not idempotent, and without a compensation.
    Receipt,
}

impl Effect {
    /// The name of the step that has this effect.
    pub fn name(self) -> &'static str {
        match self {
            Effect::Charge => "charge",
            Effect::Refund => "refund",
            Effect::Receipt => "receipt",
        }
    }
}

/// One effect in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub effect: Effect,
    /// The id of the order's session.
    pub order: String,
    pub round: u64,
    pub amount: u64,
    /// The step's idempotency key. A refund uses the key of the charge that it compensates.
    pub key: String,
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
    /// The number of steps that the session reports as rolled back but not compensated.
    pub orphaned_steps: usize,
    pub recoveries: usize,
}

/// One client's observations of one session.
#[derive(Clone, Debug, Default)]
pub struct Order {
    pub plan: Plan,
    pub is_nondeterministic: bool,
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
    fn has_ended(&self) -> bool {
        use AppStatus::{Cancelled, Completed, Failed, Terminated, TimedOut};
        matches!(self.status, Completed | Failed | Cancelled | TimedOut | Terminated)
    }
}

impl Order {
    /// The order's distinct pause reasons, split into expected and unexpected ones.
    fn pauses(&self) -> (BTreeSet<&str>, BTreeSet<&str>) {
        let pauses = self.views.iter().filter(|view| view.status == AppStatus::Paused);
        pauses.map(|view| view.reason.as_str()).partition(|it| self.is_nondeterministic && it.contains(INTERRUPTED))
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
        let nondeterministic = self.orders.values().filter(|order| order.is_nondeterministic).count();
        format!(
            "{} app sessions, {completed} of them completed and {nondeterministic} nondeterministic, with \
             {recoveries} recoveries",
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

/// Checks that each effect happens at most once, and that every charge is refunded unless it belongs to a completed order.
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
            if !earlier.any(|it| it.effect == Effect::Charge && it.key == *key) {
                findings.push(format!("refunds a charge of round {round} that was not made"));
            }
            continue;
        }
        // After a rollback, a round is charged again under a new key.
        let may_recur = order.is_nondeterministic && *effect == Effect::Charge;
        if earlier.any(|it| it.effect == *effect && (it.key == *key || (it.round == *round && !may_recur))) {
            findings.push(format!("has the {} of round {round} twice", effect.name()));
        }
    }
    findings
}

fn remaining_effects(order: &Order, entries: &[&Entry]) -> Vec<String> {
    let Some(end) = order.views.last().filter(|view| view.has_ended()) else { return Vec::new() };
    let of = |effect| entries.iter().copied().filter(move |entry| entry.effect == effect);
    let mut kept: Vec<&Entry> =
        of(Effect::Charge).filter(|it| !of(Effect::Refund).any(|by| by.key == it.key)).collect();
    let mut findings = Vec::new();
    for (round, amount) in (0_u64..).zip(&end.outputs) {
        let is_its = |charge: &Entry| (charge.round, charge.amount) == (round, *amount);
        if !of(Effect::Charge).any(is_its) || !of(Effect::Receipt).any(|receipt| receipt.round == round) {
            findings.push(format!("has the output {amount} in round {round}, without its charge or its receipt"));
        } else if end.status == AppStatus::Completed {
            match kept.iter().position(|charge| is_its(charge)) {
                Some(at) => _ = kept.remove(at),
                None => findings.push(format!("has completed, but the charge of round {round} was refunded")),
            }
        }
    }
    // A rollback cannot compensate a step without an outcome. The session has to report each such step to its operator.
    let reported = if order.is_nondeterministic { order.pauses().0.len() + end.orphaned_steps } else { 0 };
    if kept.len() > reported {
        let (status, rounds) = (end.status, kept.iter().map(|charge| charge.round).collect::<Vec<_>>());
        findings.push(format!(
            "is {status:?}, with charges of the rounds {rounds:?} that are not refunded; it reported {reported}"
        ));
    }
    findings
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
