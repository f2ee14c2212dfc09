//! Limits that only a rise of the stable line relieves: events, retained messages, steps and unreleased outputs.
//!
//! A role that is blocked at such a limit cannot reach its next checkpoint, so checkpoints are requested long before. A role that
//! reaches the limit all the same reports it, and the cluster pauses the session once no other role can raise the line.

use std::num::NonZeroU64;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::table::groups;
use rekindle_statemachine::command::{Command, Hold};
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::spec::Strategy;
use rekindle_statemachine::waiting::{Awaits, Limit};

use super::{Session, Wanted};
use crate::role::load::Load;
use crate::role::{Role, Wait};
use crate::worker_api::WorkerLine;

/// At a raised load, the requested interval is at most this fraction of the borders that it took to get there.
const INTERVALS: u64 = 4;

impl Session {
    /// Requests checkpoints of all roles if this one approaches a limit.
    pub(super) fn relieve_pressure(&mut self, id: RoleId) {
        if !self.level.has(Feature::LimitRelief) || !self.has_stable_line() || Mutant::NoCheckpointBeforeLimit.is_in() {
            return;
        }
        let (kept_bytes, durable) = (self.setup.limits.kept_bytes, self.is_durable());
        let Some(role) = self.role(id).filter(|role| role.mode != Mode::Restart) else { return };
        let retained = role.kept_bytes().max(if durable { role.sent_bytes() } else { 0 });
        let load = Load::of(retained as u64, kept_bytes).max(role.monitor.load());
        let base = &role.monitor.history().base;
        let every = match load.max(role.outputs.load()).max(role.steps.load()) {
            Load::Low => return,
            // A power of two, because those checkpoints survive thinning.
            Load::Raised => 1 << (role.monitor.border().saturating_sub(base.border) / INTERVALS).max(1).ilog2(),
            Load::High | Load::Full => 1,
        };
        if role.pressure.requested.is_some_and(|requested| requested <= every) {
            return;
        }
        role.pressure.requested = Some(every);
        let (incarnation, stable) = (role.incarnation, base.position);
        let (session, generation) = self.name();
        let command = Command::RequestCheckpoints { session, generation, role: id, incarnation, stable, every };
        self.report(id, incarnation, command, Wanted::Never);
    }

    /// Whether the role's next event waits until its urgent request has taken effect. A slow cluster must not let it use up the rest
    /// of the limit, which it needs to reach the next border.
    pub(super) fn awaits_relief(&self, id: RoleId) -> bool {
        self.save_every != Some(NonZeroU64::MIN)
            && self.roles.get(&id).is_some_and(|role| role.pressure.requested == Some(1) && !role.has_crashed())
    }

    fn has_stable_line(&self) -> bool {
        matches!(self.spec.strategy, Strategy::Protocol | Strategy::AllForOne)
    }

    /// Reports that a role waits at a limit, unless the cluster knows that in more detail.
    pub(super) fn hold_at_limit(&mut self, id: RoleId, hold: Hold) {
        if self.role(id).is_some_and(|role| !role.hold.as_ref().is_some_and(Hold::is_at_limit)) {
            self.hold(id, hold);
        }
    }

    /// Whether a role has too many retained messages to accept another one from `sender`.
    ///
    /// Unreceived messages of other peers do not count against an empty channel: the role may need this message first.
    pub(super) fn retains_too_much(&self, role: &Role, sender: RoleId) -> bool {
        let most = self.setup.limits.kept_bytes;
        let has_unreceived = || role.inboxes.get(&sender).is_some_and(|inbox| inbox.unreceived_bytes() > 0);
        role.kept_bytes() > most && (has_unreceived() || role.received_bytes() > most)
    }

    /// The role has received a message. Under `volatile` that frees it, which may end the refusals.
    pub(super) fn resume_accepting(&mut self, id: RoleId) {
        let most = self.setup.limits.kept_bytes;
        let Some(role) = self.role(id).filter(|role| role.pressure.refuses && role.kept_bytes() <= most) else {
            return;
        };
        role.pressure.refuses = false;
        let senders: Vec<RoleId> = role.inboxes.keys().copied().collect();
        self.release(id, Hold::is_at_limit);
        for sender in senders {
            self.made_room(sender, id);
        }
    }

    /// The limit that blocks a role, if the cluster can be told about it.
    pub(super) fn limit_reached(&self, role: &Role) -> Option<Limit> {
        if !role.may_act() || role.held || !self.level.has(Feature::LimitRelief) {
            return None;
        }
        match role.wait? {
            Wait::Stable => Some(Limit::History),
            Wait::Kept => Some(Limit::KeptBytes),
            Wait::Outside if matches!(role.lines.front(), Some((WorkerLine::Output { .. }, _))) => Some(Limit::Outputs),
            Wait::Outside => Some(Limit::Steps),
            Wait::Message | Wait::Room => {
                (role.pressure.refuses && role.kept_bytes() > self.setup.limits.kept_bytes).then_some(Limit::KeptBytes)
            }
            Wait::Disk | Wait::Stored | Wait::Reader | Wait::Others | Wait::Cluster | Wait::Outputs | Wait::Relief => {
                None
            }
        }
    }

    /// The wait of a role at a limit. It depends on every role that it is connected with, or on none if its line can never rise.
    pub(super) fn awaits_stable_line(&self, id: RoleId, role: &Role, limit: Limit) -> Awaits {
        let can_drain = matches!(role.wait, Some(Wait::Message | Wait::Room | Wait::Kept))
            && role.received_bytes() <= self.setup.limits.kept_bytes;
        let peers = if can_drain || (self.has_stable_line() && role.mode != Mode::Restart) {
            let group = groups(&self.image).into_iter().find(|group| group.contains(&id.index())).unwrap_or_default();
            self.image.role_ids().filter(|peer| group.contains(&peer.index())).collect()
        } else {
            vec![id]
        };
        Awaits::StableLine { limit, peers }
    }
}
