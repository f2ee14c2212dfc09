//! Borders of the protocol, where roles checkpoint together.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::Warning;
use rekindle_statemachine::features::Feature;
use rekindle_wire::json_lines::{AgentLine, WorkerLine};

use super::{Halt, Scope, checkpoints};
use crate::role::checkpoints::Checkpoint;
use crate::role::{Role, Wait};
use crate::session::config::Config;

/// A role that has waited this long at a border checkpoints there, or reports its progress. A failure then costs it nothing, and
/// the other roles need not retain earlier messages.
const IDLE_CHECKPOINT_DELAY: Duration = Duration::from_secs(1);
/// The same where other roles may wait for that.
const SHORT_IDLE_CHECKPOINT_DELAY: Duration = Duration::from_millis(50);

/// A worker asks whether to checkpoint at the border where it is, or assumes it is.
///
/// If its next event can only be a receive, the answer waits for the next message, because the sender may have passed more
/// borders. A role that checkpoints at every border, or has waited long, checkpoints meanwhile.
pub(in crate::session) fn ask(scope: &mut Scope, is_to_leave: bool) -> Result<(), Halt> {
    if !scope.reads() {
        return Err(Halt::Later(Wait::Reader, WorkerLine::Border));
    }
    let (stateless, config, role) = (scope.has_no_state(), scope.config, &mut *scope.role);
    let is_leaving = is_to_leave && role.may_start_to_leave();
    let at_all = config.spec.checkpoint_every == 1 || config.save_every == Some(NonZeroU64::MIN);
    let can_cover = config.level.has(Feature::CheckpointsCoverOutputs);
    let position = role.done();
    role.asked_at = Some(position);
    let saves = !stateless && role.mode != Mode::Restart && (can_cover || !role.outputs.come_after(position));
    let rested = role.rested;
    // A round without events leaves the position as it is, and its outputs are released only by another checkpoint.
    let saves_outputs = role.outputs.are_unsaved(position) && (at_all || can_only_receive(role));
    // The second question of a halted worker is answered only if the role stays after all.
    let halts = saves && is_leaving && role.migration.halted_at != Some(position);
    let has_news = role.monitor.position() > role.checkpoints.saved_until();
    let saves_now = saves && (halts || saves_outputs || (has_news && (rested || at_all)));
    let (mut save, mut again) = (false, false);
    if role.replay.is_none() && role.monitor.is_at_border() {
        match role.first_available(None) {
            Some((sender, _)) => {
                let border = role.inboxes.get(&sender).and_then(|inbox| inbox.head()).map(|(_, next)| next.border);
                role.monitor.catch_up(border.unwrap_or_default());
            }
            None if can_only_receive(role) && !saves_now => return Err(Halt::Later(Wait::Message, WorkerLine::Border)),
            None => {}
        }
        save = saves && (role.borders.saves_at(role.monitor.border()) || rested || saves_outputs || halts);
        again = halts;
    }
    (role.migration.halted_at, role.migration.has_saved) = (again.then_some(position), false);
    role.rested = false;
    role.outputs.mark(position);
    let number = role.monitor.border();
    scope.write(AgentLine::Border { number, save, again }.to_bytes());
    Ok(())
}

/// A role is about to do its next event; for a receive, of a message that was sent after border `sender`. At a border, a role
/// without state reports its progress from time to time.
pub(super) fn leave(scope: &mut Scope, sender: Option<u64>, now: Instant) {
    let (stateless, role) = (scope.has_no_state(), &mut *scope.role);
    role.monitor.catch_up(sender.unwrap_or_default());
    // A crashed process does not wait for other roles, so it may be far ahead here.
    let is_far = role.checkpoints.ahead() >= scope.config.most_ahead() && !role.checkpoints.unbounded;
    if is_far || !stateless || !role.monitor.is_at_border() || role.checkpoints.pending() > 0 {
        return;
    }
    let (number, position, bytes) = (role.monitor.border(), role.monitor.position(), role.kept_bytes());
    if role.borders.reports_at(number, position, bytes, now) {
        // Events are ordered, so a peer that receives the next message has received the earlier ones.
        role.save(None);
        checkpoints::store(scope);
    }
}

