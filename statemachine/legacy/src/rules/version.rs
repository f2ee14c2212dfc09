//! Handles a change of a role's code during a session.
//!
//! A worker in mode `replay` recovers by repeating its events. Different code could behave differently, and contradict
//! the messages that its peers have received. New code therefore starts where nothing has to be replayed: at a
//! checkpoint, or where the worker has no state. If that rolls the role back, the recovery line is computed as for the
//! mode `checkpoint`.

use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Mode;

use crate::command::{FailureCause, Version};
use crate::recovery::{FailedRole, Opening};
use crate::rules::context::{Process, RuleContext, require_current};
use crate::session::Session;

/// Handles [`AgentReport::ReportVersion`](crate::command::AgentReport::ReportVersion).
pub(crate) fn report(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    version: Version,
) -> Result<EntryReply, Rejection> {
    require_current(ctx, session, process)?;
    let role = &mut session.roles[process.role.index()];
    if role.versions.running.is_none_or(|known| known.digest != version.digest) {
        role.versions.running = Some(version);
    }
    Ok(EntryReply::Done)
}

/// Whether a role failed because its code changed.
pub(super) fn has_changed(failed: &FailedRole) -> bool {
    matches!(failed.cause, FailureCause::CodeChanged { .. })
}

/// The recovery mode that applies to a role in this recovery.
pub(super) fn mode(opening: &Opening, role: RoleId, mode: Mode) -> Mode {
    let changed = opening.failed.iter().any(|failed| failed.role == role && has_changed(failed));
    if mode == Mode::Replay && changed { Mode::Checkpoint } else { mode }
}
