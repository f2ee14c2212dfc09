//! Defines the detailed reasons why the state machine rejects a command, with their stored and displayed texts.
//!
//! Each variant has a template that is its encoding in the replicated state, and after `=>` the text that is shown, if
//! that differs. Encodings are frozen, because every release must store the same bytes. Shown text may change freely.

use crate::reasons;

reasons! {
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
