//! Defines why a role failed, or a session paused or ended, in the deployment-file sessions that releases up to 0.8.0 stored.
//! [`reply::reasons`](rekindle_model::reply::reasons) describes the templates.

use rekindle_model::reasons;
use rekindle_model::reply::Quoted;
use rekindle_model::reply::encoding::Encoded;

reasons! {
    /// Why a session paused or ended.
    pub enum StopReason {
        /// An operator's text. The encoding starts with a control character, which no printable text contains.
        Operator { text: String } = "\u{1}{text}" => "{text}",
        CannotRun { role: String, message: String } = "role `{role}` cannot run: {message}",
        LastCheckpointLost { role: String, position: u64, message: String } =
            "role `{role}` cannot go on from its checkpoint at {position}: {message}, and there is no earlier one that \
             others can go on with"
            => "role `{role}` cannot resume from its checkpoint at {position}: {message}, and there is no earlier one \
                from which the other roles can resume",
        RepeatedViolation { role: String, failure: Box<FailureReason> } = "role `{role}` {failure}, as it did before",
        RestartsForbidden { role: String, failure: Box<FailureReason> } =
            "no worker may run twice (`max_restarts` is 0), and role `{role}` {failure}",
        BudgetExhausted { count: usize, window: String, allowed: u32, role: String, failure: Box<FailureReason> } =
            "restart budget exhausted: {count} failures within {window}, {allowed} allowed; the last: role `{role}` \
             {failure}",
        Deadlock { waits: String, remedy: DeadlockRemedy } =
            "deadlock: {waits}; `session resume --from stable` {remedy}",
        AtLimit { role: String, limit: String, cause: String, remedy: String } =
            "limit reached: role `{role}` is at {limit}, and the stable line cannot rise because {cause}; {remedy}",
        NoRecoveryLine { error: String } = "the reported positions have no recovery line: {error}",
        /// An operator's text from before feature level 6.
        Text { text: String } = "{text}",
    }

    /// The effect of resuming a deadlocked session from its stable line.
    pub enum DeadlockRemedy {
        RestartAll = "starts everybody over, and `recovery = \"protocol\"` would have restarted whoever has to be"
            => "restarts all roles; `recovery = \"protocol\"` would have restarted the affected roles",
        RollBackAll = "sends everybody back, and helps if they then do something else"
            => "rolls all roles back, which helps if they then behave differently",
    }

    /// A [`FailureCause`](crate::command::FailureCause) as a part of a reason. It follows the name of a role.
    pub enum FailureReason {
        EndedEarly = "exited with status 0 before it was done",
        EndedBefore { next: String } = "exited with status 0 before it was done: expected {next}",
        Exited { status: i32 } = "exited with status {status}",
        Signalled { signal: i32 } = "was ended by signal {signal}" => "was killed by signal {signal}",
        NamedSignal { signal: i32, name: String } = "was ended by signal {signal} ({name})"
            => "was killed by signal {signal} ({name})",
        CannotRun { message: String } = "cannot run: {message}",
        Violation { state: String, expected: String, got: String } =
            "left the protocol in state `{state}`: expected {expected}, got {got}",
        Stalled { timeout_ms: u64 } = "made no step within {timeout_ms} ms"
            => "made no protocol step within {timeout_ms} ms",
        AgentLost = "lost its local supervisor" => "lost its agent",
        Unfinished = "had not come back from the recovery before" => "had not resumed from the previous recovery",
        OutOfMemory = "was killed because there was no memory left" => "was killed because it ran out of memory",
        Silent { timeout_ms: u64, next: String } = "was silent for {timeout_ms} ms, and could have done {next}"
            => "had no event for {timeout_ms} ms, and could have done {next}",
        Restarted = "was started anew by an operator" => "was restarted by an operator",
        Moved = "left its local supervisor" => "left its agent",
        Late = "has a local supervisor that did not answer in time" => "has an agent that did not answer in time",
        CheckpointLost { position: u64, message: String } = "cannot go on from its checkpoint at {position}: {message}"
            => "cannot resume from its checkpoint at {position}: {message}",
        CodeChanged { position: u64 } = "runs other code now, which cannot repeat what was done from {position} on"
            => "runs changed code, which cannot replay the events from {position} on",
        Text { text: String } = "{text}",
    }
}

impl From<&StopReason> for Quoted {
    fn from(reason: &StopReason) -> Self {
        Quoted { stored: reason.encode(), shown: reason.to_string() }
    }
}
