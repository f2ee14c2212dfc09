//! A recovery's decision (its recovery line and failed roles) never changes.

use std::collections::BTreeMap;

use rekindle_protocol::recovery::line::RecoveryLine;
use rekindle_statemachine::ids::RecoveryNumber;
use rekindle_statemachine::recovery::FailedRole;
use rekindle_statemachine::session::Session;

use super::broken;

#[derive(Debug, Default)]
pub(crate) struct Decisions {
    made: BTreeMap<RecoveryNumber, (RecoveryLine, Vec<FailedRole>)>,
}

impl Decisions {
    pub(crate) fn check(&mut self, session: &Session) {
        // Older recoveries are finished, and were checked when they were the newest.
        for recovery in session.recoveries().rev().take(2) {
            let Some(decision) = recovery.decision else { continue };
            let (number, failed) = (recovery.opening.number, &recovery.opening.failed);
            match self.made.get(&number) {
                None => drop(self.made.insert(number, (decision.line.clone(), failed.clone()))),
                Some((line, before)) if *line == decision.line && before == failed => {}
                Some(before) => {
                    let line = &decision.line;
                    broken(
                        "decisions",
                        format!("the decision of recovery {number} changed from {before:?} to {line:?} {failed:?}"),
                    );
                }
            }
        }
    }
}
