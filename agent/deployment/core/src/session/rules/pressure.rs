//! Enforces the limits on data that is kept until the stable line advances: events, messages, steps and unreleased
//! outputs.
//!
//! A role that is blocked at such a limit cannot reach its next checkpoint, so checkpoints are requested long before. A role that
//! reaches the limit all the same reports it, and the cluster pauses the session once no other role can raise the line.

use std::num::NonZeroU64;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::table::groups;
use rekindle_statemachine::command::AgentReport;
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::spec::Strategy;
use rekindle_statemachine::waiting::{Limit, WaitReason};
use rekindle_wire::json_lines::WorkerLine;

use super::Scope;
use crate::role::load::Load;
use crate::role::{Role, Wait};
use crate::session::config::Config;
use crate::session::effects::ReplyHandling;

/// At a raised load, the requested interval is at most this fraction of the borders that it took to get there.
const INTERVAL_DIVISOR: u64 = 4;

/// Requests checkpoints of all roles if this one approaches a limit.
pub(in crate::session) fn relieve(scope: &mut Scope) {
    let (config, role) = (scope.config, &mut *scope.role);
    let can_relieve = config.level.has(Feature::LimitRelief) && can_rise(config, role);
    if !can_relieve || Mutant::NoCheckpointBeforeLimit.is_injected() {
        return;
    }
    let retained = role.kept_bytes().max(if config.durable { role.sent_bytes() } else { 0 });
    let load = Load::of(retained as u64, config.setup.limits.kept_bytes).max(role.monitor.load());
    let base = &role.monitor.history().base;
    let every = match load.max(role.outputs.load()).max(role.steps.load()) {
        Load::Low => return,
        // A power of two, because those checkpoints survive thinning.
        Load::Raised => 1 << (role.monitor.border().saturating_sub(base.border) / INTERVAL_DIVISOR).max(1).ilog2(),
        Load::High | Load::Full => 1,
    };
    if role.pressure.requested.is_some_and(|requested| requested <= every) {
        return;
    }
    role.pressure.requested = Some(every);
    let stable = base.position;
    scope.report(ReplyHandling::Never, |session, generation, role, incarnation| AgentReport::RequestCheckpoints {
        session,
        generation,
        role,
        incarnation,
        stable,
        every,
    });
}

/// Whether the role's next event waits until its urgent request has taken effect. A slow cluster must not let it use up the rest
/// of the limit, which it needs to reach the next border.
pub(super) fn awaits_relief(Scope { config, role, .. }: &Scope) -> bool {
    config.save_every != Some(NonZeroU64::MIN) && role.pressure.requested == Some(1) && !role.has_crashed()
}

/// Whether the stable line can rise for the role.
fn can_rise(config: &Config, role: &Role) -> bool {
    matches!(config.spec.strategy, Strategy::Protocol | Strategy::AllForOne) && role.mode != Mode::Restart
}

/// Whether a role has too many retained messages to accept another one from `sender`.
///
/// Unreceived messages of other peers do not count against an empty channel: the role may need this message first.
pub(in crate::session) fn retains_too_much(config: &Config, role: &Role, sender: RoleId) -> bool {
    let most = config.setup.limits.kept_bytes;
    let has_unreceived = || role.inboxes.get(&sender).is_some_and(|inbox| inbox.unreceived_bytes() > 0);
    role.kept_bytes() > most && (has_unreceived() || role.received_bytes() > most)
}

/// The limit that blocks a role, if the cluster can be told about it.
pub(super) fn limit_reached(config: &Config, role: &Role) -> Option<Limit> {
    if !role.may_act() || role.held || !config.level.has(Feature::LimitRelief) {
        return None;
    }
    match role.wait? {
        Wait::Stable => Some(Limit::History),
        Wait::StoredSession => Some(Limit::KeptBytes),
        Wait::Outside if matches!(role.lines.front(), Some((WorkerLine::Output { .. }, _))) => Some(Limit::Outputs),
        Wait::Outside => Some(Limit::Steps),
        Wait::Message | Wait::Capacity => {
            (role.pressure.refuses && role.kept_bytes() > config.setup.limits.kept_bytes).then_some(Limit::KeptBytes)
        }
        Wait::Disk | Wait::Stored | Wait::Reader | Wait::Others | Wait::Cluster | Wait::Outputs | Wait::Relief => None,
    }
}

/// The wait of a role at a limit. It depends on every role that it is connected with, or on none if its line can never rise.
pub(super) fn awaits_stable_line(config: &Config, id: RoleId, role: &Role, limit: Limit) -> WaitReason {
    let can_drain = matches!(role.wait, Some(Wait::Message | Wait::Capacity | Wait::StoredSession))
        && role.received_bytes() <= config.setup.limits.kept_bytes;
    let peers = if can_drain || can_rise(config, role) {
        let group = groups(&config.image).into_iter().find(|group| group.contains(&id.index())).unwrap_or_default();
        config.image.role_ids().filter(|peer| group.contains(&peer.index())).collect()
    } else {
        vec![id]
    };
    WaitReason::StableLine { limit, peers }
}
