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

/// Checks that no worker was killed: a role may move to another agent, but each of its runs has ended in an orderly way
/// before the next one starts. Each session's lines must be in order.
pub fn workers(lines: &[Line]) -> CheckResult {
    let mut last_lines: BTreeMap<(&str, &str), &Line> = BTreeMap::new();
    let mut findings = Vec::new();
    let mut runs = 0;
    for line in lines {
        let previous = last_lines.insert((&line.session, &line.role), line);
        if !matches!(line.what, WorkerAction::Start { .. }) {
            continue;
        }
        runs += 1;
        if let Some(Line { session, role, run, host, .. }) = previous.filter(|it| it.what != WorkerAction::End) {
            findings.push(format!("run {run} of role `{role}` of session `{session}`, on {host}, was killed"));
        }
    }
    CheckResult::from_findings(findings, runs)
}
