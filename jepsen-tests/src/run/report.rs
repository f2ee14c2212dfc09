//! Turns a run's evidence into its verdict.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::{Options, note};
use crate::checkers::liveness::{self, COMPLETED, RecoveryObservations, Span};
use crate::checkers::names::{Answer, Call, Names};
use crate::checkers::sessions::Reference;
use crate::checkers::settling::Log;
use crate::checkers::stalls::{self, End, Stalls};
use crate::checkers::{CheckResult, apps, attached, linearizable, order, overlap, replicas, upgrades};
use crate::faults::Fault;
use crate::history::{Outcome, edn};
use crate::load::apps::ledger;
use crate::load::apps::relay::ROLES;
use crate::load::commands::{NameOperation, changes};
use crate::load::sessions::REFERENCE;
use crate::outside::WorkerAction;
use crate::verdict::{FaultRecord, Verdict, guarded};
use crate::{outside, timeline};

/// A connected majority elects a leader and resumes well within this time, even on a busy machine.
const MAX_UNAVAILABILITY: Duration = Duration::from_secs(8);

/// Everything that a run has observed.
pub(super) struct Evidence {
    pub(super) operations: Vec<NameOperation>,
    /// The committed log, or why it could not be read to its end.
    pub(super) log: Result<Log, String>,
    pub(super) observations: Vec<replicas::Observation>,
    pub(super) aftermath: RecoveryObservations,
    pub(super) apps: apps::Observations,
    pub(super) attached: apps::Observations,
    pub(super) bites: Vec<FaultRecord>,
    /// Violations that were observed during faults.
    pub(super) findings: Vec<String>,
    /// Process exits that no fault caused.
    pub(super) ends: Vec<End>,
    /// When the machine's disk stalled.
    pub(super) stalls: Stalls,
    /// The index that all nodes reached in the end.
    pub(super) agreed: Option<u64>,
}

pub(super) fn is_change(operation: &NameOperation) -> bool {
    let acknowledged = matches!(operation.outcome, Outcome::Known(Answer::Started | Answer::Found | Answer::Cancelled));
    acknowledged && !matches!(operation.call, Call::Get { .. })
}

/// Runs the checkers `sessions`, `overlap` and `workers`. Reads one session at a time, because an hour's logs do not
/// fit in memory.
fn judge_workers(options: &Options, aftermath: &RecoveryObservations) -> Result<[Result<CheckResult, String>; 3]> {
    let folder = options.outside();
    let read = |name: &str| {
        outside::read(&folder, name).with_context(|| format!("the workers' event log of session `{name}` is missing"))
    };
    let reference = Reference::read(&read(REFERENCE)?);
    let reference = reference.map_err(|fault| anyhow!("the fault-free reference session is inconsistent: {fault}"))?;
    ensure!(reference.roles() == ROLES.len(), "a role of the fault-free reference session has no log");
    let mut restarts = 0;
    let mut all = [(); 3].map(|()| Ok(CheckResult::Holds { examined: 0 }));
    for (name, phase) in &aftermath.sessions {
        let completed = phase == COMPLETED;
        // A session that never ran has no log.
        if !completed && !outside::path(&folder, name).exists() {
            continue;
        }
        let lines = read(name)?;
        let (overlap, workers) = (guarded(|| overlap::check(&lines)), guarded(|| upgrades::workers(&lines)));
        restarts += lines.iter().filter(|line| line.run > 1 && matches!(line.what, WorkerAction::Start { .. })).count();
        let events = guarded(|| reference.check(name, &lines, completed));
        for (so_far, this) in all.iter_mut().zip([events, overlap, workers]) {
            *so_far = so_far.clone().and_then(|so_far| Ok(so_far.and(this?)));
        }
    }
    note(&format!("{} relay sessions, whose roles were restarted or moved {restarts} times", aftermath.sessions.len()));
    Ok(all)
}

