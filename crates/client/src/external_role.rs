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

/// How such a role recovers: fed with the same messages it says the same, and at a border it knows nothing but how much it has said.
pub const POLICY: (Mode, bool) = (Mode::Replay, true);

/// Whether a command in a deployment file denotes an external role.
pub(crate) fn is_external(command: &[String]) -> bool {
    command == EXTERNAL_COMMAND || command == ["rekindle", "external"]
}

/// Gives a role whose command is `rekindle outside` what it needs to know, and the only way in which it can recover.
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
