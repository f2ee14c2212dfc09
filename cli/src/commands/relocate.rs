//! `rekindle session restart` and `move`, for both kinds of session.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use rekindle_console::apps::views::status_name;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_net::backoff::Backoff;
use rekindle_proto::status::RECOVERING;
use rekindle_proto::v1;
use rekindle_rpc::ClientError;
use serde::Serialize;
use tokio::time::sleep;

use super::ANY_GENERATION;
use crate::args::Global;
use crate::commands::lookup::FoundApp;
use crate::commands::{block_on, client};

/// Delay before retrying a request to a recovering session; it grows to ten times this.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const WHEN: &str = "at the next position where no work is repeated";

pub(crate) struct Target {
    pub(crate) session: String,
    pub(crate) role: String,
    pub(crate) generation: Option<u64>,
    pub(crate) app: Option<FoundApp>,
}

impl Target {
    pub(crate) fn restart(&self, global: &Global, output: &Output) -> Result<ExitCode> {
        #[derive(Serialize)]
        struct Restarted<'a> {
            session: &'a str,
            role: &'a str,
            restarted: bool,
        }
        let (session, role, generation) = self.names();
        let request = v1::RestartRoleRequest { session, generation, role, ..Default::default() };
        block_on(async {
            let client = client(global)?;
            Ok(once_it_runs(global.timeout, || client.restart_role(request.clone())).await?)
        })?;
        output.value(&Restarted { session: &self.session, role: &self.role, restarted: true }, |_| {
            let force = if self.app.is_some() { "" } else { "; repeat the command to restart it now" };
            self.text("starts again", &format!("restarts {WHEN}{force}"))
        })?;
        Ok(ExitCode::SUCCESS)
    }

    pub(crate) fn move_to(&self, to: Option<&str>, global: &Global, output: &Output) -> Result<ExitCode> {
        #[derive(Serialize)]
        struct Moves<'a> {
            session: &'a str,
            role: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            to: Option<&'a str>,
            moves: bool,
        }
        let ((session, role, generation), agent) = (self.names(), to.unwrap_or_default().to_owned());
        let request = v1::MoveRoleRequest { session, generation, role, agent, ..Default::default() };
        block_on(async { Ok(client(global)?.move_role(request).await?) })?;
        output.value(&Moves { session: &self.session, role: &self.role, to, moves: true }, |_| {
            let agent = |default: &str| to.map_or_else(|| default.to_owned(), |to| format!("agent {}", shown(to)));
            let others =
                if self.app.is_some() { "; unless the app is spread, the other roles move with it" } else { "" };
            let running = format!("moves to {} {WHEN}{others}", agent("another agent"));
            self.text(&format!("starts on {}", agent("any agent")), &running)
        })?;
        Ok(ExitCode::SUCCESS)
    }

    /// The session, the role and the generation for a request.
    fn names(&self) -> (String, String, u64) {
        (self.session.clone(), self.role.clone(), self.generation.unwrap_or(ANY_GENERATION))
    }

    /// The confirmation message. It uses `idle` for an app session that is not running on any agent, and `running` otherwise.
    fn text(&self, idle: &str, running: &str) -> String {
        let subject = format!("role {} of session {}", shown(&self.role), shown(&self.session));
        match self.app.as_ref().map(|app| app.summary.status()).filter(|it| *it != v1::AppStatus::Running) {
            Some(status) => format!("{subject} {idle} when the session continues; it is {}", status_name(status)),
            None => format!("{subject} {running}"),
        }
    }
}

/// Retries for up to `limit` while the session is recovering, which an earlier command of the same script may have
/// caused.
async fn once_it_runs<T, F: Future<Output = Result<T, ClientError>>>(
    limit: Duration,
    ask: impl Fn() -> F,
) -> Result<T, ClientError> {
    let end = Instant::now() + limit;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, 10 * INITIAL_BACKOFF);
    loop {
        match ask().await {
            Err(ClientError::Refused { reason, .. }) if reason == RECOVERING && Instant::now() < end => {
                sleep(backoff.next_wait()).await;
            }
            answer => return answer,
        }
    }
}
