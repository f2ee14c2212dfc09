//! Implements `rekindle session restart`, which gives a role a new process, and `session move`, which moves roles to another agent.

use anyhow::Result;
use rekindle_console::sessions::views::status_name;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;

const WHEN: &str = "at the next position where no work is repeated";

pub(super) async fn restart(client: &Client, session: &v1::AppSession, role: &str, output: &Output) -> Result<()> {
    let request = v1::RestartRoleRequest {
        session: session.id.clone(),
        generation: session.generation,
        role: role.to_owned(),
        ..Default::default()
    };
    client.restart_role(request).await?;
    let value = json!({"session": session.id, "role": role, "restarted": true});
    output.value(&value, |_| text(session, role, "starts again", &format!("restarts {WHEN}")))
}

pub(super) async fn move_to(
    client: &Client,
    session: &v1::AppSession,
    role: &str,
    to: Option<&str>,
    output: &Output,
) -> Result<()> {
    let request = v1::MoveRoleRequest {
        session: session.id.clone(),
        generation: session.generation,
        role: role.to_owned(),
        agent: to.unwrap_or_default().to_owned(),
        ..Default::default()
    };
    client.move_role(request).await?;
    let mut value = json!({"session": session.id, "role": role, "moves": true});
    if let Some(to) = to {
        value["to"] = to.into();
    }
    let agent = |default: &str| to.map_or_else(|| default.to_owned(), |to| format!("agent {}", shown(to)));
    let running =
        format!("moves to {} {WHEN}; unless the app is spread, the other roles move with it", agent("another agent"));
    output.value(&value, |_| text(session, role, &format!("starts on {}", agent("any agent")), &running))
}

/// The confirmation message. It uses `idle` for a session that is not running on any agent, and `running` otherwise.
fn text(session: &v1::AppSession, role: &str, idle: &str, running: &str) -> String {
    let subject = format!("role {} of session {}", shown(role), shown(&session.id));
    match session.status() {
        v1::AppStatus::Running => format!("{subject} {running}"),
        status => format!("{subject} {idle} when the session continues; it is {}", status_name(status)),
    }
}
