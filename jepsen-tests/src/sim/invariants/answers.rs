//! A request is answered once: whoever asks again gets the same answer, and nothing happens a second time. And what is
//! refused for good is a fault of whoever asked: no agent of this simulation has any.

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
            // Operators may want what cannot be.
            let asked = matches!((command, rejection), (Command::MoveRole { .. }, Rejection::Invalid(_)));
            if !asked && !rejection.is_stale() && !is_over(rejection) {
                broken("answers", format!("{rejection}: {command:?}"));
            }
        }
        // These are answered by what is known now, however often they come: see `steps` and `outputs`.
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

/// Two said the same, or an operator came too late.
fn is_over(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::Invalid(reason) => reason.ends_with("is done") || reason.ends_with("nothing waits for it"),
        Rejection::NotPaused(_) => true,
        _ => false,
    }
}
