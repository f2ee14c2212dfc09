//! Keeps a trial from having any effect. An engine that runs trials hosts no real session.

use rekindle_statemachine::apps::directive::{Assignment, Notices, ToLeader};
use rekindle_statemachine::ids::{EntryTime, Generation};
use rekindle_wire::frames::ToWorker;

use super::{Effect, Engine, HostedSession};
use crate::session::Output;

impl Engine {
    pub(super) fn begin_trial(&mut self, assignment: Assignment, now: EntryTime) {
        // A trial only replays the session's journals: it gets no signal or timer, runs no recovery hook, and stays on this agent.
        let notices = Notices { stop: assignment.notices.stop.clone(), ..Notices::default() };
        let generation = assignment.generation;
        self.assign(Assignment { notices, loss: None, ..assignment }, now);
        if let Some(hosted) = self.sessions.get_mut(&generation) {
            hosted.session.begin_trial();
        }
    }
}

/// Drops the outputs that a trial must not have. Returns whether the session is a trial that has ended.
pub(super) fn conclude(
    (session, hosted): (Generation, &mut HostedSession),
    outputs: &mut Vec<Output>,
    effects: &mut Vec<Effect>,
) -> bool {
    if !hosted.session.is_trial() {
        return false;
    }
    let Some(finding) = hosted.session.finding() else {
        outputs.retain(|output| {
            !matches!(output, Output::Write(_, ToWorker::Run { .. }, _) | Output::Report(_) | Output::Stream(_))
        });
        return false;
    };
    outputs.retain(|output| matches!(output, Output::Ended(_)));
    effects.push(Effect::SendToLeader(ToLeader::Finding {
        revision: hosted.revision,
        session,
        finding: Some(finding),
    }));
    true
}
