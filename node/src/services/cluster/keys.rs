//! Tracks which encryption key each node and agent uses, for the cluster's health verdict, its metrics and the agents' rotation of the blob
//! store's keys. It also refuses nodes and agents that would join an encrypted cluster without a key.
//!
//! Invariant: an encrypted leader admits no new member without a key. A node never starts without its key again, so no state records this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::{AgentId, NodeId};
use rekindle_net::encryption::{self, NO_KEY};
use rekindle_proto::status::RequestError;
use rekindle_statemachine::StateMachine;
use tokio::time::sleep;

use super::observer::Observed;
use crate::leases::{Holder, Leases};
use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::Leadership;
use crate::runtime::lock;

/// How often the leader asks the other nodes for their keys.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many processes the verdict names for each key.
const NAMED_PROCESSES: usize = 5;

/// The fingerprint that each other node has last reported to this leader.
pub(super) type PeerKeys = Mutex<BTreeMap<NodeId, String>>;

/// A node or agent whose key is known.
pub(crate) struct ProcessKey {
    /// `node` or `agent`.
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) fingerprint: String,
    /// Why it could not wrap the blob store's data keys.
    problem: String,
}

/// Polls the other nodes whenever this one leads.
pub(crate) async fn follow_peers(node: Arc<Observed>, peer_client: PeerInfoClient) {
    let mut leadership = node.consensus.leadership();
    while leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.is_ok() {
        while node.consensus.leading().is_ok() {
            let others = node.consensus.others();
            let answers = peer_client.ask_all(others.values().cloned().collect()).await;
            {
                let mut known = lock(&node.peer_keys);
                known.extend(answers.into_iter().map(|answer| (answer.node, answer.key)));
                known.retain(|id, _| others.contains_key(id));
            }
            sleep(POLL_INTERVAL).await;
        }
        lock(&node.peer_keys).clear();
        sleep(READY_POLL_INTERVAL).await;
    }
}

/// Refuses a joining node that would store an encrypted cluster's data as plain text.
pub(crate) fn admit_node(endpoint: &str, fingerprint: &str) -> Result<(), RequestError> {
    if fingerprint == NO_KEY && encryption::is_enabled() {
        return Err(lacks_key(&format!("the node at {endpoint}")));
    }
    Ok(())
}

/// Refuses a new lease to an agent without a key, unless the cluster is still being encrypted node by node.
pub(super) fn admit_agent(node: &Observed, agent: &AgentId, fingerprint: &str) -> Result<(), RequestError> {
    let has_plain_node = || lock(&node.peer_keys).values().any(|key| key == NO_KEY);
    if fingerprint == NO_KEY && encryption::is_enabled() && !has_plain_node() {
        return Err(lacks_key(&format!("agent `{agent}`")));
    }
    Ok(())
}

fn lacks_key(who: &str) -> RequestError {
    let message = format!(
        "the cluster is encrypted, and {who} has no key, so it would store data as plain text\n\
         hint: start it with the cluster's --key-file or --key-command"
    );
    RequestError::Invalid { reason: "NO_KEY", message }
}

/// For a node that has just encrypted its data directory. It knows the cluster's feature level only once it has caught up.
pub(crate) async fn warn_if_upgrading(node: Arc<Observed>) {
    let is_caught_up = || *node.replica.applied().borrow() >= node.consensus.progress().last_log;
    while node.consensus.ready().is_err() || !is_caught_up() {
        sleep(READY_POLL_INTERVAL).await;
    }
    let level = node.replica.machine().state().level();
    if level < Level::HIGHEST {
        tracing::warn!(
            "this node is now encrypted, although its upgrade can still be rolled back (the feature level is {level}): it cannot \
             return to a release before 0.7.0, or run without its key, unless you replace it with `rekindle cluster replace`"
        );
    }
}

/// This node and, if it leads, the other nodes and the agents.
pub(super) fn processes(node: &Observed) -> Vec<ProcessKey> {
    let of_node = |id: NodeId, fingerprint| ProcessKey {
        kind: "node",
        name: id.to_string(),
        fingerprint,
        problem: String::new(),
    };
    let mut all = vec![of_node(node.consensus.id(), encryption::fingerprint())];
    if node.consensus.leading().is_ok() {
        all.extend(lock(&node.peer_keys).iter().map(|(id, fingerprint)| of_node(*id, fingerprint.clone())));
        for agent in node.replica.view().agents() {
            let key = node.leases.key(&(agent.id.clone(), agent.instance));
            let name = agent.id.0.clone();
            all.push(ProcessKey { kind: "agent", name, fingerprint: key.fingerprint, problem: key.problem });
        }
    }
    all.retain(|process| !process.fingerprint.is_empty());
    all
}

/// Says why not everything is under one key, and what to do.
pub(super) fn mismatch(processes: &[ProcessKey]) -> Option<(String, &'static str)> {
    let mut by_key = BTreeMap::<&str, Vec<String>>::new();
    for process in processes {
        by_key.entry(&process.fingerprint).or_default().push(format!("{} {}", process.kind, process.name));
    }
    if by_key.len() <= 1 {
        let ProcessKey { name, problem, .. } = processes.iter().find(|process| !process.problem.is_empty())?;
        let text = format!("agent {name} cannot rewrap the keys of the blob store: {problem}");
        return Some((text, "give it access to the store, and a key file that still has the earlier keys"));
    }
    let group = |(key, names): (&&str, &Vec<String>)| {
        let more = if names.len() > NAMED_PROCESSES { ", …" } else { "" };
        let key =
            if *key == NO_KEY { "no key, so data is stored as plain text".to_owned() } else { format!("key {key}") };
        format!("{}{more}: {key}", names[..names.len().min(NAMED_PROCESSES)].join(", "))
    };
    let groups: Vec<String> = by_key.iter().map(group).collect();
    let text = format!("the encryption keys differ ({})", groups.join("; "));
    Some((text, "restart each process with the current key file, and keep the earlier keys in it until then"))
}

/// The fingerprints that an agent needs in order to rewrap the blob store's keys; none if it does not encrypt.
pub(super) fn of_agents(machine: &StateMachine, leases: &Leases, asking: &Holder) -> Vec<String> {
    if ["", NO_KEY].contains(&leases.key(asking).fingerprint.as_str()) {
        return Vec::new();
    }
    let keys = machine.state().agents().map(|agent| leases.key(&(agent.id.clone(), agent.instance)).fingerprint);
    keys.collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(name: &str, fingerprint: &str, problem: &str) -> ProcessKey {
        ProcessKey { kind: "agent", name: name.into(), fingerprint: fingerprint.into(), problem: problem.into() }
    }

    #[test]
    fn a_rotation_is_complete_once_all_use_one_key_and_the_store_is_rewrapped() {
        let text = |processes: &[ProcessKey]| mismatch(processes).map(|(text, _)| text);
        assert_eq!(text(&[agent("a", "1f", ""), agent("b", "1f", "")]), None);
        assert_eq!(
            text(&[agent("a", "1f", ""), agent("b", NO_KEY, "")]).as_deref(),
            Some("the encryption keys differ (agent a: key 1f; agent b: no key, so data is stored as plain text)")
        );
        assert!(text(&[agent("a", "1f", "it is read-only")]).is_some_and(|text| text.ends_with("it is read-only")));
    }
}
