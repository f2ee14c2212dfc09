//! Chooses an agent for each role that has none.

use std::collections::BTreeMap;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, Incarnation};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};

use crate::directive::DirectiveChange;
use crate::index::{AgentGroup, AgentSelector, Index};
use crate::limits;
use crate::rules::context::RuleContext;
use crate::rules::directives;
use crate::session::{Home, Role, Session};
use crate::spec::{Rules, SessionSpec};

/// Called when an agent becomes available: places the session's waiting roles, and notifies all its agents.
pub(crate) fn place_waiting(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    if session.has_placeable_role() && place(ctx, &session.spec, &mut session.roles) {
        directives::order_everyone(session, effects);
    }
}

/// Whether a session with these roles would have to wait for an agent.
pub(crate) fn would_wait(index: &Index, namespace: Option<&str>, spec: &SessionSpec) -> bool {
    !(0..)
        .map(RoleId)
        .zip(&spec.roles)
        .all(|(id, role)| index.can_satisfy(&AgentSelector::of(namespace, spec, id, role)))
}

/// Whether a role can move to another agent that is not known to be unsuitable for it.
pub(super) fn can_go_elsewhere(ctx: &RuleContext<'_>, spec: &SessionSpec, roles: &[Role], id: RoleId) -> bool {
    can_go_elsewhere_than(ctx, spec, roles, id, &[])
}

/// The same, without the `avoided` agents.
pub(super) fn can_go_elsewhere_than(
    ctx: &RuleContext<'_>,
    spec: &SessionSpec,
    roles: &[Role],
    id: RoleId,
    avoided: &[AgentId],
) -> bool {
    let (Some(role), Some(role_spec)) = (roles.get(id.index()), spec.roles.get(id.index())) else { return false };
    let here = |agent: &AgentId| roles.iter().filter(|role| role.agent.as_ref() == Some(agent)).count() as u64;
    let other = |agent: &&AgentId| {
        role.agent.as_ref() != Some(*agent) && !role.restarts.avoids(agent, ctx.meta.time) && !avoided.contains(agent)
    };
    let has_capacity = |agent: &AgentId| ctx.index.has_capacity(agent, if ctx.counted { 0 } else { here(agent) });
    // A role that moves to reach a preferred agent accepts no other.
    let better = spec
        .placement
        .preferred(id)
        .filter(|_| role.placement.moving.as_ref().is_some_and(|it| it.only_better))
        .cloned();
    let AgentSelector { agent, group } = AgentSelector::of(ctx.namespace, spec, id, role_spec);
    let group = AgentGroup { label: better.or(group.label), ..group };
    agent.is_none() && ctx.index.least_loaded(&group).filter(other).any(has_capacity)
}

/// Whether the roles of a session must stay with the disks that have their messages.
pub(super) fn is_tied_to_disk(ctx: &RuleContext<'_>, spec: &SessionSpec) -> bool {
    let can_transfer = ctx.meta.has_feature(Feature::DurableMoves) && spec.rules == Rules::Current;
    spec.retention == Retention::Durable && !can_transfer
}

/// Whether an operator may send a role to this agent, even if that is full.
pub(super) fn may_go_to(ctx: &RuleContext<'_>, spec: &SessionSpec, id: RoleId, agent: &AgentId) -> bool {
    let selector = spec.roles.get(id.index()).map(|role| AgentSelector::of(ctx.namespace, spec, id, role));
    selector.is_some_and(|selector| {
        selector.agent.is_none_or(|only| only == *agent)
            && !is_tied_to_disk(ctx, spec)
            && ctx.index.is_one_of(&selector.group, agent)
    })
}

