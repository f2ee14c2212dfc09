//! Indexes agents and the deployment-file sessions that releases up to 0.8.0 stored. The indexes are derived, and never stored.
//!
//! An update costs time proportional to the size of one session, or to the logarithm of the number of sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, ProtocolId, SessionId, StoreId, TableId};
use rekindle_model::shared::SharedMap;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Retention;

use crate::deployments::Deployments;
use crate::session::{Phase, Role, Session};
use crate::spec::{RoleSpec, SessionSpec};

/// A set of sessions that is cheap to clone into a view.
pub(crate) type SharedSet = SharedMap<SessionId, ()>;

/// Selects the agents on which an unplaced role may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AgentSelector {
    /// The agent that the role is pinned to, or that has its messages on disk; `None` for any agent.
    pub agent: Option<AgentId>,
    /// The group that the agent must belong to.
    pub(crate) group: AgentGroup,
}

impl AgentSelector {
    /// The selector for a role whose messages are on no disk yet.
    pub(crate) fn of(namespace: Option<&str>, session: &SessionSpec, id: RoleId, role: &RoleSpec) -> Self {
        let label = session.placement.required(id).filter(|_| role.agent.is_none()).cloned();
        AgentSelector { agent: role.agent.clone(), group: AgentGroup::of(namespace, session, label) }
    }

    /// One selector for each of the [lists](AgentGroup::lists) of its group.
    fn by_list(self) -> impl Iterator<Item = AgentSelector> {
        self.group.lists().map(move |group| AgentSelector { agent: self.agent.clone(), group })
    }
}

/// The agents that match a namespace, a label and a disk requirement.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentGroup {
    /// The namespace that these agents are reserved for; `None` for agents that run any session.
    pub(crate) namespace: Option<String>,
    /// The label that these agents have; `None` for all agents.
    pub(crate) label: Option<String>,
    /// Whether these agents keep messages on disk.
    pub(crate) disk: bool,
}

impl AgentGroup {
    /// The agents with `label` that can run this session's roles.
    pub fn of(namespace: Option<&str>, session: &SessionSpec, label: Option<String>) -> Self {
        AgentGroup { namespace: namespace.map(str::to_owned), label, disk: session.retention == Retention::Durable }
    }

    /// The lists to search: agents reserved for the namespace, then unreserved agents.
    fn lists(&self) -> impl Iterator<Item = AgentGroup> + use<> {
        let open = self.namespace.is_some().then(|| AgentGroup { namespace: None, ..self.clone() });
        once(self.clone()).chain(open)
    }
}

/// An agent that holds a lease and accepts roles.
#[derive(Debug, PartialEq, Eq)]
struct AvailableAgent {
    traits: AgentProfile,
    disk: bool,
}

impl AvailableAgent {
    /// The groups that the agent belongs to regardless of its labels.
    fn unlabelled(&self) -> impl Iterator<Item = AgentGroup> {
        let open = (!self.traits.is_reserved()).then_some(None);
        let disks = if self.disk { &[false, true][..] } else { &[false][..] };
        self.traits.namespaces().map(Some).chain(open).flat_map(move |namespace| {
            disks.iter().map(move |&disk| AgentGroup { namespace: namespace.map(str::to_owned), label: None, disk })
        })
    }

    /// All groups that the agent belongs to.
    fn groups(&self) -> impl Iterator<Item = AgentGroup> {
        self.unlabelled().flat_map(|group| {
            let labels = once(None).chain(self.traits.labels.iter().cloned().map(Some));
            labels.map(move |label| AgentGroup { label, ..group.clone() })
        })
    }

    /// The selectors that name this agent and that it satisfies.
    fn by_name(&self, agent: &AgentId) -> impl Iterator<Item = AgentSelector> {
        self.unlabelled().map(|group| AgentSelector { agent: Some(agent.clone()), group })
    }

    fn has_capacity(&self, load: u64) -> bool {
        self.traits.capacity.is_none_or(|capacity| load < u64::from(capacity))
    }
}

