//! `rekindle session move`

use std::process::ExitCode;

use anyhow::Result;
use rekindle_client::terminal::output::Output;
use rekindle_proto::v1;
use serde::Serialize;

use super::ANY_GENERATION;
use crate::args::Global;
use crate::commands::{block_on, client};

#[derive(Serialize)]
struct Moves<'a> {
    session: &'a str,
    role: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<&'a str>,
    moves: bool,
}

pub(super) fn move_role(
    session: &str,
    role: &str,
    to: Option<&str>,
    generation: Option<u64>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    block_on(async {
        let request = v1::MoveRoleRequest {
            session: session.to_owned(),
            generation: generation.unwrap_or(ANY_GENERATION),
            role: role.to_owned(),
            agent: to.unwrap_or_default().to_owned(),
            ..Default::default()
        };
        client(global)?.move_role(request).await?;
        let where_to = to.map_or_else(|| "another agent".to_owned(), |to| format!("agent {to}"));
        output.value(&Moves { session, role, to, moves: true }, |_| {
            format!(
                "role {role} of session {session} moves to {where_to} at the next position where no work is repeated"
            )
        })?;
        Ok(ExitCode::SUCCESS)
    })
}
