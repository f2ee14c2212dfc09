//! Checks that an upgrade is invisible to clients and workers.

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

/// Checks that no worker was killed: a role may move to another agent, but none restarts after a failure.
pub fn workers(lines: &[Line]) -> CheckResult {
    let mut findings = Vec::new();
    let mut runs = 0;
    for Line { session, role, run, host, what, .. } in lines {
        let WorkerAction::Start { recovery, .. } = what else { continue };
        runs += 1;
        if let Some(cause) = recovery {
            findings
                .push(format!("run {run} of role `{role}` of session `{session}`, on {host}, is a restart: {cause}"));
        }
    }
    CheckResult::from_findings(findings, runs)
}
