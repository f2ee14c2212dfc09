//! Injects faults, and checks that they took effect.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rekindle_proto::v1::GetStatusRequest;
use rekindle_rpc::Client;
use tokio::time::sleep;

use super::cuts::{self, Hosts};
use super::delay::{DelayStats, delay};
use super::disk::NodeDisk;
use super::net::{self, LOSS_PERCENT};
use super::process::{self, find, thread_states};
use super::site::{Cluster, Member};
use super::upgrade::{self, Upgrade};
use super::{attached, exhaustion, membership, outage};
use crate::checkers::stalls::End;
use crate::faults::Fault;
use crate::outside::live_workers;
use crate::run::{ClusterAccess, FaultOutcome, Testbed};
use crate::schedule::{PlannedFault, SeededRng};
use crate::verdict::FaultRecord;

/// How often to check for an effect while a fault lasts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to search for a worker to kill.
const WORKER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const CLOCK_JUMP_YEARS: u64 = 10;

/// Injects faults into a cluster.
#[derive(Debug)]
pub struct Nemesis {
    site: Cluster,
    upgrade: Option<Upgrade>,
    findings: Mutex<Vec<String>>,
}

/// Thaws a frozen disk when dropped, however the run ends, because a process that waits for it cannot even be killed.
struct Frozen<'a>(&'a NodeDisk);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // A failure cannot be handled here. If the node does not recover, the final checks report it.
        let _ = self.0.thaw();
    }
}

impl Testbed for Nemesis {
    fn contact(&self) -> &ClusterAccess {
        &self.site.contact
    }

    fn starts(&self, place: usize) -> Result<u32> {
        let mut process = self.site.nodes[place].process();
        // Poll the process, so that an unexpected exit is recorded.
        process.is_running()?;
        Ok(process.run)
    }

    async fn prelude(&self, begin: Instant) -> Result<Vec<FaultRecord>> {
        let Some(upgrade) = &self.upgrade else { return Ok(Vec::new()) };
        let bites = upgrade::roll(&self.site, upgrade, begin).await?;
        self.site.start()?;
        Ok(bites)
    }

    async fn strike(&self, planned: &PlannedFault) -> Result<FaultOutcome> {
        // Record earlier unexpected exits, so that this fault does not excuse them.
        for member in self.site.members() {
            member.process().hold_ends()?;
        }
        let leader = self.site.contact.leader().await?;
        let struck = self.carry_out(planned, leader, &mut SeededRng::new(planned.draw)).await?;
        self.site.heal()?;
        self.site.start()?;
        Ok(struck)
    }

    fn take_ends(&self, begin: Instant) -> Result<Vec<End>> {
        let at = |at: Instant| u64::try_from(at.saturating_duration_since(begin).as_nanos()).unwrap_or(u64::MAX);
        let mut ends = Vec::new();
        for member in self.site.members() {
            let mut process = member.process();
            process.is_running()?;
            ends.extend(process.take_all_ends().into_iter().map(|end| End {
                at: at(end.at),
                back: end.back.map_or(u64::MAX, at),
                status: end.status.code(),
                text: end.text,
            }));
        }
        Ok(ends)
    }

