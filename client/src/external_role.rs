//! Roles that a person or an external system plays, through the worker `rekindle outside`.

pub mod worker;

use anyhow::{Context, Result};
use rekindle_protocol::image::{Image, Machine, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::spec::{OUTSIDE, RoleSpec};
use serde::{Deserialize, Serialize};

/// What a role does, as it is handed to its worker.
#[derive(Serialize, Deserialize)]
pub struct Part {
    pub roles: Vec<String>,
    pub machine: Machine,
}

/// How such a role recovers: fed with the same messages it says the same, and at a border it knows nothing but how much it has said.
pub const POLICY: (Mode, bool) = (Mode::Replay, true);

/// Whether a command of a deployment file is for somebody outside.
pub(crate) fn is_meant(command: &[String]) -> bool {
    command == OUTSIDE || command == ["rekindle", "external"]
}

/// Gives a role whose command is `rekindle outside` what it needs to know, and the only way in which it can recover.
pub fn prepare(image: &Image, id: RoleId, role: &mut RoleSpec) -> Result<()> {
    if !is_meant(&role.command) {
        return Ok(());
    }
    let machine = image.machine(id).context("the role has no machine")?.clone();
    let part = Part { roles: image.roles.clone(), machine };
    // Agents and stored sessions know only this spelling.
    role.command = OUTSIDE.map(str::to_owned).into();
    role.command.push(serde_json::to_string(&part)?);
    (role.mode, role.fresh_at_borders) = POLICY;
    Ok(())
}