/// Assigns an agent to every role that has none. Returns whether any role was placed.
///
/// Among the eligible agents, it picks the one with the fewest roles of this session, then the fewest roles overall,
/// then the first by name. An agent that the role has left, or that recently failed to run it, comes last. A cordoned
/// agent gets back a role that has just left it if no other can take it. A role whose messages are on a disk goes to
/// that disk, unless it is in a transfer.
pub(super) fn place(ctx: &RuleContext<'_>, spec: &SessionSpec, roles: &mut [Role]) -> bool {
    let mut here: BTreeMap<AgentId, u64> = BTreeMap::new();
    for agent in roles.iter().filter_map(|role| role.agent.clone()) {
        *here.entry(agent).or_default() += 1;
    }
    let (mut placed, disk) = (false, spec.retention == Retention::Durable);
    for ((id, role), role_spec) in (0..).map(RoleId).zip(roles.iter_mut()).zip(&spec.roles) {
        if !role.can_be_placed() {
            continue;
        }
        let selector = AgentSelector::of(ctx.namespace, spec, id, role_spec);
        let to = role.placement.moving.take().and_then(|moving| moving.to);
        let to = to.filter(|to| may_go_to(ctx, spec, id, to));
        let agent = match (role.placement.home.as_ref().filter(|_| !role.placement.is_in_transfer()), &selector.agent) {
            (Some(home), _) => is_there(ctx, home).then(|| home.agent.clone()),
            _ if to.is_some() => to,
            (None, Some(agent)) => ctx.index.can_satisfy(&selector).then(|| agent.clone()),
            (None, None) => {
                let fits = |agent: &AgentId| {
                    role.placement.former.as_ref() != Some(agent) && !role.restarts.avoids(agent, ctx.meta.time)
                };
                let choice = AgentPicker { ctx, here: &here, spread: spec.placement.spread.as_deref() };
                let better =
                    spec.placement.preferred(id).cloned().map(|label| AgentGroup::of(ctx.namespace, spec, Some(label)));
                better
                    .and_then(|group| choice.among(&group, fits))
                    .or_else(|| choice.among(&selector.group, fits))
                    .or_else(|| choice.among(&selector.group, |_| true))
                    .or_else(|| former_agent_fallback(ctx, spec.rules, role))
            }
        };
        // A transfer without another destination ends where it began.
        let stays_home = role.placement.is_in_transfer() && (agent.is_none() || agent == role.placement.former);
        let agent = if stays_home { role.placement.former.take() } else { agent };
        if let Some(agent) = agent {
            *here.entry(agent.clone()).or_default() += 1;
            let stays = role.placement.home.is_some() && ctx.meta.has_feature(Feature::StaysAtHome);
            role.placement.arrival_position =
                if stays { role.placement.arrival_position.min(role.progress.known()) } else { role.progress.known() };
            let known = ctx.agents.get(&agent);
            if let Some(known) = known.filter(|_| disk && !role.placement.is_in_transfer()) {
                role.placement.home = Some(Home { agent: agent.clone(), store: known.store });
            }
            role.placement.misplaced = known.is_some_and(|known| is_misplaced(spec, id, role, known));
            role.placement.arrival_incarnation =
                if role.placement.former.is_some() { role.incarnation } else { Incarnation(0) };
            role.agent = Some(agent);
            placed = true;
        }
    }
    placed
}

/// Whether a role prefers another agent, can move without repeating work, and has not failed to run on any agent.
fn is_misplaced(spec: &SessionSpec, id: RoleId, role: &Role, agent: &Agent) -> bool {
    let can_leave = spec.retention != Retention::Durable
        && spec.roles.get(id.index()).is_some_and(|spec| spec.mode != Mode::Restart && spec.agent.is_none());
    let better = spec.placement.preferred(id).is_some_and(|label| !agent.traits.labels.contains(label));
    better && can_leave && role.restarts.unsuitable.is_empty()
}

/// The agent that a role left because it was drained, for when no other agent accepts the role any more.
fn former_agent_fallback(ctx: &RuleContext<'_>, rules: Rules, role: &Role) -> Option<AgentId> {
    let former = role.placement.former.as_ref().filter(|former| !role.restarts.avoids(former, ctx.meta.time))?;
    let lives = ctx.agents.get(former).is_some_and(|agent| agent.holds_lease() && agent.traits.serves(ctx.namespace));
    (lives && rules == Rules::Current).then(|| former.clone())
}