/// Lookups of sessions and agents by their properties.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Index {
    /// The sessions that have a directive for each agent, including ended ones.
    by_agent: BTreeMap<AgentId, SharedSet>,
    /// The sessions of each protocol, including ended ones.
    by_protocol: BTreeMap<ProtocolId, BTreeSet<SessionId>>,
    /// The number of sessions that use each recovery table.
    by_table: BTreeMap<TableId, u64>,
    /// The number of roles that each agent runs, if not zero.
    pub(crate) loads: SharedMap<AgentId, u64>,
    offers: BTreeMap<AgentId, AvailableAgent>,
    /// The available agents with spare capacity in each group, ordered by the number of roles that they run.
    by_load: BTreeMap<AgentGroup, BTreeSet<(u64, AgentId)>>,
    /// Sessions with a role whose messages are on the disk of the agent.
    pub homes: BTreeMap<AgentId, BTreeSet<SessionId>>,
    /// How many of those sessions have no directive for the agent.
    awaiting_disk: BTreeMap<AgentId, u64>,
    /// Sessions with an open recovery or launch.
    pub(crate) recovering: BTreeSet<SessionId>,
    /// Sessions with a role that waits for an agent.
    pub(crate) waiting: BTreeSet<SessionId>,
    /// The waiting sessions by selector, while no matching agent is available.
    unsatisfiable: BTreeMap<AgentSelector, BTreeSet<SessionId>>,
    /// The waiting sessions by selector, from when a matching agent is available until the role is placed.
    satisfiable: BTreeMap<AgentSelector, BTreeSet<SessionId>>,
    /// Bytes of all stored checkpoints.
    pub checkpoint_bytes: u64,
}

