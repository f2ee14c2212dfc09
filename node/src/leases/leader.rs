//! Runs the leader's task that expires the leases of silent agents, and commits the remaining work after an agent has joined or left.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use rekindle_model::ids::EntryTime;
use rekindle_net::backoff::Backoff;
use rekindle_state::entry::EntryCommand;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::leases::timer::LeaseTimer;
use crate::leases::{Holder, Leases};
use crate::membership::feature_level::Levels;
use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime;
use crate::runtime::clock::millis;
use crate::state::hub::Hub;
use crate::state::replica::Replica;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same while nothing is pending, and only a lost quorum can give work.
const MAX_RESTING_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's background task.
pub(crate) struct Leader {
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) levels: Arc<Levels>,
    /// How long a leader keeps its agents attached while no quorum confirms it, since it may have been deposed.
    pub(crate) isolated_after: Duration,
    pub(crate) hub: Arc<Hub>,
    /// Whether the log was empty when this node started.
    pub(crate) started_empty: bool,
}

impl Leader {
    /// Runs for the lifetime of the node.
    pub(crate) async fn run(self) {
        join(self.learn_ttl(), self.follow_leadership()).await;
    }

    /// Adopts the cluster's lease TTL as soon as the log has it, even if this node never leads.
    async fn learn_ttl(&self) {
        let mut applied = self.replica.applied();
        loop {
            let known = self.replica.machine().lease_ttl_ms();
            self.leases.learn(known);
            if known.is_some() || applied.changed().await.is_err() {
                return;
            }
        }
    }

    async fn follow_leadership(&self) {
        let mut leadership = self.consensus.leadership();
        loop {
            let now = leadership.borrow_and_update().clone();
            match now {
                Leadership::Leading { term } => self.lead(term, &mut leadership).await,
                Leadership::Following(_) | Leadership::Unknown => {
                    if leadership.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Leads for one term.
    async fn lead(&self, term: u64, leadership: &mut watch::Receiver<Leadership>) {
        self.leases.clear();
        self.levels.start_over();
        let deposed = leadership.wait_for(|now| *now != Leadership::Leading { term });
        tokio::select! {
            biased;
            () = self.serve() => {}
            () = self.catch_up() => {}
            _ = deposed => {}
        }
        self.leases.clear();
    }

    /// Runs until this node loses leadership.
    async fn serve(&self) {
        // The lease holders are unknown until everything that earlier leaders committed is applied.
        let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        while self.consensus.read_barrier().await.is_err() {
            sleep(backoff.next_wait()).await;
        }
        let begins = self.cluster_is_new();
        self.settle_ttl().await;
        join(self.keep_leases(), self.levels.keep(begins)).await;
    }

    /// Whether the cluster was just created, so that no downgrade to an earlier release is possible.
    ///
    /// A cluster's first leader stores the lease TTL. The oldest release did not, so a missing TTL alone does not prove
    /// that the cluster is new: if the log already had commands when this node started, that release wrote them.
    fn cluster_is_new(&self) -> bool {
        let machine = self.replica.machine();
        machine.lease_ttl_ms().is_none() && (self.started_empty || machine.state().time() == EntryTime(0))
    }

    async fn keep_leases(&self) {
        let look = (self.leases.ttl() / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        let rest = (self.leases.ttl() / 10).clamp(look, MAX_RESTING_INTERVAL);
        let mut lease_timer = LeaseTimer::default();
        let mut alone_since = None;
        loop {
            let agents = self.replica.view();
            let now = Instant::now();
            let holders = || agents.agents().map(|agent| (agent.id.clone(), agent.instance)).collect();
            let load = runtime::load();
            let mut silent: HashSet<Holder> = lease_timer.silent(&self.leases, now, holders).into_iter().collect();
            silent.retain(|holder| !self.leases.is_slow(holder, load, now));
            // Drop the view early: while it is held, applying an entry has to copy the shared data.
            drop(agents);
            // Count from the first failed check, not from the previous one, which may be long ago on a busy machine.
            if self.consensus.was_just_confirmed() || self.consensus.is_confirmed().await {
                alone_since = None;
            } else if alone_since.get_or_insert_with(Instant::now).elapsed() > self.isolated_after * load.slowdown() {
                self.hub.refuse_all();
            }
            let expirable = self.replica.machine().expirable(&silent.iter().map(|(agent, _)| agent).collect());
            let ends = |holder: &&Holder| expirable.contains(&holder.0) || self.leases.is_revoked(holder);
            let mut ended: Vec<_> = silent.iter().filter(ends).cloned().collect();
            ended.sort();
            if !ended.is_empty() {
                lease_timer.start_over();
            }
            self.expire(ended).await;
            let is_at_rest = silent.is_empty() && alone_since.is_none();
            sleep(if is_at_rest { lease_timer.time_left(now).clamp(look, rest) } else { look }).await;
        }
    }

    /// Commits the lease TTL, unless it is already set, so that all later leaders use the same one.
    async fn settle_ttl(&self) {
        let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        loop {
            let known = self.replica.machine().lease_ttl_ms();
            self.leases.learn(known);
            let ttl_ms = millis(self.leases.ttl());
            if known.is_some() || self.consensus.propose(None, EntryCommand::SetLease { ttl_ms }).await.is_ok() {
                return;
            }
            sleep(backoff.next_wait()).await;
        }
    }

    /// Drives the work left over when an agent joined or left, one entry at a time, so that other commands interleave.
    async fn catch_up(&self) {
        let mut behind = self.replica.behind();
        let mut backoff = Backoff::new(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        // Fails when the node stops.
        while behind.wait_for(|behind| *behind).await.is_ok() {
            match self.consensus.propose(None, EntryCommand::CatchUp).await {
                Ok(_) => backoff.reset(),
                Err(_) => sleep(backoff.next_wait()).await,
            }
        }
    }

    async fn expire(&self, mut ended: Vec<Holder>) {
        // The commit may take long, and an agent that returns meanwhile must not renew its lease.
        let now = Instant::now();
        ended.retain(|holder| self.leases.close(holder, now));
        if ended.is_empty() {
            return;
        }
        tracing::info!(agents = ?ended, "leases expired");
        let commands = ended.into_iter().map(|(agent, instance)| (None, EntryCommand::ExpireAgent { agent, instance }));
        match self.consensus.submit(commands.collect()).await {
            // Failed commands are retried at the next check, by this leader or the next one.
            Ok(answers) => answers.for_each(|_| std::future::ready(())).await,
            Err(error) => tracing::debug!(%error, "cannot commit the expiry of leases"),
        }
    }
}
