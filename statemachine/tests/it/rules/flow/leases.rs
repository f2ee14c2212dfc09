//! Which silent agents lose their leases.

use std::collections::BTreeSet;

use rekindle_model::cluster::traits::{AgentProfile, namespace_label};
use rekindle_model::ids::{AgentId, AgentInstance, StoreId};
use rekindle_state::entry::EntryCommand;

use super::cluster::{Cluster, spec, start};

/// Registers an agent that is reserved for these namespaces.
fn register(cluster: &mut Cluster, name: &str, instance: u64, namespaces: &[&str]) {
    cluster.commit(EntryCommand::RegisterAgent {
        agent: AgentId(name.to_owned()),
        instance: AgentInstance(instance),
        address: format!("{name}:1"),
        store: StoreId::NONE,
        traits: AgentProfile { labels: namespaces.iter().copied().map(namespace_label).collect(), capacity: None },
    });
}

fn expirable(cluster: &Cluster, silent: &[&str]) -> Vec<String> {
    let silent: Vec<_> = silent.iter().map(|name| AgentId((*name).to_owned())).collect();
    cluster.machine.expirable(&silent.iter().collect::<BTreeSet<_>>()).into_iter().map(ToString::to_string).collect()
}

#[test]
fn a_silent_agent_keeps_its_lease_while_no_other_can_take_its_sessions() {
    let mut cluster = Cluster::new(spec(None, <_>::default()));
    register(&mut cluster, "east", 2, &["a"]);
    cluster.host.instance = AgentInstance(2);
    assert_eq!(expirable(&cluster, &["east"]), ["east"], "it hosts nothing");
    cluster.start(start("a-1", "", 0)).expect("a session");
    cluster.schedule();
    assert!(expirable(&cluster, &["east"]).is_empty());
    register(&mut cluster, "north", 1, &["b"]);
    assert!(expirable(&cluster, &["east"]).is_empty(), "the other agent serves another namespace");
    register(&mut cluster, "west", 1, &["a"]);
    assert_eq!(expirable(&cluster, &["east"]), ["east"]);
    assert_eq!(expirable(&cluster, &["east", "west"]), ["west"]);
}
