//! Decides when the leader raises the cluster's feature level, which enables a newer release's commands and formats. It tracks which levels
//! the nodes and agents support.
//!
//! Nodes report their highest level in their peer info, and agents when they attach. Once all have supported a higher
//! level for a while, the leader raises it; until then, a downgrade to the previous release is possible. A new cluster
//! has no previous release, so its level is raised at once. So is a level below [`Level::LOWEST_SERVED`], at which no
//! agent gets a lease and no app runs.
//!
//! Invariants
//! * above the lowest served level, the level is raised only to one that every node and every lease-holding agent has itself reported to this leader;
//! * once a raise is decided, no agent that lacks the new level gets a lease.

use std::collections::BTreeMap;
use std::future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::{AgentId, AgentInstance};
use rekindle_net::backoff::Backoff;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use tokio::time::{Instant, sleep};

use crate::config::NodeConfig;
use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::{Consensus, Member};
use crate::runtime::lock;
use crate::state::replica::Replica;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long an agent that has reported its level counts as about to hold a lease. After that, it has one or must report again.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node that does not answer keeps the cluster below the lowest served level. The previous release supports that level.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the list of nodes and agents that hold the level back.
const MAX_REPORTED_OBSTACLES: usize = 8;

pub(crate) struct Levels {
    highest: Level,
    raise_after: Duration,
    peer_client: PeerInfoClient,
    consensus: Consensus,
    replica: Arc<Replica>,
    agents: Mutex<Agents>,
    waits_for: Mutex<Vec<String>>,
}

/// The levels that agents have reported to this leader.
#[derive(Default)]
struct Agents {
    /// An agent below this level gets no lease, even if the cluster's level is still lower.
    least: Level,
    said: BTreeMap<AgentId, ReportedLevel>,
}

struct ReportedLevel {
    instance: AgentInstance,
    highest: Level,
    at: Instant,
}

/// A node or agent that must support a level before it is raised.
struct Participant {
    who: String,
    /// `None` if it has not reported a level.
    highest: Option<Level>,
}

impl Levels {
    pub(crate) fn new(
        config: &NodeConfig,
        peer_client: PeerInfoClient,
        consensus: Consensus,
        replica: Arc<Replica>,
    ) -> Self {
        let (highest, raise_after) = (config.highest_level, config.raise_after);
        let (agents, waits_for) = (Mutex::default(), Mutex::default());
        Levels { highest, raise_after, peer_client, consensus, replica, agents, waits_for }
    }

    /// The highest level that this node supports.
    pub(crate) fn highest(&self) -> Level {
        self.highest
    }

    /// The cluster's level, according to the entries applied on this node.
    pub(crate) fn in_force(&self) -> Level {
        self.replica.machine().state().level()
    }

    /// Descriptions of the obstacles to raising the level. Known only to the leader.
    pub(crate) fn waits_for(&self) -> Vec<String> {
        lock(&self.waits_for).clone()
    }

    fn set_waits_for(&self, waits_for: Vec<String>) {
        *lock(&self.waits_for) = waits_for;
    }

    /// Called when this node becomes leader. Levels that agent instances reported earlier remain valid.
    pub(crate) fn start_over(&self) {
        lock(&self.agents).least = Level::FIRST;
        self.set_waits_for(Vec::new());
    }

    /// Records the highest level of an agent that requests a lease, and rejects the agent if that level is too low.
    pub(crate) fn admit_agent(
        &self,
        agent: &AgentId,
        instance: AgentInstance,
        highest: Level,
    ) -> Result<(), RequestError> {
        let in_force = self.in_force();
        let mut agents = lock(&self.agents);
        let least = agents.least.max(in_force);
        if highest < least {
            let who = format!("agent `{agent}`");
            return Err(RequestError::Invalid { reason: "LEVEL", message: too_low(&who, highest, least) });
        }
        agents.said.insert(agent.clone(), ReportedLevel { instance, highest, at: Instant::now() });
        Ok(())
    }

    /// Raises the level whenever possible while this node leads; without delay if the cluster is new (`begins`).
    pub(crate) async fn keep(&self, begins: bool) {
        self.reach_served_level(begins).await;
        let raise_delay = if begins { Duration::ZERO } else { self.raise_after };
        let mut ready: Option<(Level, Instant)> = None;
        let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        while self.in_force() < self.highest {
            match self.common().await {
                Ok(to) => {
                    let (_, since) =
                        *ready.insert(ready.filter(|(known, _)| *known == to).unwrap_or((to, Instant::now())));
                    let left = raise_delay.saturating_sub(since.elapsed());
                    if left.is_zero() {
                        if let Err(error) = self.raise(to).await {
                            tracing::debug!(%error, "the feature level is not raised yet");
                        }
                    } else {
                        self.set_waits_for(vec![format!(
                            "all nodes and agents support level {to}, which takes effect in {} s",
                            left.as_secs() + 1
                        )]);
                    }
                }
                Err(obstacles) => {
                    ready = None;
                    self.set_waits_for(obstacles);
                }
            }
            sleep(backoff.next_wait()).await;
        }
        let held = (self.highest < Level::HIGHEST)
            .then(|| format!("--highest-level limits this node to level {}", self.highest));
        self.set_waits_for(held.into_iter().collect());
        future::pending::<()>().await;
    }

