//! Finds the root cause of a long wait, which only the agents can observe: the awaited peer was stopped, or does not flush its output.

use std::time::Duration;

use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;
use rekindle_rpc::Client;
use tokio::time::timeout;

/// The lookup must not delay the next event for longer than this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// For an event about a blocked role, the reason why the awaited peer is stalled, if known.
pub async fn cause(client: &Client, session: &str, event: &v1::SessionEvent) -> Option<String> {
    let Some(Kind::RoleHeld(held)) = &event.kind else { return None };
    // On an error or timeout, show the event without a cause.
    let known = timeout(REQUEST_TIMEOUT, client.get_session(session, false)).await.ok()?.ok()?;
    beside(held, &known).map(str::to_owned)
}

/// The part of the role's current status that the event does not already contain.
fn beside<'a>(held: &v1::RoleHeld, session: &'a v1::Session) -> Option<&'a str> {
    let role = session.roles.iter().find(|role| role.name == held.role)?;
    role.waiting.strip_prefix(&held.why)?.strip_prefix(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_adds_only_what_the_event_lacks() {
        let held = v1::RoleHeld { role: "A".into(), why: "waits for a message from `B`".into(), cannot_start: false };
        let told = |waiting: &str| {
            let role = v1::Role { name: "A".into(), waiting: waiting.into(), ..Default::default() };
            beside(&held, &v1::Session { roles: vec![role], ..Default::default() }).map(str::to_owned)
        };
        let muted = "the process of `B` has written nothing since it started";
        assert_eq!(told(&format!("{}: {muted}", held.why)), Some(muted.to_owned()));
        assert_eq!(told(&held.why), None);
        assert_eq!(told(""), None, "it goes on");
    }
}
