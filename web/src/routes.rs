//! What the page asks for. Answers are what commands print with `-o json`.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use rekindle_client::logs::{Reader, Wanted};
use rekindle_client::views::cluster::Status;
use rekindle_client::views::log::LogRow;
use rekindle_client::views::session::Shown;
use rekindle_proto::client::Client;
use rekindle_proto::convert::closed::Closed;
use rekindle_proto::v1;
use rekindle_statemachine::command::Duty;
use serde::{Deserialize, Serialize};

use crate::responses::{Answer, Problem, json, text};
use crate::{Site, Visitor, app_session, search};

/// Of each role, the newest events that are told.
pub(super) const EVENTS: u32 = 200;
/// Of each process, the newest lines that are told.
const LINES: u64 = 200;

pub(super) fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route("/cluster", get(cluster))
        .route("/agents/{agent}/{duty}", post(assign))
        .route("/app-session", get(app_session::show))
        .route("/find", get(search::find))
        .route("/sessions", get(search::deployments))
        .route("/sessions/{session}", get(session))
        .route("/sessions/{session}/past", get(past))
        .route("/sessions/{session}/logs", get(logs))
        .route("/sessions/{session}/{act}", post(command))
}

async fn cluster(Visitor(client): Visitor) -> Answer {
    json(&Status::look(&client, false).await?)
}

async fn session(Visitor(client): Visitor, Path(session): Path<String>) -> Answer {
    json(&look(&client, session).await?)
}

/// A session with the newest events of its roles.
pub(super) async fn look(client: &Client, session: String) -> Result<Shown, Problem> {
    let request = v1::GetSessionRequest { session, stale: false, events: EVENTS };
    Ok(client.look_at_session(request).await?.try_into()?)
}

/// What was seen of the session before anybody looked, from the first look on: the same as for `session`.
async fn past(_: Visitor, State(site): State<Arc<Site>>, Path(session): Path<String>) -> Answer {
    Ok(text(site.recorder.as_ref().map_or_else(|| "[]".to_owned(), |recorder| recorder.looks(&session))))
}

async fn logs(Visitor(client): Visitor, Path(session): Path<String>) -> Answer {
    #[derive(Serialize)]
    struct Logs<'a> {
        lines: Vec<LogRow<'a>>,
        /// Whose words are missing, as sentences.
        missing: Vec<String>,
    }
    let mut reader = Reader::open(client, &session, Wanted { tail: Some(LINES), ..Wanted::default() }).await?;
    let mut heard = Vec::new();
    while let Some(said) = reader.next().await? {
        heard.push(said);
    }
    let lines = heard.iter().map(|said| LogRow::new(&session, reader.generation(), said)).collect();
    json(&Logs { lines, missing: reader.unheard().collect() })
}

/// What can be done with a session.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Act {
    Cancel,
    Delete,
    Restart,
    Resume,
    ResumeFromStable,
}

/// What it is done to.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Object {
    /// Of the session that was shown: another one of the name is left alone.
    generation: u64,
    /// Which one is restarted.
    #[serde(default)]
    role: String,
}

async fn command(
    Visitor(client): Visitor,
    Path((session, act)): Path<(String, Act)>,
    body: Bytes,
) -> Result<StatusCode, Problem> {
    let Object { generation, role } = serde_json::from_slice(&body).map_err(anyhow::Error::from)?;
    let request_id = Vec::new();
    match act {
        Act::Cancel => client.cancel_session(v1::CancelSessionRequest { request_id, session, generation }).await?,
        Act::Delete => client.delete_session(v1::DeleteSessionRequest { request_id, session, generation }).await?,
        Act::Restart => client.restart_role(v1::RestartRoleRequest { request_id, session, generation, role }).await?,
        Act::Resume | Act::ResumeFromStable => {
            let from_stable = matches!(act, Act::ResumeFromStable);
            let request =
                v1::ResumeSessionRequest { request_id, session, generation, from_stable, role: String::new() };
            client.resume_session(request).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// What an agent is to do.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Assignment {
    Cordon,
    Uncordon,
    Drain,
}

async fn assign(
    Visitor(client): Visitor,
    Path((agent, assignment)): Path<(String, Assignment)>,
) -> Result<StatusCode, Problem> {
    let duty = match assignment {
        Assignment::Cordon => Duty::Cordoned,
        Assignment::Uncordon => Duty::Open,
        Assignment::Drain => Duty::Draining,
    };
    client.cordon_agent(v1::CordonAgentRequest { agent, duty: duty.to_wire(), ..Default::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}
