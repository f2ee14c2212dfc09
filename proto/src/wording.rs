//! The current wording of text that the state machine stores.
//!
//! Rejections and the reasons why a session paused or ended are part of the replicated state, so every release must produce the same
//! bytes for them. Outdated phrases are therefore replaced when the text is shown.

use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::printable::as_verbatim;

/// Stored phrases and their replacements, applied in this order.
const PHRASES: &[(&str, &str)] = &[
    (
        "a namespace is what the names of sessions have before their first `-`",
        "a namespace is the part of a session's name before its first `-`",
    ),
    ("was ended by signal", "was killed by signal"),
    ("made no step within", "made no protocol step within"),
    ("has a local supervisor that did not answer", "has an agent that did not answer"),
    ("wait for a local supervisor", "wait for an agent"),
    ("local supervisor", "agent"),
    ("had not come back from the recovery before", "had not resumed from the previous recovery"),
    ("because there was no memory left", "because it ran out of memory"),
    ("was silent for", "had no event for"),
    ("was started anew by an operator", "was restarted by an operator"),
    ("cannot go on from its checkpoint", "cannot resume from its checkpoint"),
    (
        "runs other code now, which cannot repeat what was done from",
        "runs changed code, which cannot replay the events from",
    ),
    (
        "and there is no earlier one that others can go on with",
        "and there is no earlier one from which the other roles can resume",
    ),
    (
        "which is of none of its namespaces: let that session end first, or give the disk up with",
        "which is outside its namespaces: let that session end first, or discard the disk with",
    ),
    ("agents that take no roles", "cordoned or draining agents"),
    ("a lease runs for some time", "the lease TTL must be above zero"),
    (
        "starts everybody over, and `recovery = \"protocol\"` would have restarted whoever has to be",
        "restarts all roles; `recovery = \"protocol\"` would have restarted the affected roles",
    ),
    (
        "sends everybody back, and helps if they then do something else",
        "rolls all roles back, which helps if they then behave differently",
    ),
    ("owes nothing that another one could give", "has no pending work that another agent could take over"),
    ("cannot go to `", "cannot move to `"),
    ("which is not there or does not take it", "which is not connected or does not accept it"),
    ("bytes of what a role is to say", "bytes of a signal"),
    ("bytes of all that a role is to say", "bytes of a role's pending signals"),
    ("messages that a role is to say", "pending signals of a role"),
    ("has something else to say there: it was given", "already has a different signal at that position: it was given"),
    ("would go on after", "would resume after"),
    ("the roles cannot go on from there", "the roles cannot resume from there"),
    ("bytes of a session's folder", "bytes of a session's directory"),
    (
        "checkpoints are saved at every first border or less often, not at every 0th",
        "`checkpoint_every` must be at least 1",
    ),
    (
        "how far roles go back is bounded only where the protocol says who does",
        "`max_rollback` needs the strategy `protocol`",
    ),
    ("bytes that a session allows a line", "bytes of `max_line`"),
    ("restarts of a budget", "`max_restarts`"),
    ("stays where its messages are on disk", "must stay on the agent whose disk has its messages"),
    (
        "can only begin anew, so all its work would be done again: `session restart` does that",
        "can only restart from the beginning, which repeats all its work: use `session restart` for that",
    ),
    ("no session's name begins like that", "no valid session name has that prefix"),
    (
        "whoever may command nodes can do everything with every session: such a token is for all of them",
        "a token that may manage nodes has access to every session, so it cannot be limited to a prefix",
    ),
];

/// Stored text as it is shown.
pub(crate) fn reword(stored: &str) -> String {
    if let Some(text) = as_verbatim(stored) {
        return text.to_owned();
    }
    let replace =
        |text: String, (old, new): &(&str, &str)| if text.contains(old) { text.replace(old, new) } else { text };
    if stored.is_empty() { String::new() } else { PHRASES.iter().fold(stored.to_owned(), replace) }
}

/// The refusals of applications have no outdated phrases, and may quote a user's names.
pub(crate) fn rejection(rejection: &Rejection) -> String {
    if matches!(rejection, Rejection::App(_)) { rejection.to_string() } else { reword(&rejection.to_string()) }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::apps::command::Refusal;
    use rekindle_statemachine::command::FailureCause;
    use rekindle_statemachine::ids::SessionId;

    use super::*;
    use crate::status::RequestError;

    #[test]
    fn stored_text_is_shown_in_the_current_wording() {
        assert_eq!(reword(&FailureCause::Late.to_string()), "has an agent that did not answer in time");
        assert_eq!(reword("paused by an operator"), "paused by an operator");
        let what = "sessions that wait for a local supervisor".to_owned();
        let error = RequestError::from(Rejection::Limit { what, limit: 2 });
        assert_eq!(error.to_string(), "limit reached: sessions that wait for an agent is limited to 2");
    }

    #[test]
    fn the_text_of_users_is_not_reworded() {
        assert_eq!(reword("\u{1}the local supervisor is away"), "the local supervisor is away");
        let unknown = Refusal::UnknownSession(SessionId("local supervisor".to_owned()));
        assert_eq!(RequestError::from(Rejection::App(unknown)).to_string(), "no session `local supervisor`");
    }
}