pub(super) fn report(options: &Options, evidence: &Evidence) -> Result<Verdict> {
    let operations = &evidence.operations;
    let name = |call: &Call| call.name().to_owned();
    let replicas = || match (replicas::check(&evidence.observations), evidence.agreed) {
        (CheckResult::Holds { .. }, None) => {
            CheckResult::Violated(vec!["the idle nodes did not converge on one log index".to_owned()])
        }
        (judgement, _) => judgement,
    };
    let [sessions, overlap, workers] = judge_workers(options, &evidence.aftermath)?;
    let settled = evidence.log.as_ref().map_or_else(|_| operations.clone(), |log| log.settle(operations));
    let mut checked = vec![
        ("log", evidence.log.clone().and_then(|log| guarded(AssertUnwindSafe(|| log.check(operations))))),
        ("linearizable", guarded(AssertUnwindSafe(|| linearizable::check(&Names, &settled, name)))),
        ("replicas", guarded(AssertUnwindSafe(replicas))),
        ("sessions", sessions),
        ("overlap", overlap),
        ("liveness", guarded(AssertUnwindSafe(|| liveness::check(&evidence.aftermath)))),
    ];
    let ledger = ledger::read(&ledger::path(&options.outside())).context("cannot read the ledger of the apps")?;
    checked.extend(evidence.apps.check(&ledger).map(|(checker, result)| (checker, Ok(result))));
    if options.attached > 0 {
        let path = ledger::attached_path(&options.outside());
        let ledger = ledger::read(&path).context("cannot read the ledger of the attached workers")?;
        checked.extend(attached::check(&evidence.attached, &ledger).map(|(checker, result)| (checker, Ok(result))));
        note(&format!("attached workers: {}; {}", evidence.attached.summary(), attached::summary(&ledger)));
    }
    if options.unnoticed {
        checked.push(("requests", guarded(AssertUnwindSafe(|| upgrades::requests(operations)))));
        checked.push(("workers", workers));
    }
    let successes = acknowledged_changes(operations);
    let stalls = evidence.stalls.with_ends(&evidence.ends);
    let spans: Vec<Span> = evidence.bites.iter().filter_map(connected).collect();
    if !spans.is_empty() {
        let limit = u64::try_from(MAX_UNAVAILABILITY.as_nanos()).unwrap_or(u64::MAX);
        checked
            .push(("progress", guarded(AssertUnwindSafe(|| liveness::progress(&successes, &spans, limit, &stalls)))));
    }
    checked.push(("order", guarded(AssertUnwindSafe(|| order::check(&Names, &changes(&settled), name)))));
    checked.push(("processes", guarded(AssertUnwindSafe(|| stalls::ends(&evidence.ends, &evidence.stalls)))));
    if !evidence.findings.is_empty() {
        checked.push(("processes", Ok(CheckResult::Violated(evidence.findings.clone()))));
    }
    let verdict = Verdict::new(checked, &evidence.bites);
    let write = |file: &str, text: &str| {
        let path = options.out.join(file);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    write("history.edn", &edn::history(operations))?;
    write("apps.txt", &format!("{:#?}\n{:#?}\n", evidence.apps, evidence.attached))?;
    write("verdict.json", &serde_json::to_string_pretty(&(&verdict, &evidence.bites))?)?;
    write("timeline.html", &timeline::page(operations, &evidence.bites, &verdict))?;
    let unknown = |all: &[NameOperation]| all.iter().filter(|asked| asked.outcome == Outcome::Unknown).count();
    note(&format!("{} unknown outcomes, {} of them not resolved by the log", unknown(operations), unknown(&settled)));
    summary(options, evidence);
    Ok(verdict)
}

/// When changes were acknowledged, in order.
fn acknowledged_changes(operations: &[NameOperation]) -> Vec<u64> {
    let acknowledged = operations.iter().filter(|operation| is_change(operation));
    let mut at: Vec<u64> = acknowledged.map(|operation| operation.returned).collect();
    at.sort_unstable();
    at
}

/// The time span of a fault, if it had an effect and left a connected majority, which must then make progress.
fn connected(bite: &FaultRecord) -> Option<Span> {
    let fault = Fault::named(&bite.fault)?;
    let span = Span { fault: bite.fault.clone(), from: bite.from, to: bite.to };
    (fault.leaves_majority() && bite.effect.is_some()).then_some(span)
}

/// Prints statistics that accompany the verdict.
fn summary(options: &Options, evidence: &Evidence) {
    let successes = acknowledged_changes(&evidence.operations);
    let calm_end = options.plan.first().map_or(options.duration, |planned| planned.at);
    let nanos = u64::try_from(calm_end.as_nanos()).unwrap_or(u64::MAX);
    let calm = evidence.operations.iter().filter(|operation| operation.returned < nanos).count();
    note(&format!(
        "{} operations, {} operations/s before the first fault",
        evidence.operations.len(),
        calm as u128 * 1000 / calm_end.as_millis().max(1)
    ));
    note(&evidence.apps.summary());
    let mut gaps: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for bite in &evidence.bites {
        let gap = liveness::longest_gap(&successes, bite.from, bite.to);
        gaps.entry(&bite.fault).or_default().push(gap.length / 1_000_000);
    }
    for (fault, mut gaps) in gaps {
        gaps.sort_unstable();
        let (count, median, longest) = (gaps.len(), gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
        note(&format!(
            "write unavailability around {fault} ({count} samples): median {median} ms, maximum {longest} ms"
        ));
    }
    if let Some(index) = evidence.agreed {
        note(&format!("all nodes are at index {index}"));
    }
    note(&format!("history, logs, verdict and timeline: {}", options.out.display()));
}
