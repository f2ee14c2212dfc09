//! Roles that wait for other roles. Long waits are reported, so that operators see them and the cluster can detect a deadlock.
//!
//! A role whose waits are often long reports only a wait that is longer than usual.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{AgentReport, Hold};
use rekindle_statemachine::waiting::{Blocked, WaitReason};
use rekindle_wire::json_lines::WorkerLine;

use super::{Scope, pressure};
use crate::channel::inbox::Inbox;
use crate::role::{Role, Wait};
use crate::session::config::Config;
use crate::session::effects::ReplyHandling;

/// How long a role waits before that is reported.
pub(in crate::session) const REPORT_DELAY: Duration = Duration::from_secs(5);
/// The delay grows to twice the role's longest wait, up to this.
const MAX_REPORT_DELAY: Duration = Duration::from_secs(30);

/// What other roles have to do before the role can continue, if it waits for that.
pub(in crate::session) fn awaits(config: &Config, id: RoleId, role: &Role) -> Option<WaitReason> {
    if let Some(limit) = pressure::limit_reached(config, role) {
        return Some(pressure::awaits_stable_line(config, id, role, limit));
    }
    if !role.waits_for_others() {
        return None;
    }
    match (role.wait?, role.lines.front().map(|(line, _)| line)) {
        (Wait::Capacity, Some(WorkerLine::Send { to, .. })) => {
            Some(WaitReason::Capacity { to: config.image.role(to)? })
        }
        // It has done its last event, and finishes when all its messages are held.
        (Wait::Capacity, None) => {
            let open = role.outboxes.iter().find(|(_, outbox)| outbox.acked() < outbox.sent());
            open.map(|(to, _)| WaitReason::Capacity { to: *to })
        }
        (Wait::Message, Some(line)) => {
            let only = match line {
                WorkerLine::Receive { from: Some(from) } => config.image.role(from),
                _ => None,
            };
            let from: BTreeSet<RoleId> = role.senders(only);
            Some(WaitReason::Message { from: from.into_iter().collect() })
        }
        _ => None,
    }
}

/// When the role's wait is reported. Not while one of its checkpoints is being stored: that may raise the stable line.
pub(in crate::session) fn reported_at(config: &Config, role: &Role) -> Option<Instant> {
    let is_at_limit = || pressure::limit_reached(config, role).is_some();
    let is_unreported = match &role.hold {
        None => role.waits_for_others() || is_at_limit(),
        Some(Hold::Events | Hold::Messages | Hold::Outside) => is_at_limit(),
        Some(_) => false,
    };
    (is_unreported && !role.checkpoints.are_being_stored()).then(|| role.waits_since + role.report_delay)
}

pub(in crate::session) fn is_reported(role: &Role) -> bool {
    matches!(role.hold, Some(Hold::Others(_)))
}

pub(in crate::session) fn report(scope: &mut Scope) {
    let (config, role) = (scope.config, &mut *scope.role);
    let Some(on) = awaits(config, scope.id, role) else { return };
    let is_full = |peer: RoleId, inbox: &Inbox| {
        inbox.is_full(config.setup.limits.channel_bytes)
            || (on.limit().is_some() && pressure::retains_too_much(config, role, peer))
    };
    let full: Vec<_> =
        role.inboxes.iter().filter(|(peer, inbox)| is_full(**peer, inbox)).map(|(peer, _)| *peer).collect();
    role.hold = Some(Hold::Others(on.clone()));
    role.reported_full.clone_from(&full);
    // A message that has arrived and does not end the wait never will.
    let received = role.inboxes.iter().map(|(peer, inbox)| (*peer, inbox.held().max(inbox.received()))).collect();
    let (blocked, revision) = (Blocked { on, sent: role.sent(), received, full }, config.revision);
    scope.report(ReplyHandling::Never, |session, generation, role, incarnation| AgentReport::ReportBlocked {
        session,
        generation,
        role,
        incarnation,
        blocked,
        revision,
    });
}

/// A line that had to wait has been processed.
pub(super) fn end(scope: &mut Scope, now: Instant) {
    // A checkpoint at the stable line releases outputs without raising the line.
    scope.release(|hold| *hold == Hold::Outside);
    let role = &mut *scope.role;
    role.idle_since = now;
    if is_reported(role) && role.may_act() {
        let waited = now.saturating_duration_since(role.waits_since);
        role.report_delay = (waited * 2).clamp(role.report_delay, MAX_REPORT_DELAY);
        scope.set_hold(None);
    }
}