impl Index {
    /// `open` are the agents that hold a lease and accept roles.
    pub fn of<'a>(deployments: &Deployments, open: impl Iterator<Item = &'a Agent>) -> Self {
        let mut index = Index::default();
        open.for_each(|agent| index.offer(agent));
        deployments.sessions().for_each(|session| index.add(session));
        index
    }

    pub fn add(&mut self, session: &Session) {
        let id = || session.id.clone();
        for agent in session.orders.keys() {
            self.by_agent.entry(agent.clone()).or_default().insert(id(), ());
        }
        self.by_protocol.entry(session.protocol.clone()).or_default().insert(id());
        if let Some(table) = session.table {
            *self.by_table.entry(table).or_default() += 1;
        }
        for home in session.roles.iter().filter_map(|role| role.placement.home.as_ref()) {
            self.homes.entry(home.agent.clone()).or_default().insert(id());
        }
        for agent in awaiting_disk(session) {
            *self.awaiting_disk.entry(agent.clone()).or_default() += 1;
        }
        for (agent, roles) in roles_of_agents(session) {
            self.change_load(agent, |load| load + roles);
        }
        if matches!(session.phase, Phase::Gathering(_) | Phase::Restoring(_)) {
            self.recovering.insert(id());
        }
        for selector in selectors(session) {
            self.waiting.insert(id());
            let like_it = if self.is_listed(&selector) { &mut self.satisfiable } else { &mut self.unsatisfiable };
            like_it.entry(selector).or_default().insert(id());
        }
        self.checkpoint_bytes += session.checkpoint_bytes();
    }

    pub fn remove(&mut self, session: &Session) {
        for agent in session.orders.keys() {
            if let Some(sessions) = self.by_agent.get_mut(agent) {
                sessions.remove(&session.id);
                if sessions.is_empty() {
                    self.by_agent.remove(agent);
                }
            }
        }
        take(&mut self.by_protocol, &session.protocol, &session.id);
        if let Some(table) = &session.table
            && let Some(uses) = self.by_table.get_mut(table)
        {
            *uses -= 1;
            if *uses == 0 {
                self.by_table.remove(table);
            }
        }
        for home in session.roles.iter().filter_map(|role| role.placement.home.as_ref()) {
            take(&mut self.homes, &home.agent, &session.id);
        }
        for agent in awaiting_disk(session) {
            if let Some(sessions) = self.awaiting_disk.get_mut(agent) {
                *sessions -= 1;
                if *sessions == 0 {
                    self.awaiting_disk.remove(agent);
                }
            }
        }
        for (agent, roles) in roles_of_agents(session) {
            self.change_load(agent, |load| load - roles);
        }
        self.recovering.remove(&session.id);
        self.waiting.remove(&session.id);
        for selector in selectors(session) {
            take(&mut self.satisfiable, &selector, &session.id);
            take(&mut self.unsatisfiable, &selector, &session.id);
        }
        self.checkpoint_bytes -= session.checkpoint_bytes();
    }

    /// Makes a lease-holding agent available for placement.
    pub fn offer(&mut self, agent: &Agent) {
        let offer = AvailableAgent { traits: agent.traits.clone(), disk: agent.store != StoreId::NONE };
        for selector in offer.by_name(&agent.id) {
            self.set_satisfiable(selector, true);
        }
        let load = self.load(&agent.id);
        self.offers.insert(agent.id.clone(), offer);
        self.list(&agent.id, load);
    }

    /// Adds an agent with `load` roles to the lists of its groups, if it has spare capacity.
    fn list(&mut self, agent: &AgentId, load: u64) {
        let Some(offer) = self.offers.get(agent).filter(|offer| offer.has_capacity(load)) else { return };
        for group in offer.groups().collect::<Vec<_>>() {
            let listed = self.by_load.entry(group.clone()).or_default();
            listed.insert((load, agent.clone()));
            if listed.len() == 1 {
                self.set_satisfiable(AgentSelector { agent: None, group }, true);
            }
        }
    }

    fn unlist(&mut self, agent: &AgentId, load: u64) {
        let Some(offer) = self.offers.get(agent).filter(|offer| offer.has_capacity(load)) else { return };
        for group in offer.groups().collect::<Vec<_>>() {
            let Some(listed) = self.by_load.get_mut(&group) else { continue };
            listed.remove(&(load, agent.clone()));
            if listed.is_empty() {
                self.by_load.remove(&group);
                self.set_satisfiable(AgentSelector { agent: None, group }, false);
            }
        }
    }

    /// Moves the sessions that wait on this selector to `satisfiable`, or back to `unsatisfiable`.
    fn set_satisfiable(&mut self, selector: AgentSelector, set_satisfiable: bool) {
        let (from, to) = if set_satisfiable {
            (&mut self.unsatisfiable, &mut self.satisfiable)
        } else {
            (&mut self.satisfiable, &mut self.unsatisfiable)
        };
        if let Some(mut sessions) = from.remove(&selector) {
            // Move the whole set: the target has no sessions for this selector yet.
            to.entry(selector).or_default().append(&mut sessions);
        }
    }

    /// Makes an agent unavailable for placement.
    pub fn withdraw(&mut self, agent: &AgentId) {
        self.unlist(agent, self.load(agent));
        for selector in self.offers.remove(agent).iter().flat_map(|offer| offer.by_name(agent)) {
            self.set_satisfiable(selector, false);
        }
    }

    /// The sessions that have a directive for this agent.
    pub fn sessions_of(&self, agent: &AgentId) -> SharedSet {
        self.by_agent.get(agent).cloned().unwrap_or_default()
    }

    /// Whether any session uses this recovery table.
    pub(crate) fn uses(&self, table: &TableId) -> bool {
        self.by_table.contains_key(table)
    }

    /// The first session by name that uses this protocol.
    pub(crate) fn user_of(&self, protocol: &ProtocolId) -> Option<&SessionId> {
        self.by_protocol.get(protocol)?.first()
    }

    /// A waiting session that can now be placed: the first by name, if only one agent has joined.
    pub(crate) fn next_to_place(&self) -> Option<&SessionId> {
        // Selectors that accept any agent sort first.
        let any = self.satisfiable.iter().take_while(|(selector, _)| selector.agent.is_none());
        let pinned = self.satisfiable.iter().find(|(selector, _)| selector.agent.is_some());
        any.chain(pinned).filter_map(|(_, sessions)| sessions.first()).min()
    }

    /// The first session by name that has a role whose messages are on this agent's disk.
    pub fn next_at_home(&self, agent: &AgentId) -> Option<&SessionId> {
        self.homes.get(agent)?.first()
    }

    /// The agents whose disks hold messages of a session that has no directive for them.
    pub(crate) fn awaited_disks(&self) -> impl Iterator<Item = &AgentId> {
        self.awaiting_disk.keys()
    }

    /// Whether an available agent matches the selector. A role that can run nowhere else may also go to a full agent.
    pub(crate) fn can_satisfy(&self, selector: &AgentSelector) -> bool {
        selector.clone().by_list().any(|selector| self.is_listed(&selector))
    }

    /// Whether an available agent matches exactly this selector, without falling back to unreserved agents.
    fn is_listed(&self, selector: &AgentSelector) -> bool {
        match &selector.agent {
            None => self.by_load.contains_key(&selector.group),
            Some(agent) => {
                self.offers.get(agent).is_some_and(|offer| offer.unlabelled().any(|group| group == selector.group))
            }
        }
    }

    /// Whether an agent is available and belongs to the group, regardless of its spare capacity.
    pub(crate) fn is_one_of(&self, group: &AgentGroup, agent: &AgentId) -> bool {
        self.offers.get(agent).is_some_and(|offer| {
            let labelled = group.label.as_ref().is_none_or(|label| offer.traits.labels.contains(label));
            labelled && group.disk <= offer.disk && offer.traits.serves(group.namespace.as_deref())
        })
    }

    /// Whether an agent has capacity after `more` roles are added to its indexed load.
    pub(crate) fn has_capacity(&self, agent: &AgentId, more: u64) -> bool {
        self.offers.get(agent).is_some_and(|offer| offer.has_capacity(self.load(agent) + more))
    }

    /// The group's agents with spare capacity: those reserved for its namespace first, then by load, then by name.
    pub(crate) fn least_loaded(&self, group: &AgentGroup) -> impl Iterator<Item = &AgentId> {
        group.lists().filter_map(|list| self.by_load.get(&list)).flatten().map(|(_, agent)| agent)
    }

    /// One group for each value of the label `name` (such as `zone=a` for `zone`) among the available agents.
    pub fn values(&self, name: &str, among: &AgentGroup) -> impl Iterator<Item = &AgentGroup> {
        among.lists().flat_map(move |AgentGroup { namespace, disk, .. }| {
            let prefix = format!("{name}=");
            let first = AgentGroup { namespace: namespace.clone(), label: Some(prefix.clone()), disk: false };
            let labelled = move |group: &&AgentGroup| {
                group.namespace == namespace && group.label.as_ref().is_some_and(|label| label.starts_with(&prefix))
            };
            let groups = self.by_load.range(first..).map(|(group, _)| group);
            groups.take_while(labelled).filter(move |group| group.disk == disk)
        })
    }

    /// How many roles this agent runs.
    pub(crate) fn load(&self, agent: &AgentId) -> u64 {
        self.loads.get(agent).copied().unwrap_or(0)
    }

    fn change_load(&mut self, agent: &AgentId, change: impl FnOnce(u64) -> u64) {
        let before = self.load(agent);
        let after = change(before);
        self.unlist(agent, before);
        if after == 0 {
            self.loads.remove(agent);
        } else {
            self.loads.insert(agent.clone(), after);
        }
        self.list(agent, after);
    }
}

