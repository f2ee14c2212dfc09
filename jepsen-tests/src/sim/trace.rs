//! The trace of a run, for debugging.

use std::collections::VecDeque;
use std::time::Duration;

use rekindle_statemachine::command::{AgentReport, Command};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::saved::SavedState;

/// Only the last lines are kept, because they are the most informative.
const MAX_LINES: usize = 400;

/// The last lines of a run's trace. It costs nothing while disabled.
#[derive(Debug, Default)]
pub(super) struct Trace {
    lines: Option<VecDeque<String>>,
}

impl Trace {
    /// Creates an enabled trace.
    pub(super) fn on() -> Self {
        Trace { lines: Some(VecDeque::new()) }
    }

    pub(super) fn tell(&mut self, now: Duration, who: &str, what: impl FnOnce() -> String) {
        let Some(lines) = &mut self.lines else { return };
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        lines.push_back(format!("{seconds:>5}.{micros:06} {who:<6} {}", what()));
    }

    /// The most recent lines.
    pub(super) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default().into()
    }
}

/// A short description of a command.
pub(super) fn command(command: &Command) -> String {
    match command {
        Command::RegisterProtocol { image } => format!("register protocol {}", image.name),
        Command::StartSession { session, .. } => format!("start session {session}"),
        Command::Report(AgentReport::ReportFailure { role, incarnation, kind, cause, history, .. }) => {
            format!(
                "role {} process {incarnation} failed ({kind:?}) after {} events: it {cause}",
                role.0,
                history.position()
            )
        }
        Command::Report(AgentReport::ReportPosition { role, incarnation, recovery, history, .. }) => {
            let position = history.position();
            format!("role {} process {incarnation} is at {position}, for recovery {recovery}", role.0)
        }
        Command::Report(AgentReport::AcknowledgeRestore { role, incarnation, recovery, revision, .. }) => {
            format!(
                "role {} process {incarnation} is restored, for recovery {recovery}, directive {revision:?}",
                role.0
            )
        }
        Command::Report(AgentReport::FinishRole { role, incarnation, history, .. }) => {
            format!("role {} process {incarnation} is done after {} events", role.0, history.position())
        }
        Command::Report(AgentReport::StoreCheckpoint { role, incarnation, after, steps, data, .. }) => {
            let position = after + steps.len() as u64;
            let blob = if matches!(data, SavedState::Blob(_)) { " (blob)" } else { "" };
            format!("role {} process {incarnation} saved a checkpoint at {position}{blob}", role.0)
        }
        Command::Report(AgentReport::LeaveRole { role, incarnation, history, .. }) => {
            format!("role {} process {incarnation} leaves at {}", role.0, history.position())
        }
        other => format!("{other:?}"),
    }
}

/// A short description of a directive.
pub(super) fn order(order: &Order) -> String {
    let goal = match &order.goal {
        Goal::Freeze { recovery, roles } => format!("freeze {roles:?} for recovery {recovery}"),
        Goal::Restore(restore) => {
            let roles = restore.roles.iter().enumerate().map(|(role, order)| match &order.restart {
                Some(restart) => {
                    format!(
                        "{role}: process {} at {} from {}",
                        order.incarnation,
                        restart.history.position(),
                        restart.base
                    )
                }
                None => format!("{role}: process {} continues", order.incarnation),
            });
            let paused = if restore.paused { " (paused)" } else { "" };
            format!("restore for recovery {}{paused}: {}", restore.recovery, roles.collect::<Vec<_>>().join("; "))
        }
        Goal::Run => "run".to_owned(),
        Goal::End => "end".to_owned(),
    };
    let places: Vec<&str> = order.places.iter().map(|place| place.address.as_str()).collect();
    format!("directive {}: {goal}; stable {:?}, at {places:?}", order.revision, order.stable)
}
