//! Checks the sessions of attached workers against the ledger of their steps.
//!
//! Nothing can stop such a worker, so a step may act after its takeover. The session must then name it. That excuse is limited in turn:
//! a living process keeps its step for the takeover time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rekindle_proto::v1::AppStatus;
use serde::Deserialize;

use super::CheckResult;
use super::apps::{self, Effect, Observations, View};

/// The app's `takeover`.
pub const TAKEOVER_MS: u64 = 10_000;
/// A worker's default lease. The takeover time counts from the last contact, which is at most this long before a step begins.
const LEASE_MS: u64 = 6_000;

/// One call of a step that is not idempotent. A charge has a lookup and a compensation, and a receipt has neither.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Call {
    /// The id of the order's session.
    pub order: String,
    pub effect: Effect,
    pub round: u64,
    /// A rollback draws another one.
    pub amount: u64,
}

/// The name of the step.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.effect.name(), self.round, self.amount)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Event {
    Began,
    Acted,
    /// The step's lookup ran, or the role got `OutcomeUnknown`.
    Doubted,
    Refunded,
}

/// One line of the ledger.
#[derive(Clone, Debug, Deserialize)]
pub struct Line {
    pub call: Call,
    pub event: Event,
    /// Identifies the effect that took place or was refunded. Each repeat has its own.
    pub booking: String,
    /// `HOST/ID`, with a new id for each start of a worker.
    pub process: String,
    /// On the machine's monotonic clock.
    pub at_ms: u64,
}

/// The lines of one call, in order.
#[derive(Default)]
struct Trace<'a>(Vec<&'a Line>);

impl Trace<'_> {
    fn bookings(&self, event: Event) -> BTreeSet<&str> {
        self.0.iter().filter(|line| line.event == event).map(|line| line.booking.as_str()).collect()
    }

    /// The start of the first attempt that was given up, and the line that shows it.
    fn interruption(&self) -> Option<(&Line, &Line)> {
        let doubt = self.0.iter().position(|line| line.event == Event::Doubted)?;
        let start = self.0[..doubt].iter().find(|line| line.event == Event::Began)?;
        Some((*start, self.0[doubt]))
    }
}

fn traces(ledger: &[Line]) -> BTreeMap<Call, Trace<'_>> {
    let mut traces: BTreeMap<Call, Trace> = BTreeMap::new();
    for line in ledger {
        traces.entry(line.call.clone()).or_default().0.push(line);
    }
    traces
}

/// Runs every checker, and returns each result with the checker's name.
pub fn check(observations: &Observations, ledger: &[Line]) -> [(&'static str, CheckResult); 3] {
    let sessions = apps::starts(observations).and(apps::results(observations)).and(apps::endings(observations));
    [
        ("attached-effects", effects(observations, ledger)),
        ("attached-steps", steps(ledger)),
        ("attached-orders", sessions),
    ]
}

/// One line that counts the steps which the faults have hit.
pub fn summary(ledger: &[Line]) -> String {
    let traces = traces(ledger);
    let interrupted = traces.values().filter_map(Trace::interruption).count();
    let repeated = traces.values().filter(|trace| trace.bookings(Event::Acted).len() > 1).count();
    format!("{} steps, of which {interrupted} were interrupted and {repeated} took effect twice", traces.len())
}

/// Checks that the effects which a session neither refunds nor names are those of one run.
pub fn effects(observations: &Observations, ledger: &[Line]) -> CheckResult {
    let mut traces = traces(ledger);
    for (id, order) in &observations.orders {
        let outputs = order.views.last().into_iter().flat_map(|view| &view.outputs);
        for (round, &amount) in (0..).zip(outputs) {
            for effect in [Effect::Charge, Effect::Receipt] {
                traces.entry(Call { order: id.clone(), effect, round, amount }).or_default();
            }
        }
    }
    let mut findings = Vec::new();
    let mut stopped_rounds = BTreeSet::new();
    for (call, trace) in &traces {
        let Some(order) = observations.orders.get(&call.order) else {
            findings.push(format!("`{}` has effects, but no client has started it", call.order));
            continue;
        };
        // A session lists its takeovers when it ends. `apps::endings` rejects one that has not.
        let Some(end) = order.views.last().filter(|view| view.has_ended()) else { continue };
        if let Some(fault) = audit(call, trace, end, &mut stopped_rounds) {
            findings.push(format!("`{}` is {:?}, and its step `{call}` {fault}", call.order, end.status));
        }
    }
    CheckResult::from_findings(findings, traces.len())
}

/// `stopped_rounds` collects the rounds that a stop has interrupted after their receipt, which cannot be undone. Each may have one.
fn audit(call: &Call, trace: &Trace, end: &View, stopped_rounds: &mut BTreeSet<(String, u64)>) -> Option<&'static str> {
    let acted = trace.bookings(Event::Acted);
    let refunded = trace.bookings(Event::Refunded);
    let is_named = end.orphans.iter().any(|orphan| orphan.call == call.to_string());
    let is_charge = call.effect == Effect::Charge;
    let is_completed = end.status == AppStatus::Completed;
    let output = usize::try_from(call.round).ok().and_then(|round| end.outputs.get(round));
    let is_in_run = output == Some(&call.amount);
    let should_stay = is_in_run && (is_completed || !is_charge);
    if !refunded.is_subset(&acted) {
        Some("has a refund for an effect that never took place")
    } else if acted.len() > 1 && !is_charge {
        Some("took effect twice, although it has no lookup")
    } else if acted.len() > 1 && !is_named {
        Some("took effect twice, and is not named")
    } else if acted.is_empty() {
        // The role continues after a receipt whose outcome is unknown.
        (is_in_run && (is_charge || !is_named)).then_some("has an output, but no effect")
    } else if acted == refunded {
        should_stay.then_some("belongs to the run, but was refunded")
    } else if should_stay || is_named {
        None
    } else {
        let is_stopped = !is_charge && !is_completed && output.is_none();
        let is_excused = is_stopped && stopped_rounds.insert((call.order.clone(), call.round));
        (!is_excused).then_some("is neither undone nor named")
    }
}

/// Checks that a process loses no step before the takeover time, unless it has died. A later line of its own proves that it had not.
pub fn steps(ledger: &[Line]) -> CheckResult {
    let last_seen_ms: BTreeMap<&str, u64> = ledger.iter().map(|line| (line.process.as_str(), line.at_ms)).collect();
    let traces = traces(ledger);
    let mut findings = Vec::new();
    for (Line { call, process, at_ms, .. }, doubt) in traces.values().filter_map(Trace::interruption) {
        let waited_ms = doubt.at_ms.saturating_sub(*at_ms);
        if waited_ms < TAKEOVER_MS - LEASE_MS && last_seen_ms[process.as_str()] >= doubt.at_ms {
            let order = &call.order;
            findings.push(format!("`{order}` gave up `{call}` after {waited_ms} ms, although {process} was alive"));
        }
    }
    CheckResult::from_findings(findings, traces.len())
}
