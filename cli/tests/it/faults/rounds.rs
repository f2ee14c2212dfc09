//! Repeatedly kills nodes under load and restarts them at once. The replicas must stay identical, and acknowledged
//! writes must survive.
//!
//! `REKINDLE_SEED` reproduces a run's choices (which nodes are killed, when, and their restart order), but not the
//! machine's timing. `REKINDLE_ROUNDS` sets the number of rounds of the long test.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rekindle_proto::v1;
use rekindle_rpc::{Client, find_leader};
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, NODES, ping, ping_session, until};
use crate::harness::support::TEST_TIMEOUT;

const WRITERS: usize = 4;
/// Sessions per round. They stay queued, because there are no agents.
const SESSIONS: usize = 60;

#[test]
fn five_rounds_of_kills_under_load() {
    rounds(5);
}

#[test]
#[ignore = "it takes minutes; run with --ignored, and REKINDLE_SEED to repeat a run"]
fn a_hundred_rounds_of_kills_under_load() {
    rounds(std::env::var("REKINDLE_ROUNDS").map_or(100, |rounds| rounds.parse().expect("a number of rounds")));
}

#[test]
fn a_restarted_majority_serves_requests_again() {
    absences(&[Duration::from_secs(2)]);
}

/// Only prints the times, because they depend on the machine.
#[test]
#[ignore = "five minutes of measuring; run with --ignored --nocapture"]
fn time_until_a_restarted_majority_serves_requests() {
    absences(&[2, 5, 10, 20].map(Duration::from_secs).repeat(5));
}

/// Kills two of three nodes under load for each duration, and waits until the cluster responds again.
fn absences(absences: &[Duration]) {
    let mut dice = dice();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut site = Cluster::new(NODES).start(&[]);
    runtime.block_on(site.rpc().deploy(ping())).expect("deployed");
    let mut took = Vec::new();
    for (round, absence) in (1..).zip(absences) {
        took.push(runtime.block_on(site.absence(round, *absence, &mut dice)));
        println!("away for {absence:?}: an answer after {:?}", took[took.len() - 1]);
    }
    took.sort();
    println!("median {:?}, longest {:?}", took[took.len() / 2], took[took.len() - 1]);
}

fn dice() -> StdRng {
    let seed = std::env::var("REKINDLE_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a seed"));
    println!("REKINDLE_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

fn rounds(count: u32) {
    let mut dice = dice();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut site = Cluster::new(NODES).start(&[]);
    runtime.block_on(site.rpc().deploy(ping())).expect("deployed");
    for round in 1..=count {
        runtime.block_on(site.round(round, &mut dice));
    }
}

impl Cluster {
    /// Kills the leader or all nodes during writes, then checks what survived.
    async fn round(&mut self, round: u32, dice: &mut StdRng) {
        let leader = find_leader(&self.endpoints, TEST_TIMEOUT).await.expect("a leader").node_id;
        let leader = usize::try_from(leader).expect("a node") - 1;
        let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
        let mut writers: JoinSet<()> =
            (0..WRITERS).map(|writer| write(self.rpc(), round, writer, Arc::clone(&acknowledged))).collect();
        // Wait until some commands are committed and others are in flight.
        let some = dice.random_range(1..SESSIONS / 3);
        until("writers to have written", async || acknowledged.lock().expect("no panic").len() >= some).await;
        let mut victims: Vec<usize> = if dice.random() { vec![leader] } else { (0..NODES).collect() };
        victims.shuffle(dice);
        println!("round {round}: leader {leader}, killed and started again {victims:?}");
        // Kill them as close together as possible, so that no leader is elected in between.
        for victim in &victims {
            self.nodes[*victim].0.kill().expect("a process to kill");
        }
        for victim in &victims {
            self.nodes[*victim].kill();
        }
        for victim in victims {
            self.restart_node(victim);
        }
        while let Some(writer) = writers.join_next().await {
            writer.expect("no panic");
        }
        self.replicas_are_the_same(round).await;
        let acknowledged = acknowledged.lock().expect("no panic").clone();
        self.all_are_there(round, &acknowledged).await;
    }

    /// Takes a majority down for a while. Returns how long the cluster then takes to respond.
    async fn absence(&mut self, round: u32, absence: Duration, dice: &mut StdRng) -> Duration {
        let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
        let mut writers: JoinSet<()> =
            (0..WRITERS).map(|writer| write(self.rpc(), round, writer, Arc::clone(&acknowledged))).collect();
        until("writers to have written", async || !acknowledged.lock().expect("no panic").is_empty()).await;
        let mut away: Vec<usize> = (0..NODES).collect();
        away.shuffle(dice);
        away.truncate(NODES / 2 + 1);
        for node in &away {
            self.nodes[*node].kill();
        }
        tokio::time::sleep(absence).await;
        let back = tokio::time::Instant::now();
        for node in away {
            self.restart_node(node);
        }
        let status = v1::GetStatusRequest { stale: false, digest: false };
        self.rpc().get_status(status).await.expect("an answer of a leader that a majority has confirmed");
        let took = back.elapsed();
        while let Some(writer) = writers.join_next().await {
            writer.expect("no panic");
        }
        self.replicas_are_the_same(round).await;
        let acknowledged = acknowledged.lock().expect("no panic").clone();
        self.all_are_there(round, &acknowledged).await;
        took
    }

    /// Waits until all nodes have converged, comparing digests whenever two have the same applied index.
    async fn replicas_are_the_same(&mut self, round: u32) {
        let client = self.rpc();
        let mut before = Vec::new();
        until("the nodes to have applied the same", async || {
            self.all_run();
            let statuses = client.statuses(true).await.into_iter().filter_map(|(_, status)| status.ok());
            let statuses: Vec<v1::Status> = statuses.filter(|status| !status.digest.is_empty()).collect();
            for (one, other) in statuses.iter().zip(statuses.iter().skip(1)) {
                let same = one.applied_index != other.applied_index || one.digest == other.digest;
                assert!(same, "round {round}: digests differ at {}", one.applied_index);
            }
            let applied: Vec<_> = statuses.iter().map(|one| (one.node_id, one.term, one.applied_index)).collect();
            if applied != before {
                println!("round {round}: nodes, terms and what they have applied: {applied:?}");
                before.clone_from(&applied);
            }
            applied.len() == NODES && applied.iter().all(|(_, _, index)| *index == applied[0].2)
        })
        .await;
    }

    /// Checks that all acknowledged sessions exist, then terminates them.
    async fn all_are_there(&self, round: u32, acknowledged: &BTreeSet<String>) {
        let client = self.rpc();
        let filter = v1::AppListRequest { search: format!("r{round}-"), ..Default::default() };
        let page = client.list_app_sessions(filter).await.expect("a list");
        let present: BTreeSet<String> = page.sessions.into_iter().map(|session| session.id).collect();
        let lost: Vec<&String> = acknowledged.difference(&present).collect();
        assert!(lost.is_empty(), "round {round}: acknowledged and gone: {lost:?}");
        for id in present {
            let request = v1::AppControlRequest { id, action: v1::AppAction::Terminate.into(), ..Default::default() };
            client.control_app_session(request).await.expect("terminated");
        }
    }
}

/// Starts sessions one after another, regardless of node failures.
async fn write(client: Client, round: u32, writer: usize, acknowledged: Arc<Mutex<BTreeSet<String>>>) {
    for number in 0..SESSIONS / WRITERS {
        let session = format!("r{round}-w{writer}-{number}");
        client.start_app_session(ping_session(&session)).await.expect("started, if not at once");
        acknowledged.lock().expect("no panic").insert(session);
    }
}
