//! Human-readable descriptions of failures, blocked roles and warnings.

use rekindle_protocol::image::Image;
use rekindle_statemachine::Refusal;
use rekindle_statemachine::command::{Duty, FailureCause, Hold, Warning, signal_name};
use rekindle_statemachine::ids::AgentId;

/// One sentence, without the role as its subject and without a full stop: `killed by signal 9 (SIGKILL)`.
pub fn sentence(cause: &FailureCause) -> String {
    match cause {
        FailureCause::Exited { status: 0 } | FailureCause::EndedEarly { .. } => cause.to_string(),
        FailureCause::Exited { status } => format!("exited with status {status}"),
        FailureCause::Signalled { signal } => match signal_name(*signal) {
            Some(name) => format!("killed by signal {signal} ({name})"),
            None => format!("killed by signal {signal}"),
        },
        FailureCause::CannotRun { message } => format!("cannot run: {message}"),
        FailureCause::Violation { state, expected, got } => {
            let expected = if expected.is_empty() { "nothing".to_owned() } else { expected.join(" or ") };
            format!("left the protocol in state {state}: expected {expected}, got {got}")
        }
        FailureCause::Stalled { timeout_ms } => format!("made no protocol step for {timeout_ms} ms"),
        FailureCause::SupervisorLost => "its agent is gone".to_owned(),
        FailureCause::Unfinished => "it had not yet resumed from an earlier recovery".to_owned(),
        FailureCause::OutOfMemory => "killed because the machine, or its container, ran out of memory".to_owned(),
        FailureCause::Silent { timeout_ms, next } => {
            format!("had no event for {timeout_ms} ms, although it could have done {}", next.join(" or "))
        }
        FailureCause::Restarted => "restarted by an operator".to_owned(),
        FailureCause::CheckpointLost { position, message } => {
            format!("could not resume from its checkpoint at {position}: {message}")
        }
        FailureCause::CodeChanged { position } => {
            format!("its code has changed, and cannot replay the events from {position} on: it restarts at a border")
        }
        FailureCause::Late => "its agent did not answer in time".to_owned(),
        FailureCause::Moved => "moved to another agent".to_owned(),
    }
}

/// Why a role is blocked, as a sentence without its subject.
pub fn held(hold: &Hold, image: &Image) -> String {
    match hold {
        Hold::Events => "waits for the stable line to rise: its event limit is reached".to_owned(),
        Hold::Messages => "waits for the stable line to rise: its limit on retained messages is reached".to_owned(),
        Hold::Checkpoints => {
            "waits for checkpoint capacity in the cluster, which is freed when sessions end or their stable line \
             rises"
                .to_owned()
        }
        Hold::Outside => "waits for the stable line to rise: its limit on step results is reached".to_owned(),
        Hold::CannotStart { message } => format!("waits for its host, which cannot start it: {message}"),
        Hold::Unreachable { agent, address } => {
            format!("waits for its agent to reach `{agent}` at {address}")
        }
        Hold::Unkillable { pid } => {
            format!("waits for an earlier process ({pid}) to exit: it was killed, but is blocked in the kernel")
        }
        Hold::Others(awaits) => awaits.sentence(image),
    }
}

/// Why each agent refuses a role, as a suffix for the message that the role is waiting for an agent.
pub fn refused(refusals: &[(&AgentId, Refusal)]) -> String {
    let why = |(agent, refusal): &(&AgentId, Refusal)| match refusal {
        Refusal::Another => None,
        Refusal::TakesNone(duty) => {
            let is = if *duty == Duty::Draining { "drained" } else { "cordoned" };
            Some(format!("; `{agent}` is {is} (`rekindle agent uncordon {agent}`)"))
        }
        Refusal::Reserved => Some(format!("; `{agent}` is reserved for other namespaces")),
        Refusal::Lacks(label) => Some(format!("; `{agent}` has no label `{label}`")),
        Refusal::NoDisk => Some(format!("; `{agent}` keeps no messages on disk (`--data-dir`)")),
        Refusal::Full(capacity) => Some(format!("; `{agent}` is full with {capacity} roles")),
    };
    refusals.iter().filter_map(why).collect()
}

/// A warning about a role, as a sentence without its subject.
pub fn warning(warning: &Warning) -> String {
    match warning {
        Warning::LongLine { bytes, limit } => {
            format!("writes lines of {bytes} bytes: past {limit} (`max_line`) it would be stopped")
        }
        Warning::LargeCheckpoint { bytes, limit } => {
            format!("saves checkpoints of {bytes} bytes: past {limit} none is stored, and a failure costs more")
        }
        Warning::NotStored { message } => format!("has a checkpoint that is not stored: {message}"),
        Warning::FarAhead { most } => format!(
            "continues, although a failure may roll back more than {most} of its checkpoints (`max_rollback`): \
             other roles have not checkpointed for a long time"
        ),
        Warning::Unlimited { message } => format!("runs without a configured limit: {message}"),
        Warning::AnswersWithdrawn { count } => format!(
            "was asked a different question after a recovery; {count} of its messages were withdrawn, so answer \
             again with `session signal`"
        ),
    }
}

/// Why the stable line does not advance, and how to fix that.
pub fn standstill(because: &[String]) -> String {
    if because.is_empty() {
        return "everything is kept, because the roles checkpoint at positions from which they cannot resume together: \
             checkpoint at borders"
            .to_owned();
    }
    format!(
        "everything is kept, because {} can only restart from the beginning: let workers save their state at \
         borders, or set `fresh_at_borders` for those that have none",
        roles(because)
    )
}

/// ``role `A` ``, ``roles `A`, `B` ``.
pub fn roles(names: &[String]) -> String {
    let quoted = names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    format!("{} {quoted}", if names.len() == 1 { "role" } else { "roles" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_read_as_sentences() {
        assert_eq!(sentence(&FailureCause::Signalled { signal: 9 }), "killed by signal 9 (SIGKILL)");
        assert_eq!(sentence(&FailureCause::Signalled { signal: 64 }), "killed by signal 64");
        assert_eq!(sentence(&FailureCause::Exited { status: 0 }), "exited with status 0 before it was done");
        let next = vec!["A!x".into(), "A!y".into()];
        assert_eq!(
            sentence(&FailureCause::EndedEarly { next }),
            "exited with status 0 before it was done: expected A!x or A!y"
        );
        assert_eq!(
            sentence(&FailureCause::Violation {
                state: "3".into(),
                expected: vec!["A!x".into(), "B?y".into()],
                got: "C!z".into(),
            }),
            "left the protocol in state 3: expected A!x or B?y, got C!z"
        );
    }
}
