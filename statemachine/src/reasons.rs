//! Why a command was rejected, a role failed, or a session of a deployment file paused or ended.
//!
//! Each variant has a template that is its encoding in the replicated state, and after `=>` the text that is shown, if
//! that differs. Encodings are frozen, because every release must store the same bytes. Shown text may change freely.

mod encoding;

use encoding::reasons;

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

    /// Why a role cannot move to another agent. It follows the name of the role.
    pub enum Immovable {
        /// Retention `durable`, before feature level 5 or in a session of the first release.
        OnDisk = "stays where its messages are on disk: its session has the retention `durable`"
            => "must stay on the agent whose disk has its messages: its session has the retention `durable`",
        Restarts = "can only begin anew, so all its work would be done again: `session restart` does that"
            => "can only restart from the beginning, which repeats all its work: use `session restart` for that",
        Pinned { agent: String } = "may run on `{agent}` only, as its deployment file says",
    }

    /// What is wrong with a command.
    pub enum InvalidReason {
        Namespace =
            "a namespace is what the names of sessions have before their first `-`: lower-case letters or digits, `ci` \
             for `ci-17`"
            => "a namespace is the part of a session's name before its first `-`: lower-case letters or digits, `ci` \
                for `ci-17`",
        ForeignSessionOnDisk { agent: String, session: String, to_discard: String } =
            "agent `{agent}` has the messages of session `{session}` on its disk, which is of none of its namespaces: \
             let that session end first, or give the disk up with `rekindle agent lost {to_discard}`"
            => "agent `{agent}` has the messages of session `{session}` on its disk, which is outside its namespaces: \
                let that session end first, or discard the disk with `rekindle agent lost {to_discard}`",
        ZeroLease = "a lease runs for some time" => "the lease TTL must be above zero",
        NothingPending { agent: String } = "agent `{agent}` owes nothing that another one could give"
            => "agent `{agent}` has no pending work that another agent could take over",
        Immovable { role: String, why: Immovable } = "role `{role}` {why}",
        Destination { role: String, agent: String } =
            "role `{role}` cannot go to `{agent}`, which is not there or does not take it: see `agent list`"
            => "role `{role}` cannot move to `{agent}`, which is not connected or does not accept it: see `agent list`",
        SignalPosition { role: String, given: u64, after: u64 } =
            "role `{role}` has something else to say there: it was given {given} messages so far, and this one is \
             meant to come after {after}"
            => "role `{role}` already has a different signal at that position: it was given {given} messages so far, \
                and this one is meant to come after {after}",
        NoState { role: String, position: u64 } =
            "role `{role}` would go on after {position} events, and has no state for that in its recovery mode"
            => "role `{role}` would resume after {position} events, and has no state for that in its recovery mode",
        InconsistentStart { error: String } = "the roles cannot go on from there: {error}"
            => "the roles cannot resume from there: {error}",
        ZeroCheckpointInterval = "checkpoints are saved at every first border or less often, not at every 0th"
            => "`checkpoint_every` must be at least 1",
        MaxRollback = "how far roles go back is bounded only where the protocol says who does"
            => "`max_rollback` needs the strategy `protocol`",
        SessionPrefix = "no session's name begins like that" => "no valid session name has that prefix",
        LimitedAdmin = "whoever may command nodes can do everything with every session: such a token is for all of them"
            => "a token that may manage nodes has access to every session, so it cannot be limited to a prefix",
        Text { text: String } = "{text}",
    }

    /// What a limit applies to.
    pub enum Quantity {
        WaitingSessions = "sessions that wait for a local supervisor" => "sessions that wait for an agent",
        CordonedAgents = "agents that take no roles" => "cordoned or draining agents",
        SignalBytes = "bytes of what a role is to say" => "bytes of a signal",
        PendingSignalBytes = "bytes of all that a role is to say" => "bytes of a role's pending signals",
        PendingSignals = "messages that a role is to say" => "pending signals of a role",
        DirectoryBytes = "bytes of a session's folder" => "bytes of a session's directory",
        LineBytes = "bytes that a session allows a line" => "bytes of `max_line`",
        Restarts = "restarts of a budget" => "`max_restarts`",
        Text { text: String } = "{text}",
    }
}

impl From<String> for InvalidReason {
    fn from(text: String) -> Self {
        InvalidReason::Text { text }
    }
}

impl From<&str> for InvalidReason {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<&str> for Quantity {
    fn from(text: &str) -> Self {
        Quantity::Text { text: text.to_owned() }
    }
}
