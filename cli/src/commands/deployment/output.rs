//! `rekindle session output`: prints the roles' outputs, once no failure can undo them.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use rekindle_console::outputs::{POLL_INTERVAL, Reader};
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_rpc::Client;

use crate::args::{Global, SessionOutput};
use crate::commands::{block_on, client};

pub(crate) fn output(asked: SessionOutput, global: &Global, output: &Output) -> Result<ExitCode> {
    let SessionOutput { session, role, after, follow } = asked;
    block_on(async {
        let client = client(global)?;
        let mut reader = Reader::new(&session, role.as_deref().map(|role| (role, after)));
        let mut missed = 0;
        loop {
            let more = reader.more(&client).await?;
            for given in &more {
                missed += given.missed;
                if let Some(gap) = given.gap() {
                    say(&format!("{} {gap}", output.paint_error(Tone::Change, "warning:")));
                }
                output.line(match (output.is_text(), &role) {
                    (true, Some(_)) => given.data.get().to_owned(),
                    (true, None) => format!("{}: {}", shown(&given.role), given.data),
                    (false, _) => serde_json::to_string(given)?,
                })?;
            }
            if output.is_closed() {
                return Ok(ExitCode::SUCCESS);
            }
            if more.is_empty() && (!follow || reader.over) {
                ensure!(
                    missed == 0,
                    "{missed} outputs of session {session} were deleted before they were read\n\
                     hint: follow the session from its start with --follow, or skip the deleted outputs with --role and --after"
                );
                return if follow { ended(&client, &session).await } else { Ok(ExitCode::SUCCESS) };
            }
            if more.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    })
}

/// Fails if the session did not complete, so that a follower does not mistake partial output for the whole.
async fn ended(client: &Client, session: &str) -> Result<ExitCode> {
    let summary = client.get_session(session, false).await?.summary.unwrap_or_default();
    let phase = SessionPhase::from_wire(summary.phase)?;
    ensure!(
        !matches!(phase, SessionPhase::Failed | SessionPhase::Cancelled),
        "session {session} ended without completing, and emits no more outputs\n\
         hint: `rekindle session show {session}` shows why"
    );
    Ok(ExitCode::SUCCESS)
}
