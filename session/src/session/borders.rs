//! Borders of the protocol, where roles save their state together.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::features::Feature;

use super::Session;
use super::events::{Later, first_available};
use crate::role::checkpoints::Checkpoint;
use crate::role::{Role, Wait};
use crate::worker_api::{SupervisorLine, WorkerLine};

/// Whoever has waited for so long at a border saves its state there, or says how far it got. A failure then takes nothing of it, and
/// the others need not keep what came before.
const REST: Duration = Duration::from_secs(1);
/// The same where others may wait for that.
const SHORT_REST: Duration = Duration::from_millis(50);

impl Session {
    /// A worker stands at a border, or believes so, and asks whether to save its state.
    ///
    /// Where its next event can only be a receive, the answer waits for the next message: its sender may have passed more
    /// borders. Whoever saves at each of them anyway, or has waited for long, saves meanwhile.
    pub(super) fn ask_at_border(&mut self, id: RoleId) -> Result<(), Later> {
        let unread = self.setup.limits.unread_lines;
        let (stateless, is_leaving) = (self.has_no_state(id), self.may_start_to_leave(id));
        let at_all = self.spec.checkpoint_every == 1 || self.save_every == Some(NonZeroU64::MIN);
        let can_cover = self.level.has(Feature::CheckpointsCoverOutputs);
        let Some(role) = self.role(id) else { return Ok(()) };
        if role.unwritten >= unread {
            return Err(Later(Wait::Reader, WorkerLine::Border));
        }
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
            match first_available(role, None) {
                Some((sender, _)) => {
                    let border = role.inboxes.get(&sender).and_then(|inbox| inbox.head()).map(|(_, next)| next.border);
                    role.monitor.catch_up(border.unwrap_or_default());
                }
                None if can_only_receive(role) && !saves_now => return Err(Later(Wait::Message, WorkerLine::Border)),
                None => {}
            }
            save = saves && (role.borders.saves_at(role.monitor.border()) || rested || saves_outputs || halts);
            again = halts;
        }
        (role.migration.halted_at, role.migration.has_saved) = (again.then_some(position), false);
        role.rested = false;
        role.outputs.mark(position);
        let number = role.monitor.border();
        self.write(id, SupervisorLine::Border { number, save, again }.to_bytes());
        Ok(())
    }

    /// A role is about to do its next event, the receive of a message that was sent after border `sender` if it is one. At a
    /// border, a role without state says now and then how far it got.
    pub(super) fn leave_border(&mut self, id: RoleId, sender: Option<u64>, now: Instant) {
        let (stateless, most_ahead) = (self.has_no_state(id), self.most_ahead());
        let Some(role) = self.role(id) else { return };
        role.monitor.catch_up(sender.unwrap_or_default());
        // One that has crashed does not wait for others.
        let is_far = role.checkpoints.ahead() >= most_ahead && !role.checkpoints.unbounded;
        if is_far || !stateless || !role.monitor.is_at_border() || role.checkpoints.pending() > 0 {
            return;
        }
        let (number, position, bytes) = (role.monitor.border(), role.monitor.position(), role.kept_bytes());
        if role.borders.reports_at(number, position, bytes, now) {
            // In the order of events: whoever receives what comes next has received what came before.
            role.save(None);
            self.store_checkpoints(id);
        }
    }

    /// When an idle role without state reports its progress, so that the stable line does not wait for its next event.
    pub(super) fn reports_progress_at(&self, id: RoleId, role: &Role) -> Option<Instant> {
        let runs = role.replay.is_none() && role.may_act() && role.checkpoints.ahead() < self.most_ahead();
        if !runs || !self.has_no_state(id) {
            return None;
        }
        if role.rested {
            // Receivers may have taken more of the messages that an unsent report waits for.
            return role.checkpoints.has_unsent().then(|| role.reported_at + REST);
        }
        // An external role has no work that a restart could skip, and may be silent for days.
        let rest = if self.is_external(id) { SHORT_REST } else { self.rest() };
        let since = if role.wait.is_some() { role.waits_since } else { role.idle_since };
        let has_news = role.monitor.position() > role.checkpoints.saved_until() || role.checkpoints.has_unsent();
        has_news.then(|| since + rest)
    }

    /// Reports how far an idle role without state has got.
    pub(super) fn report_progress(&mut self, id: RoleId, now: Instant) {
        let (is_external, is_bounded) = (self.is_external(id), self.spec.max_rollback.is_some());
        let Some(role) = self.role(id) else { return };
        (role.rested, role.reported_at) = (true, now);
        let has_caught_up = is_external || role.has_caught_up();
        let saves_here = has_caught_up && role.could_save();
        // Under `max_rollback` every common border is reported anyway, and an extra report would count against the bound.
        if !(is_bounded || saves_here && role.all_held()) {
            let is_held = |peer, index| role.outboxes.get(&peer).is_none_or(|outbox| outbox.acked() >= index);
            let bound = role.monitor.position().saturating_sub(u64::from(!has_caught_up));
            if let Some(Base { position, sent, border, .. }) = role.monitor.last_border(bound, is_held) {
                let outputs = role.outputs.given();
                role.checkpoints.insert_report(Checkpoint {
                    position,
                    sent,
                    data: None,
                    border,
                    outputs,
                    covers_outputs: false,
                });
            }
        }
        if saves_here && role.could_save() {
            role.save(None);
        }
        self.store_checkpoints(id);
    }

    /// How long a role waits at a border for its next message before it is to save its state meanwhile.
    ///
    /// Between the borders at which all save, its state is one that the others have not saved: it saves there only if it really rests.
    pub(super) fn rest(&self) -> Duration {
        let is_early = self.spec.max_rollback.is_some() && self.spec.checkpoint_every == 1;
        if is_early { SHORT_REST } else { REST }
    }

    /// Whether a role can go on from a border without anything that it knew.
    pub(super) fn has_no_state(&self, id: RoleId) -> bool {
        self.spec.roles.get(id.index()).is_some_and(|spec| match spec.mode {
            Mode::Stateless => true,
            Mode::Checkpoint | Mode::Replay => spec.fresh_at_borders,
            Mode::Restart => false,
        })
    }
}

fn can_only_receive(role: &Role) -> bool {
    let edges = role.monitor.edges(role.monitor.state());
    !edges.is_empty() && edges.iter().all(|edge| edge.action.direction == Direction::Receive)
}
