//! Agents of which the leader hears nothing, and whether it helps anybody to end their leases.
//!
//! What they run may be most of what there is, so it is looked through while entries are applied: to take a [`Silence`] costs the
//! logarithm of how much there is, for each agent that is silent.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::AgentId;
use crate::index::{Group, SharedSet};
use crate::machine::StateMachine;
use crate::session::Session;
use crate::view::View;

/// Silent agents with the sessions that they take part in.
#[derive(Debug)]
pub struct Silence {
    view: View,
    sessions: BTreeMap<AgentId, SharedSet>,
    /// Agents that run application sessions.
    hosts: BTreeSet<AgentId>,
}

impl StateMachine {
    /// What these agents run, of which nothing is heard.
    pub fn silence(&self, silent: impl IntoIterator<Item = AgentId>) -> Silence {
        let sessions = silent.into_iter().map(|agent| {
            let sessions = self.index.sessions_of(&agent);
            (agent, sessions)
        });
        let hosts = self.app_index.hosts().filter(|host| self.holds_lease(host)).map(|host| host.agent.clone());
        Silence { sessions: sessions.collect(), hosts: hosts.collect(), view: self.view() }
    }
}

/// Whether agents that are heard take a role, by whom the role may go to.
type Takers = BTreeMap<Group, bool>;

impl Silence {
    /// Those whose lease had better end: they run nothing, an agent that is heard can take a role that they run, or they are to
    /// let go of one. The others may come back, and nothing of their work is lost until then.
    pub fn useless(&self) -> BTreeSet<AgentId> {
        let mut takers = Takers::new();
        let useless = self.sessions.iter().filter(|(agent, sessions)| self.is_useless(agent, sessions, &mut takers));
        useless.map(|(agent, _)| agent.clone()).collect()
    }

    fn is_useless(&self, agent: &AgentId, sessions: &SharedSet, takers: &mut Takers) -> bool {
        let mut runs = self.hosts.contains(agent);
        if runs && self.is_taken(Group { namespace: None, label: None, disk: false }, takers) {
            return true;
        }
        for session in sessions.keys().filter_map(|id| self.view.session(id)).filter(|session| !session.has_ended()) {
            if session.roles.iter().any(|role| role.clinging.contains_key(agent)) {
                return true;
            }
            runs |= session.roles.iter().any(|role| role.agent.as_ref() == Some(agent));
            if wanted(session, agent).any(|group| self.is_taken(group, takers)) {
                return true;
            }
        }
        !runs
    }

    fn is_taken(&self, group: Group, takers: &mut Takers) -> bool {
        let look = |group: &Group| {
            let mut heard = self.view.agents().filter(|agent| !self.sessions.contains_key(&agent.id));
            heard.any(|agent| self.view.refusal(agent, group).is_none())
        };
        *takers.entry(group).or_insert_with_key(look)
    }
}

/// Whom the roles may go to that run on an agent and need not stay there.
fn wanted<'a>(session: &'a Session, agent: &'a AgentId) -> impl Iterator<Item = Group> + 'a {
    let roles = session.numbered_roles().zip(&session.spec.roles);
    let free = roles.filter(move |((_, role), spec)| {
        role.agent.as_ref() == Some(agent) && role.home.is_none() && spec.agent.is_none() && !role.done
    });
    free.map(move |((id, _), _)| {
        Group::of(session.id.namespace(), &session.spec, session.spec.placement.required(id).cloned())
    })
}
