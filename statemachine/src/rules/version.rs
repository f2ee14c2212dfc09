//! Code that changed during a session.
//!
//! A worker of mode `replay` gets back to where it was by doing the same again. Other code would do something else, and whoever
//! took the messages of the old one would contradict it. So the new code begins where nothing has to be repeated: where the worker
//! saved its state, or has none that matters. To whom that is a step back, for those the recovery line is what it is under the mode
//! `checkpoint`.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Mode;

use crate::command::{FailureCause, Rejection, Reply, Version};
use crate::recovery::{FailedRole, Opening};
use crate::rules::context::{Process, RuleContext, require_current};
use crate::session::Session;

/// Handles [`AgentReport::ReportVersion`](crate::command::AgentReport::ReportVersion).
pub(crate) fn report(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    version: Version,
) -> Result<Reply, Rejection> {
    require_current(ctx, session, process)?;
    let role = &mut session.roles[process.role.index()];
    if role.versions.running.is_none_or(|known| known.digest != version.digest) {
        role.versions.running = Some(version);
    }
    Ok(Reply::Done)
}

/// Whether a role failed because of it.
pub(super) fn has_changed(failed: &FailedRole) -> bool {
    matches!(failed.cause, FailureCause::CodeChanged { .. })
}

/// Where a role of this mode may resume in a recovery.
pub(super) fn mode(opening: &Opening, role: RoleId, mode: Mode) -> Mode {
    let changed = opening.failed.iter().any(|failed| failed.role == role && has_changed(failed));
    if mode == Mode::Replay && changed { Mode::Checkpoint } else { mode }
}
