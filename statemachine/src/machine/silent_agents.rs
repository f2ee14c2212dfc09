//! Decides whether expiring the leases of silent agents would help any session.
//!
//! Those agents may run most of the cluster, so the scan runs on a view while entries are applied. Creating a
//! [`SilentAgents`] takes logarithmic time per silent agent.

use std::collections::{BTreeMap, BTreeSet};

use crate::deployment::index::{AgentGroup, SharedSet};
use crate::deployment::session::Session;
use crate::ids::AgentId;
use crate::machine::StateMachine;
use crate::machine::view::View;

/// Unresponsive agents and the sessions that they take part in.
#[derive(Debug)]
pub struct SilentAgents {
    view: View,
    sessions: BTreeMap<AgentId, SharedSet>,
    /// Agents that run application sessions.
    hosts: BTreeSet<AgentId>,
}

impl StateMachine {
    /// Captures the sessions of these silent agents, for a scan outside the lock.
    pub fn silence(&self, silent: impl IntoIterator<Item = AgentId>) -> SilentAgents {
        let sessions = silent.into_iter().map(|agent| {
            let sessions = self.index.sessions_of(&agent);
            (agent, sessions)
        });
        let hosts = self.app_index.hosts().filter(|host| self.holds_lease(host)).map(|host| host.agent.clone());
        SilentAgents { sessions: sessions.collect(), hosts: hosts.collect(), view: self.view() }
    }
}

/// Caches, per group, whether a responsive agent can take a role.
type TakeoverCache = BTreeMap<AgentGroup, bool>;

impl SilentAgents {
    /// The agents whose leases should end: they run nothing, a responsive agent can take one of their roles, or they
    /// have yet to release a role. The others may come back, and none of their work is lost in the meantime.
    pub fn expirable(&self) -> BTreeSet<AgentId> {
        let mut cache = TakeoverCache::new();
        let expirable = self.sessions.iter().filter(|(agent, sessions)| self.is_expirable(agent, sessions, &mut cache));
        expirable.map(|(agent, _)| agent.clone()).collect()
    }

    fn is_expirable(&self, agent: &AgentId, sessions: &SharedSet, cache: &mut TakeoverCache) -> bool {
        let mut runs = self.hosts.contains(agent);
        if runs && self.can_take_over(AgentGroup { namespace: None, label: None, disk: false }, cache) {
            return true;
        }
        for session in sessions.keys().filter_map(|id| self.view.session(id)).filter(|session| !session.has_ended()) {
            if session.roles.iter().any(|role| role.placement.pending_releases.contains_key(agent)) {
                return true;
            }
            runs |= session.roles.iter().any(|role| role.agent.as_ref() == Some(agent));
            if movable_groups(session, agent).any(|group| self.can_take_over(group, cache)) {
                return true;
            }
        }
        !runs
    }

    fn can_take_over(&self, group: AgentGroup, cache: &mut TakeoverCache) -> bool {
        let look = |group: &AgentGroup| {
            let mut heard = self.view.agents().filter(|agent| !self.sessions.contains_key(&agent.id));
            heard.any(|agent| self.view.refusal(agent, group).is_none())
        };
        *cache.entry(group).or_insert_with_key(look)
    }
}

/// The agent groups of the roles that run on an agent and are not tied to it.
fn movable_groups<'a>(session: &'a Session, agent: &'a AgentId) -> impl Iterator<Item = AgentGroup> + 'a {
    let roles = session.numbered_roles().zip(&session.spec.roles);
    let free = roles.filter(move |((_, role), spec)| {
        role.agent.as_ref() == Some(agent) && role.placement.home.is_none() && spec.agent.is_none() && !role.done
    });
    free.map(move |((id, _), _)| {
        AgentGroup::of(session.id.namespace(), &session.spec, session.spec.placement.required(id).cloned())
    })
}