    fn take_findings(&self) -> Vec<String> {
        std::mem::take(&mut *self.findings.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Nemesis {
    /// A nemesis for this cluster, which first performs `upgrade`, if any.
    pub fn new(site: Cluster, upgrade: Option<Upgrade>) -> Self {
        Nemesis { site, upgrade, findings: Mutex::default() }
    }

    async fn carry_out(
        &self,
        planned: &PlannedFault,
        leader: Option<(usize, u64)>,
        dice: &mut SeededRng,
    ) -> Result<FaultOutcome> {
        let nodes = self.site.nodes.len();
        let place = dice.below(nodes);
        let leading = leader.map_or(place, |(place, _)| place);
        let node = &self.site.nodes[place];
        let hosts = Hosts { nodes, agents: self.site.agents.len(), leader: leading };
        let Cluster { workers, ledger, .. } = &self.site;
        match planned.fault {
            Fault::Halves
            | Fault::MajorityRing
            | Fault::Bridge
            | Fault::TwoLeaves
            | Fault::OneWay
            | Fault::IsolatedLeader
            | Fault::AgentCut
            | Fault::AgentsApart => {
                let (pairs, words) =
                    cuts::pairs(planned.fault, hosts, dice).context("cannot build a partition for this fault")?;
                self.partition(planned, &pairs, words, net::dropped(&self.site.hosts())?).await
            }
            Fault::Loss => self.lose(planned).await,
            Fault::Pause => pause(node, planned.lasts).await,
            Fault::KillLeader => self.kill_leader(leader).await,
            Fault::KillAll => self.kill_nodes(leading, &dice.shuffled(nodes)),
            Fault::KillRandom => {
                let some = dice.shuffled(nodes);
                let count = 1 + dice.below(nodes);
                self.kill_nodes(some[0], &some[..count])
            }
            Fault::KillAgent => restart(&self.site.agents[dice.below(self.site.agents.len())]),
            Fault::KillWorker => kill_workers(ledger, dice).await,
            Fault::DiskFull => fill(node, planned.lasts).await,
            Fault::Exhaustion => exhaustion::exhaust(&self.site, dice).await,
            Fault::ServiceOutage => {
                let (outcome, findings) = outage::stop_a_service(&self.site, planned).await?;
                self.findings.lock().unwrap_or_else(PoisonError::into_inner).extend(findings);
                Ok(outcome)
            }
            Fault::DiskFreeze => freeze(node, planned.lasts).await,
            Fault::PowerLoss => cut_power(node),
            Fault::AgentPower => cut_power(&self.site.agents[dice.below(self.site.agents.len())]),
            Fault::ClockJump => jump(node, planned.lasts, dice).await,
            Fault::Wipe => self.wipe(place, planned.lasts, dice).await,
            Fault::Delay => {
                let delayed = tokio::task::block_in_place(|| delay(&self.site.hosts(), planned.lasts, dice));
                let DelayStats { packets, overtaken } = delayed?;
                Ok((
                    "all hosts".to_owned(),
                    (overtaken > 0).then(|| format!("{packets} packets delayed, {overtaken} reordered")),
                ))
            }
            Fault::PauseAgent => pause(&self.site.agents[dice.below(self.site.agents.len())], planned.lasts).await,
            Fault::BitFlip => membership::flip(&self.site, node, planned.lasts, dice).await,
            Fault::Membership => membership::renew(&self.site, node).await,
            Fault::TransferLeader => membership::transfer(&self.site).await,
            Fault::AttachedCut | Fault::AttachedRelay => {
                // Reading the counters takes about as long as a step.
                let before = net::dropped(&self.site.hosts())?;
                let worker = attached::aim(workers, ledger, dice).await;
                if planned.fault == Fault::AttachedCut && self.site.proxy.is_some() {
                    workers[worker].host.cut_from_hub()?;
                }
                let pairs = cuts::around_worker(planned.fault, hosts, worker);
                self.partition(planned, &pairs, workers[worker].host.name.clone(), before).await
            }
            Fault::KillAttached => restart(&workers[attached::aim(workers, ledger, dice).await]),
            Fault::PauseAttached => pause(&workers[attached::aim(workers, ledger, dice).await], planned.lasts).await,
        }
    }

    /// `before` is the number of packets that earlier faults have dropped.
    async fn partition(
        &self,
        planned: &PlannedFault,
        pairs: &[(usize, usize)],
        words: String,
        before: u64,
    ) -> Result<FaultOutcome> {
        let members: Vec<&Arc<Member>> = self.site.members().collect();
        net::cut(&self.site.hosts(), pairs)?;
        // No packets are dropped between hosts that do not communicate anyway, so probe once to verify the partition.
        let probe = pairs.first().filter(|_| planned.fault == Fault::TwoLeaves || planned.fault.hits_attached());
        let open =
            probe.is_some_and(|(at, from)| members[*from].host.reaches(members[*at].host.address, members[*at].port));
        let leader = self.site.contact.leader().await?;
        sleep(planned.lasts).await;
        // If all nodes still reach the leader, it need not change, although a busy machine may change it anyway.
        let same = leader.is_some() && self.site.contact.leader().await? == leader;
        let stays = if same { "leader unchanged" } else { "leader or term changed" };
        let dropped = net::dropped(&self.site.hosts())? - before;
        Ok((words, (dropped > 0 && !open).then(|| format!("{dropped} packets dropped, {stays}"))))
    }

    async fn lose(&self, planned: &PlannedFault) -> Result<FaultOutcome> {
        let before = net::dropped(&self.site.hosts())?;
        net::lose(&self.site.hosts()[..self.site.nodes.len()])?;
        sleep(planned.lasts).await;
        let dropped = net::dropped(&self.site.hosts())? - before;
        Ok((format!("{LOSS_PERCENT} % between nodes"), (dropped > 0).then(|| format!("{dropped} packets dropped"))))
    }

    async fn kill_leader(&self, leader: Option<(usize, u64)>) -> Result<FaultOutcome> {
        let mut found = leader;
        let deadline = Instant::now() + WORKER_SEARCH_TIMEOUT;
        while found.is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            found = self.site.contact.leader().await?;
        }
        let Some((place, term)) = found else { return Ok(("no leader".to_owned(), None)) };
        let node = &self.site.nodes[place];
        let killed = node.restart()?;
        Ok((node.host.name.clone(), killed.then(|| format!("killed as leader of term {term}, restarted"))))
    }

    /// Restarts a node with an empty disk while so many others are paused that a majority would need it. No request may
    /// be answered then, because the node has lost what it acknowledged. Its disk is restored afterwards.
    async fn wipe(&self, place: usize, lasts: Duration, dice: &mut SeededRng) -> Result<FaultOutcome> {
        let nodes = self.site.nodes.len();
        let node = &self.site.nodes[place];
        let others: Vec<_> = dice.shuffled(nodes).into_iter().filter(|other| *other != place).collect();
        let (intact, still) = others.split_at(nodes / 2);
        node.process().kill()?;
        node.disk.lose_data()?;
        for other in still {
            self.site.nodes[*other].process().signal(Signal::SIGSTOP)?;
        }
        node.start()?;
        let asked = Client::connect(intact.iter().map(|other| self.site.nodes[*other].endpoint()))?;
        let asked = asked.with_secret(Some(&self.site.contact.secret)).with_timeout(lasts);
        let answered = asked.get_status(GetStatusRequest::default()).await;
        for other in still {
            self.site.nodes[*other].process().signal(Signal::SIGCONT)?;
        }
        let ran = node.process().is_running()?;
        node.process().kill()?;
        node.process().take_ends();
        node.disk.find_data()?;
        let name = &node.host.name;
        if let Ok(status) = answered {
            self.findings.lock().unwrap_or_else(PoisonError::into_inner).push(format!(
                "{name} counts towards the quorum although it lost its disk: there is no majority without it, \
                 yet node {} leads term {}",
                status.leader_id, status.term
            ));
        }
        let words = if ran { "the node waited" } else { "the node exited" };
        Ok((name.clone(), Some(format!("restarted with an empty directory, {words}"))))
    }

    /// Kills the nodes in `all`, and restarts them, beginning with `first`.
    fn kill_nodes(&self, first: usize, all: &[usize]) -> Result<FaultOutcome> {
        let mut order = vec![first];
        order.extend(all.iter().copied().filter(|place| *place != first));
        let mut killed = 0;
        for place in &order {
            killed += usize::from(self.site.nodes[*place].process().kill()?);
        }
        for place in &order {
            self.site.nodes[*place].start()?;
        }
        let names: Vec<_> = order.iter().map(|place| format!("n{}", place + 1)).collect();
        Ok((names.join(" "), (killed > 0).then(|| format!("{killed} killed by signal 9, restarted"))))
    }
}

fn restart(member: &Member) -> Result<FaultOutcome> {
    Ok((member.host.name.clone(), member.restart()?.then(|| "killed by signal 9, restarted".to_owned())))
}

async fn pause(member: &Member, lasts: Duration) -> Result<FaultOutcome> {
    let pid = member.pid().with_context(|| format!("{} is not running", member.host.name))?;
    let target = Pid::from_raw(i32::try_from(pid)?);
    kill(target, Signal::SIGSTOP)?;
    sleep(lasts).await;
    let states = thread_states(pid);
    kill(target, Signal::SIGCONT)?;
    let stood = !states.is_empty() && states.iter().all(|state| *state == 'T');
    Ok((member.host.name.clone(), stood.then(|| format!("all {} threads were stopped", states.len()))))
}

/// Kills a worker that is running a role of a relay, and then any worker.
async fn kill_workers(ledger: &Path, dice: &mut SeededRng) -> Result<FaultOutcome> {
    let directory = ledger.parent().context("the ledger has no directory")?;
    let (first, first_effect) = kill_worker(|| live_workers(directory), dice).await?;
    let (second, second_effect) = kill_worker(|| find(&["app-worker"]), dice).await?;
    Ok((format!("{first} and {second}"), first_effect.or(second_effect)))
}

async fn kill_worker(search: impl Fn() -> Vec<u32>, dice: &mut SeededRng) -> Result<FaultOutcome> {
    let deadline = Instant::now() + WORKER_SEARCH_TIMEOUT;
    loop {
        let workers = search();
        if !workers.is_empty() {
            let pid = workers[dice.below(workers.len())];
            let killed = kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGKILL);
            if killed.is_ok() {
                return Ok((format!("process {pid}"), Some("killed by signal 9".to_owned())));
            }
        }
        if Instant::now() > deadline {
            return Ok(("no worker is running".to_owned(), None));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn fill(node: &Member, lasts: Duration) -> Result<FaultOutcome> {
    let bytes = node.disk.fill()?;
    let mut refused = false;
    let deadline = Instant::now() + lasts;
    while Instant::now() < deadline {
        refused |= !node.disk.takes_writes();
        sleep(POLL_INTERVAL).await;
    }
    let ran = node.process().is_running()?;
    node.disk.unfill()?;
    let words = if ran { "the node kept running" } else { "the node exited" };
    // An exit is expected here; the node's log shows how it reacted.
    node.process().take_ends();
    Ok((node.host.name.clone(), refused.then(|| format!("full after {bytes} bytes, {words}"))))
}

async fn freeze(node: &Member, lasts: Duration) -> Result<FaultOutcome> {
    let pid = node.process().pid().context("the node is not running")?;
    node.disk.freeze()?;
    let frozen = Frozen(&node.disk);
    let mut waited = false;
    let deadline = Instant::now() + lasts;
    while Instant::now() < deadline {
        waited |= thread_states(pid).contains(&'D');
        sleep(POLL_INTERVAL).await;
    }
    drop(frozen);
    sleep(POLL_INTERVAL).await;
    let ran = node.process().is_running()?;
    node.process().take_ends();
    let words = if ran { "the node kept running" } else { "the node exited" };
    Ok((node.host.name.clone(), waited.then(|| format!("a write blocked, {words}"))))
}

fn cut_power(member: &Member) -> Result<FaultOutcome> {
    member.disk.cut_power()?;
    let gone = !member.disk.takes_writes();
    // The process may already have exited because of the I/O errors.
    member.process().kill()?;
    member.process().take_ends();
    member.disk.restore_power()?;
    member.start()?;
    Ok((member.host.name.clone(), gone.then(|| "unsynced data was lost; restarted from the synced data".to_owned())))
}

async fn jump(node: &Member, lasts: Duration, dice: &mut SeededRng) -> Result<FaultOutcome> {
    let Some(clock) = &node.clock else {
        bail!("the node was started without libfaketime, so its clock cannot be changed")
    };
    let sign = if dice.below(2) == 0 { '+' } else { '-' };
    std::fs::write(clock, format!("{sign}{}", CLOCK_JUMP_YEARS * 365 * 24 * 3600))?;
    sleep(lasts).await;
    let pid = node.process().pid().context("the node is not running")?;
    let loaded = std::fs::read_to_string(format!("/proc/{pid}/maps"))?.contains("libfaketime");
    let machine = process::output(Command::new("date").arg("+%Y"))?;
    let shown = process::output(node.with_clock(Command::new("date")).arg("+%Y"))?;
    std::fs::write(clock, "+0")?;
    let jumped = loaded && machine != shown;
    Ok((node.host.name.clone(), jumped.then(|| format!("its clock showed the year {}", shown.trim()))))
}