/// Records that an agent which no longer runs a role may still have a process of it, if it holds a lease. `revision` is
/// that of the last order.
pub(super) fn await_release(ctx: &RuleContext<'_>, spec: &SessionSpec, role: &mut Role, agent: AgentId, revision: u64) {
    let lives = ctx.agents.get(&agent).is_some_and(Agent::holds_lease);
    // Agents of earlier releases cannot confirm a release.
    if lives && spec.rules == Rules::Current {
        role.placement.pending_releases.insert(agent, revision);
    }
}

/// The agent that a disk belongs to, if it holds a lease, even if it now has a different disk.
pub(super) fn owner<'a>(ctx: &RuleContext<'a>, home: &Home) -> Option<&'a Agent> {
    ctx.agents.get(&home.agent).filter(|agent| agent.holds_lease())
}

/// Whether an agent with this disk holds a lease.
pub(super) fn is_there(ctx: &RuleContext<'_>, home: &Home) -> bool {
    owner(ctx, home).is_some_and(|agent| agent.store == home.store)
}

/// Chooses an agent for a role, given the roles that are already placed.
struct AgentPicker<'a> {
    ctx: &'a RuleContext<'a>,
    /// How many roles of the session each agent runs.
    here: &'a BTreeMap<AgentId, u64>,
    /// The label over whose values the roles are spread.
    spread: Option<&'a str>,
}

impl AgentPicker<'_> {
    fn among(&self, group: &AgentGroup, fits: impl Fn(&AgentId) -> bool) -> Option<AgentId> {
        let spread = self.spread.and_then(|name| self.spread_over(name, group, &fits));
        spread.or_else(|| self.least_loaded(group, fits))
    }

    fn here(&self, agent: &AgentId) -> u64 {
        self.here.get(agent).copied().unwrap_or(0)
    }

    /// Picks an agent with the label value that the fewest of the session's roles have. Considers only a few agents per
    /// value.
    fn spread_over(&self, name: &str, group: &AgentGroup, fits: &impl Fn(&AgentId) -> bool) -> Option<AgentId> {
        let index = self.ctx.index;
        let mut used: BTreeMap<&str, u64> = BTreeMap::new();
        for (agent, roles) in self.here {
            if let Some(value) = self.ctx.agents.get(agent).and_then(|agent| agent.traits.value(name)) {
                *used.entry(value).or_default() += roles;
            }
        }
        let best = index.values(name, group).take(limits::SPREAD_VALUES).filter_map(|values| {
            let value = values.label.as_deref().and_then(|label| label.split_once('=')).map_or("", |(_, value)| value);
            let fits = |agent: &&AgentId| {
                fits(agent) && index.is_one_of(group, agent) && index.has_capacity(agent, self.here(agent))
            };
            let agents = index.least_loaded(values).take(limits::SPREAD_AGENTS).filter(fits);
            let agent = agents.min_by_key(|agent| (self.here(agent), index.load(agent)))?;
            Some(((used.get(value).copied().unwrap_or(0), self.here(agent), index.load(agent)), agent))
        });
        best.min_by(|(one, _), (other, _)| one.cmp(other)).map(|(_, agent)| agent.clone())
    }

    /// Picks the least loaded agent. Visits at most the agents that run a role of this session or do not fit, plus one.
    fn least_loaded(&self, group: &AgentGroup, fits: impl Fn(&AgentId) -> bool) -> Option<AgentId> {
        let index = self.ctx.index;
        if let Some(agent) = index.least_loaded(group).find(|agent| !self.here.contains_key(*agent) && fits(agent)) {
            return Some(agent.clone());
        }
        let there = self.here.iter().filter(|(agent, _)| fits(agent) && index.is_one_of(group, agent));
        let there = there.filter(|(agent, roles)| index.has_capacity(agent, **roles));
        // Ties go to the first agent by name.
        there.min_by_key(|(agent, roles)| (**roles, **roles + index.load(agent))).map(|(agent, _)| agent.clone())
    }
}
