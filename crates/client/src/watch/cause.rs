//! Why a role waits for so long, where only agents know it: whoever it waits for was stopped, or does not flush what it
//! writes.

use std::time::Duration;

use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;
use rekindle_rpc::Client;
use tokio::time::timeout;

/// The next event is not to wait longer for that.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// What keeps whoever the role waits for that this event is about, if that is known.
pub async fn cause(client: &Client, session: &str, event: &v1::SessionEvent) -> Option<String> {
    let Some(Kind::RoleHeld(held)) = &event.kind else { return None };
    // Who does not answer now has nothing to add.
    let known = timeout(REQUEST_TIMEOUT, client.get_session(session, false)).await.ok()?.ok()?;
    beside(held, &known).map(str::to_owned)
}

/// What is said of the role now beside what the event says.
fn beside<'a>(held: &v1::RoleHeld, session: &'a v1::Session) -> Option<&'a str> {
    let role = session.roles.iter().find(|role| role.name == held.role)?;
    role.waiting.strip_prefix(&held.why)?.strip_prefix(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_event_does_not_say_is_said_beside_it() {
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
