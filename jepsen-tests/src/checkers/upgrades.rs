//! Checks that an upgrade is invisible to clients and workers.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::CheckResult;
use crate::history::{Operation, Outcome};
use crate::outside::{Line, WorkerAction};

/// Checks that every request was answered, with any number of retries.
pub fn requests<C: Debug, A>(operations: &[Operation<C, A>]) -> CheckResult {
    let open = operations.iter().filter(|operation| !matches!(operation.outcome, Outcome::Known(_)));
    let finding = |operation: &Operation<C, A>| {
        let (client, call, at) = (operation.client, &operation.call, operation.invoked / 1_000_000);
        format!("client {client} got no response to {call:?}, sent at {at} ms")
    };
    CheckResult::from_findings(open.map(finding).collect(), operations.len())
}

/// Checks that no worker was killed: each process resumes where its predecessor stopped. Each session's lines must be
/// in order.
pub fn workers(lines: &[Line]) -> CheckResult {
    // The number of completed events, by session and role.
    let mut done: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let (mut findings, mut processes) = (Vec::new(), 0);
    for Line { session, role, incarnation, host, what, .. } in lines {
        let known = done.entry((session, role)).or_default();
        match what {
            WorkerAction::Start { base, .. } => {
                processes += 1;
                // A message is logged before it is sent, so the last one may not have been sent.
                if *known > base + 1 {
                    findings.push(format!(
                        "process {incarnation} of role {role} of session {session}, on {host}, resumes after \
                         {base} events, but its predecessor had completed {known}"
                    ));
                }
                *known = *base;
            }
            WorkerAction::Send { .. } | WorkerAction::Receive { .. } => *known += 1,
            WorkerAction::Ask | WorkerAction::Finish { .. } => {}
        }
    }
    CheckResult::from_findings(findings, processes)
}