/// Removes a session from the set under `key`, and removes the set if it becomes empty.
fn take<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<SessionId>>, key: &K, session: &SessionId) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(session);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}

/// The agents that have messages of the session on disk, but no directive for it.
fn awaiting_disk(session: &Session) -> BTreeSet<&AgentId> {
    let homes = session.roles.iter().filter_map(|role| role.placement.home.as_ref()).map(|home| &home.agent);
    homes.filter(|agent| !session.orders.contains_key(*agent)).collect()
}

/// The agents that run roles of a live session, and how many.
fn roles_of_agents(session: &Session) -> BTreeMap<&AgentId, u64> {
    let roles = if session.has_ended() { &[] } else { session.roles.as_slice() };
    let mut counts = BTreeMap::new();
    for agent in roles.iter().filter_map(|role| role.agent.as_ref()) {
        *counts.entry(agent).or_default() += 1;
    }
    counts
}

/// The selectors for the agents that a session's roles wait for.
fn selectors(session: &Session) -> BTreeSet<AgentSelector> {
    let (placement, namespace) = (&session.spec.placement, session.id.namespace());
    if session.phase == Phase::Running {
        let misplaced = session
            .numbered_roles()
            .filter(|(_, role)| role.placement.misplaced && !role.done && !role.placement.has_pending_move());
        let selector = |label: &String| AgentSelector {
            agent: None,
            group: AgentGroup::of(namespace, &session.spec, Some(label.clone())),
        };
        return misplaced
            .filter_map(|(id, _)| placement.preferred(id))
            .map(selector)
            .flat_map(AgentSelector::by_list)
            .collect();
    }
    let places = session.has_placeable_role();
    // A transfer never waits for a destination.
    let waits = |role: &Role| role.can_be_placed() && !role.placement.is_in_transfer();
    let roles = session.numbered_roles().zip(&session.spec.roles).filter(|((_, role), _)| waits(role));
    let selector = |((id, role), spec): ((RoleId, &Role), &RoleSpec)| match &role.placement.home {
        // If the agent returns without that disk, the disk counts as lost.
        Some(home) => Some(AgentSelector {
            agent: Some(home.agent.clone()),
            group: AgentGroup { disk: false, ..AgentGroup::of(namespace, &session.spec, None) },
        }),
        None if places => Some(AgentSelector::of(namespace, &session.spec, id, spec)),
        None => None,
    };
    roles.filter_map(selector).flat_map(AgentSelector::by_list).collect()
}
