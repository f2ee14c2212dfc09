//! The invariants that must hold once every session has finished.

use std::collections::BTreeSet;

use rekindle_model::journal::Verdict;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::timeline::Kind;

use crate::worker::{GLITCH, Outside, ROUNDS, number};
use crate::world::Cluster;

pub(crate) fn check(cluster: &Cluster, outside: &Outside, name: &str) -> Result<Status, String> {
    let require = |holds: bool, what: &str| if holds { Ok(()) } else { Err(format!("{name}: {what}")) };
    let (summary, details) = cluster.get(name).ok_or(format!("{name} cannot be found"))?;
    let of_session = outside.charges.range((name.to_owned(), 0)..=(name.to_owned(), u64::MAX));
    let charges: Vec<(u64, &Vec<u64>)> = of_session.map(|((_, round), amounts)| (*round, amounts)).collect();
    require(charges.iter().all(|(_, amounts)| amounts.len() == 1), "an order was charged twice")?;
    let amounts_paid: Vec<u64> = charges.iter().map(|(_, amounts)| amounts[0]).collect();
    let outputs: Vec<u64> = details.roles[0].outputs.after(0).map(|(_, output)| number(&output.data)).collect();
    require(amounts_paid.starts_with(&outputs), "the outputs are not the amounts that were charged")?;
    let refunds = outside.refunds.get(name).cloned().unwrap_or_default();
    match summary.status {
        Status::Completed => {
            require(outputs.len() as u64 == ROUNDS && outputs == amounts_paid, "an order or an output is missing")?;
            require(details.result.map(|result| number(&result.data)) == outputs.last().copied(), "a wrong result")?;
            require(refunds.is_empty(), "a completed session was compensated")?;
        }
        Status::Cancelled | Status::TimedOut => {
            let newest_first: Vec<u64> = charges.iter().rev().map(|(round, _)| *round).collect();
            require(refunds == newest_first, "the charges were not each refunded once, newest first")?;
        }
        other => return Err(format!("{name} is {other:?}: {}", summary.reason)),
    }
    for recovery in &details.recoveries {
        let is_injected = recovery.cause.contains(GLITCH) || outside.has_changed_offer(&recovery.cause);
        require(!recovery.cause.contains("was stopped") || is_injected, &recovery.cause)?;
    }
    let (mut messages, mut steps) = (BTreeSet::new(), BTreeSet::new());
    for entry in details.timeline.entries() {
        let is_new = match entry.kind {
            Kind::Message { .. } => messages.insert((entry.role, entry.position)),
            Kind::StepEnded { attempt, verdict: Verdict::Ok, .. } => steps.insert((entry.role, attempt.key)),
            Kind::RolledBack => {
                messages.retain(|(role, position)| *role != entry.role || *position < entry.position);
                true
            }
            _ => true,
        };
        require(is_new, "the timeline has a message or a step twice")?;
    }
    require(steps.len() >= charges.len(), "a charge is missing from the timeline")?;
    Ok(summary.status)
}
