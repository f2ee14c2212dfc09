//! Requests are idempotent: a repeated one gets the same reply and has no further effect. A rejection that is not
//! merely stale is a bug in the requester, and no simulated agent may cause one.

use std::collections::BTreeMap;

use rekindle_statemachine::Applied;
use rekindle_statemachine::command::{AgentReport, Command, Rejection, Reply};
use rekindle_statemachine::ids::RequestId;

use super::broken;

#[derive(Debug, Default)]
pub(crate) struct Answers {
    given: BTreeMap<RequestId, Reply>,
}

impl Answers {
    pub(crate) fn check(&mut self, request: Option<RequestId>, command: &Command, applied: &Applied) {
        if let Reply::Rejected(rejection) = &applied.reply {
            if !applied.effects.is_empty() {
                broken("answers", format!("a rejected command has effects: {command:?}"));
            }
            // An operator may request an impossible move.
            let asked = matches!((command, rejection), (Command::MoveRole { .. }, Rejection::Invalid(_)));
            if !asked && !rejection.is_stale() && !is_over(rejection) {
                broken("answers", format!("{rejection}: {command:?}"));
            }
        }
        // Repeated step and output requests are answered from the current state, so their replies may differ. The
        // `steps` and `outputs` invariants check them.
        let outside = matches!(
            command,
            Command::Report(
                AgentReport::BeginStep { .. } | AgentReport::EndStep { .. } | AgentReport::EmitOutput { .. }
            )
        );
        let Some(request) = request.filter(|_| !outside) else { return };
        match self.given.get(&request) {
            None => drop(self.given.insert(request, applied.reply.clone())),
            Some(first) if *first == applied.reply && applied.effects.is_empty() => {}
            Some(first) => {
                let again = &applied.reply;
                broken("answers", format!("the same request returned {first:?}, then {again:?}: {command:?}"));
            }
        }
    }
}

/// Whether the rejection only means that the request was a duplicate, or that an operator came too late.
fn is_over(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::Invalid(reason) => {
            ["is done", "nothing waits for it"].iter().any(|end| reason.to_string().ends_with(end))
        }
        Rejection::NotPaused(_) => true,
        _ => false,
    }
}