/// When an idle role checkpoints. A role without state reports its progress instead, so that the stable line does not wait for
/// its next event.
pub(in crate::session) fn idle_checkpoint_at(config: &Config, id: RoleId, role: &Role) -> Option<Instant> {
    // Between the borders at which all roles checkpoint, a role checkpoints only if it is really idle.
    let is_early = config.spec.max_rollback.is_some() && config.spec.checkpoint_every == 1;
    let rest = if is_early { SHORT_IDLE_CHECKPOINT_DELAY } else { IDLE_CHECKPOINT_DELAY };
    if !config.has_no_state(id) {
        return role.idle_checkpoint_at(rest, config.most_ahead());
    }
    if role.replay.is_some() || !role.may_act() || role.checkpoints.ahead() >= config.most_ahead() {
        return None;
    }
    if role.rested {
        // Receivers may have taken more of the messages that an unsent report waits for.
        return role.checkpoints.has_unsent().then(|| role.reported_at + IDLE_CHECKPOINT_DELAY);
    }
    // An external role has no work that a restart could skip, and may be silent for days.
    let rest = if config.is_external(id) { SHORT_IDLE_CHECKPOINT_DELAY } else { rest };
    let since = if role.wait.is_some() { role.waits_since } else { role.idle_since };
    let has_news = role.monitor.position() > role.checkpoints.saved_until() || role.checkpoints.has_unsent();
    has_news.then(|| since + rest)
}

/// Reports how far an idle role without state has got.
pub(in crate::session) fn report_progress(scope: &mut Scope, now: Instant) {
    let (is_external, is_bounded) = (scope.config.is_external(scope.id), scope.config.spec.max_rollback.is_some());
    let role = &mut *scope.role;
    (role.rested, role.reported_at) = (true, now);
    let has_caught_up = is_external || role.has_caught_up();
    let saves_here = has_caught_up && role.could_save();
    // Under `max_rollback` every common border is reported anyway, and an extra report would count against the bound.
    if !(is_bounded || saves_here && role.all_held()) {
        let is_held = |peer, index| role.outboxes.get(&peer).is_none_or(|outbox| outbox.acked() >= index);
        let bound = role.monitor.position().saturating_sub(u64::from(!has_caught_up));
        if let Some(Base { position, sent, border, .. }) = role.monitor.last_border(bound, is_held) {
            let outputs = role.outputs.emitted();
            let report = Checkpoint { position, sent, data: None, border, outputs, covers_outputs: false };
            role.checkpoints.insert_report(report);
        }
    }
    if saves_here && role.could_save() {
        role.save(None);
    }
    checkpoints::store(scope);
}

/// Whether a role without state has to wait at its border, as other roles wait with their checkpoints.
pub(super) fn is_far_ahead(scope: &Scope) -> bool {
    let (most, role) = (scope.config.most_ahead(), &*scope.role);
    let is_far = most < usize::MAX && scope.has_no_state() && role.could_save() && role.checkpoints.ahead() >= most;
    is_far && !role.checkpoints.unbounded && !role.has_crashed()
}

/// The role has waited too long for other roles, which may be waiting for it.
pub(in crate::session) fn go_ahead(scope: &mut Scope) {
    if scope.role.wait == Some(Wait::Stored) {
        scope.role.checkpoints.thinning = true;
    } else {
        scope.role.checkpoints.unbounded = true;
        let most = scope.config.spec.max_rollback.map_or(0, |most| most.get().into());
        scope.report_warning(Warning::FarAhead { most });
    }
}

fn can_only_receive(role: &Role) -> bool {
    let edges = role.monitor.edges(role.monitor.state());
    !edges.is_empty() && edges.iter().all(|edge| edge.action.direction == Direction::Receive)
}