    /// Agents have no say in this raise, because they cannot report their levels before it.
    async fn reach_served_level(&self, begins: bool) {
        let started = Instant::now();
        let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        while self.in_force() < Level::LOWEST_SERVED {
            let nodes = self.nodes().await;
            let is_patient = started.elapsed() < ABSENCE_TIMEOUT;
            let objects =
                |node: &&Participant| node.highest.map_or(is_patient, |highest| highest < Level::LOWEST_SERVED);
            let obstacles: Vec<String> = nodes.iter().filter(objects).map(ToString::to_string).collect();
            if obstacles.is_empty() {
                let common = nodes.iter().map(|node| node.highest).min().flatten();
                let to = common.filter(|_| begins).unwrap_or(Level::LOWEST_SERVED);
                if self.commit(to).await.is_ok() {
                    return;
                }
            }
            self.set_waits_for(obstacles);
            sleep(backoff.next_wait()).await;
        }
    }

    /// Raises the level immediately, on request. Returns the resulting level.
    pub(crate) async fn raise_now(&self) -> Result<Level, RequestError> {
        self.consensus.leading()?;
        self.consensus.read_barrier().await?;
        let in_force = self.in_force();
        if in_force >= Level::HIGHEST {
            return Ok(in_force);
        }
        let held = |obstacles: Vec<String>| {
            let message = format!("the feature level stays at {in_force}: {}", obstacles.join("; "));
            RequestError::Unfit { reason: "LEVEL_HELD", message }
        };
        let to = self.common().await.map_err(held)?;
        self.raise(to).await?;
        Ok(to)
    }

    async fn raise(&self, to: Level) -> Result<(), RequestError> {
        {
            let mut agents = lock(&self.agents);
            // Agents may have attached since the last check.
            if self
                .holders(&mut agents)
                .iter()
                .any(|participant| participant.highest.is_none_or(|highest| highest < to))
            {
                let what = "an agent that supports only a lower feature level has connected".to_owned();
                return Err(RequestError::Overloaded { what });
            }
            agents.least = to;
        }
        let raised = self.commit(to).await;
        // If the outcome is unknown, the raise may still commit, so the minimum stays.
        if raised.as_ref().is_err_and(|error| !matches!(error, RequestError::OutcomeUnknown { .. })) {
            lock(&self.agents).least = Level::FIRST;
        }
        raised
    }

    async fn commit(&self, to: Level) -> Result<(), RequestError> {
        self.consensus.propose(None, EntryCommand::RaiseLevel { to }).await?;
        tracing::info!(level = %to, "the feature level is raised: releases that do not support it can no longer run");
        Ok(())
    }

    async fn nodes(&self) -> Vec<Participant> {
        let members = self.consensus.progress().members;
        let ask = async |member: &Member| {
            if member.id == self.consensus.id() {
                return Participant { who: format!("node {}", member.id), highest: Some(self.highest) };
            }
            let said = self.peer_client.ask(&member.endpoint).await.filter(|said| said.node == member.id);
            Participant { who: format!("node {}", member.id), highest: said.map(|said| said.highest_level) }
        };
        join_all(members.iter().map(ask)).await
    }

    /// Returns a higher level that all nodes and agents support, or descriptions of those that prevent a raise.
    async fn common(&self) -> Result<Level, Vec<String>> {
        let in_force = self.in_force();
        let mut participants = self.nodes().await;
        participants.extend(self.holders(&mut lock(&self.agents)));
        let low =
            participants.iter().filter(|participant| participant.highest.is_none_or(|highest| highest <= in_force));
        let obstacles: Vec<String> = low.take(MAX_REPORTED_OBSTACLES).map(ToString::to_string).collect();
        let common = participants.iter().filter_map(|participant| participant.highest).min();
        common.filter(|_| obstacles.is_empty()).ok_or(obstacles)
    }

    /// The agents that hold a lease, or are about to.
    fn holders(&self, agents: &mut Agents) -> Vec<Participant> {
        let state = self.replica.view();
        let holders: BTreeMap<&AgentId, AgentInstance> =
            state.agents().map(|agent| (&agent.id, agent.instance)).collect();
        agents
            .said
            .retain(|id, said| holders.get(id) == Some(&said.instance) || said.at.elapsed() < REGISTRATION_TIMEOUT);
        let participant = |id: &AgentId, highest| Participant { who: format!("agent `{id}`"), highest };
        let known = holders.iter().map(|(id, instance)| {
            let said = agents.said.get(*id).filter(|said| said.instance == *instance);
            participant(id, said.map(|said| said.highest))
        });
        let coming = agents.said.iter().filter(|(id, said)| holders.get(id) != Some(&said.instance));
        known.chain(coming.map(|(id, said)| participant(id, Some(said.highest)))).collect()
    }
}

/// The error message for a node or agent that does not support the cluster's level.
pub(crate) fn too_low(who: &str, highest: Level, in_force: Level) -> String {
    format!(
        "{who} supports feature level {highest}, but the cluster is at {in_force}\n\
         hint: start it with the release of the nodes"
    )
}

impl std::fmt::Display for Participant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.highest {
            Some(highest) => write!(f, "{} supports no level above {highest}", self.who),
            None => write!(f, "{} has not reported which levels it supports", self.who),
        }
    }
}
