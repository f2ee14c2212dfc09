//! Roles that a person or an external system plays, through the worker `rekindle outside`.

pub mod worker;

use anyhow::{Context, Result};
use rekindle_protocol::image::{Image, Machine, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::spec::{EXTERNAL_COMMAND, RoleSpec};
use serde::{Deserialize, Serialize};

/// The role's state machine and the role names, as passed to its worker.
#[derive(Serialize, Deserialize)]
pub struct RoleProgram {
    pub roles: Vec<String>,
    pub machine: Machine,
}

/// How an external role recovers. Replay works because it repeats the same answers to the same messages, and at a
/// border its only state is its send count.
pub const POLICY: (Mode, bool) = (Mode::Replay, true);

/// Whether a command in a deployment file denotes an external role.
pub(crate) fn is_external(command: &[String]) -> bool {
    command == EXTERNAL_COMMAND || command == ["rekindle", "external"]
}

/// If a role's command is `rekindle outside`, passes it its machine and sets its recovery policy.
pub fn prepare(image: &Image, id: RoleId, role: &mut RoleSpec) -> Result<()> {
    if !is_external(&role.command) {
        return Ok(());
    }
    let machine = image.machine(id).context("the role has no machine")?.clone();
    let program = RoleProgram { roles: image.roles.clone(), machine };
    // Agents and stored sessions know only this spelling.
    role.command = EXTERNAL_COMMAND.map(str::to_owned).into();
    role.command.push(serde_json::to_string(&program)?);
    (role.mode, role.fresh_at_borders) = POLICY;
    Ok(())
}
