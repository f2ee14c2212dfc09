//! The leader's scheduler for applications. It proposes the commands for timers, timeouts, admission from queues,
//! assignment to agents, schedules and history expiry, and sleeps until the next one is due or the state changes.
//! It also runs the [`archive`], [offloading](super::offloading), and the [`promotion`] and [`rollout`] for attached workers.
//!
//! All work is derived from the state, so the next leader finishes anything that this one leaves undone.

mod affinity;
pub(crate) mod children;
mod loading;
pub(crate) mod placement;
mod returns;
mod spreading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::Command;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::RevisionId;
use rekindle_model::session::binding::Binding;
use rekindle_net::backoff::Backoff;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::views::quarantine::Quarantine;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::children::SizedChild;
use self::loading::Loading;
use self::placement::Placement;
use self::returns::Returns;
use super::blobs::archive;
use super::handle::ClusterHandle;
use super::rollouts::{migration, promotion};
use super::schedules::agenda::Agenda;
use super::workers::runs;
use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime::clock::millis;
use crate::state::notifications::Offer;

/// Sessions that one round takes from each source of work.
const BATCH: usize = 256;
/// Waiting sessions that a round tries to place per revision with placement constraints. Small, because such a backlog can last for days.
const BACKLOG_BATCH: usize = 64;
/// Waiting sessions of one revision that a round passes over because they lack an attached worker, or the memory to be loaded.
const MAX_UNSERVED: usize = 16_384;
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const SHORTAGE_CHECK_MS: u64 = 1_000;
const MAX_SLEEP_MS: u64 = 3_600_000;

pub(crate) struct Scheduler {
    cluster: ClusterHandle,
    is_full: bool,
    loading: Loading,
    returns: Returns,
    agenda: Agenda,
    quarantine: Quarantine,
    /// The origin of the quarantine's clock, which must not jump like the time of applications.
    started: Instant,
}

impl Scheduler {
    pub(crate) fn new(cluster: ClusterHandle) -> Self {
        Scheduler {
            cluster,
            is_full: false,
            loading: Loading::default(),
            returns: Returns::default(),
            agenda: Agenda::default(),
            quarantine: Quarantine::default(),
            started: Instant::now(),
        }
    }

    pub(crate) async fn run(mut self) {
        let (cluster, mut leadership) = (self.cluster.clone(), self.cluster.consensus.leadership());
        let leads = |now: &Leadership| matches!(now, Leadership::Leading { .. });
        while leadership.wait_for(leads).await.is_ok() {
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| !leads(now)) => {}
                () = self.lead() => {}
                () = archive::run(&cluster) => {}
                () = super::blobs::inheritance::run(&cluster) => {}
                () = super::offloading::run(&cluster) => {}
                () = promotion::run(&cluster) => {}
                () = migration::run(&cluster) => {}
                () = runs::run(&cluster) => {}
            }
            self.agenda = Agenda::default();
        }
    }

    async fn lead(&mut self) {
        let (replica, mut backoff) = (Arc::clone(&self.cluster.replica), Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF));
        // Compiling a child's protocol may take seconds, and timers must not wait for it.
        let mut compiling = JoinSet::new();
        loop {
            let is_clock_ready = self.cluster.consensus.is_clock_ready();
            let now = replica.now();
            let (commands, next) = {
                let (hosts, state) = (replica.notifications().hosts(), replica.machine());
                compiling.try_join_next();
                if compiling.is_empty() && state.index().sizing().next().is_some() {
                    compiling.spawn(start_children(self.cluster.clone(), SizedChild::pending(&state)));
                }
                self.plan(&state, hosts, now)
            };
            if commands.is_empty() {
                let wait = next.map(|next| Duration::from_millis(next.0.saturating_sub(now.0).min(MAX_SLEEP_MS)));
                tokio::select! {
                    biased;
                    () = replica.notifications().work.notified() => {}
                    Some(_) = compiling.join_next() => {}
                    () = async { sleep(wait.unwrap_or_default()).await }, if wait.is_some() => {}
                }
            } else if !is_clock_ready {
                // Plan again with the corrected time, at which other ticks may be due.
                if self.cluster.consensus.await_clock().await.is_err() {
                    sleep(backoff.next_wait()).await;
                }
            } else if propose(&self.cluster.consensus, commands).await {
                backoff.reset();
            } else {
                sleep(backoff.next_wait()).await;
            }
        }
    }

    /// The commands that are due, and when the next one will be.
    fn plan(&mut self, machine: &StateMachine, hosts: Vec<Offer>, now: EntryTime) -> (Vec<Command>, Option<EntryTime>) {
        self.loading.begin_round(machine.state().apps(), self.cluster.capacity.wake_budget_bytes());
        let hub = self.cluster.replica.notifications();
        let outages = hub.outages();
        let workers = || hub.workers().into_iter().map(|(_, worker)| worker).collect();
        let (returned, next_return) = self.returns.plan((machine.index(), &outages), workers, now);
        let placement = Placement::new(machine, hosts).despite(outages);
        let mut commands = wakes_on(machine, placement, returned, &mut self.loading, now);
        commands.extend(self.plan_vacated(machine));
        let takeovers =
            machine.state().apps().remnants().filter_map(|(session, host)| {
                self.quarantine.takeover_remaining_ms(machine.state().apps(), session, host)
            });
        let next_vacated =
            takeovers.chain(self.quarantine.remaining_ms()).min().map(|rest| EntryTime(now.0.saturating_add(rest)));
        let next_expiry = machine.state().apps().history().next_expiry();
        commands.extend(next_expiry.filter(|at| *at <= now).map(|_| Command::Expire));
        let shortage = self.cluster.capacity.shortage(machine);
        if let Some(shortage) = shortage.filter(|_| !self.is_full) {
            tracing::warn!(cause = shortage.cause(), "no session starts, also not from a schedule");
        }
        self.is_full = shortage.is_some();
        // Meanwhile schedules do not fire, and their ticks count as missed. Space can become free without an entry.
        let next_tick = if self.is_full {
            Some(EntryTime(now.0.saturating_add(SHORTAGE_CHECK_MS)))
        } else {
            self.agenda.plan(machine, now, &mut commands)
        };
        let next_timer = machine.index().next_due();
        (commands, [next_timer, next_expiry, next_tick, next_vacated, next_return].into_iter().flatten().min())
    }

    /// The commands for the remnants and the attached sessions of lost agents, once no worker of theirs can have a lease.
    fn plan_vacated(&mut self, machine: &StateMachine) -> Vec<Command> {
        let (apps, index) = (machine.state().apps(), machine.index());
        let remnants = || apps.remnants().filter(|(_, host)| !machine.holds_lease(host));
        let lost = || index.hosts().filter(|host| !machine.holds_lease(host));
        let hosts = lost().chain(remnants().map(|(_, host)| host));
        self.quarantine.observe(hosts, millis(self.started.elapsed()), millis(self.cluster.worker_lease()));
        let ended = lost().filter(|host| !self.quarantine.covers(host));
        let sessions = ended.flat_map(|host| index.hosted(host).map(move |session| (session, host)));
        remnants()
            .filter(|(_, host)| !self.quarantine.holds_remnants(apps, host))
            .filter(|(session, host)| self.quarantine.takeover_remaining_ms(apps, *session, host).is_none())
            .chain(sessions.filter(|(session, _)| is_attached(machine, *session)))
            .map(|(session, host)| Command::Vacated(session, host.clone()))
            .take(BATCH)
            .collect()
    }
}

/// Proposes the commands, and returns whether all of them were committed.
async fn propose(consensus: &Consensus, commands: Vec<Command>) -> bool {
    let commands = commands.into_iter().map(|command| (None, EntryCommand::Engine(command))).collect();
    let Ok(answers) = consensus.submit(commands).await else { return false };
    answers.fold(true, async |all, answer| all && answer.is_ok()).await
}

async fn start_children(cluster: ClusterHandle, children: Vec<SizedChild>) {
    let mut commands = Vec::new();
    for child in children {
        commands.extend(child.compile(&cluster).await);
    }
    if commands.is_empty() || !propose(&cluster.consensus, commands).await {
        sleep(MAX_BACKOFF).await;
    }
}

/// The `Wake` and `Place` commands for the sessions that need one, oldest first.
///
/// The agents in `hosts` are assumed to satisfy every resource demand.
pub fn wakes(machine: &StateMachine, hosts: Vec<Host>, now: EntryTime) -> Vec<Command> {
    let offers = hosts.into_iter().map(|host| Offer { host, resources: None, services: None }).collect();
    wakes_on(machine, Placement::new(machine, offers), Vec::new(), &mut Loading::unlimited(), now)
}

fn is_attached(machine: &StateMachine, session: Generation) -> bool {
    machine.state().apps().session(session).is_some_and(|session| machine.state().apps().spec_of(session).is_attached())
}

/// `returned` are the sessions whose awaited roles have workers again.
fn wakes_on(
    machine: &StateMachine,
    mut placement: Placement<'_>,
    returned: Vec<Generation>,
    loading: &mut Loading,
    now: EntryTime,
) -> Vec<Command> {
    let (apps, index) = (machine.state().apps(), machine.index());
    let mut due: BTreeSet<Generation> =
        index.due().take_while(|(at, _)| *at <= now).map(|(_, session)| session).take(BATCH).collect();
    let lost = index.hosts().filter(|host| !machine.holds_lease(host));
    due.extend(lost.flat_map(|host| index.involving(host)).filter(|it| !is_attached(machine, *it)).take(BATCH));
    // The state machine rejects queued sessions that are admitted out of order, so preserve their order.
    let mut woken: Vec<Generation> = due.iter().copied().collect();
    woken.extend(index.admissible(apps, now, BATCH).into_iter().filter(|session| due.insert(*session)));
    woken.extend(returned.into_iter().filter(|session| due.insert(*session)));
    // Sessions that no agent accepts stay at the front of the queue, so scan more than one batch.
    let front = |revision: RevisionId| match apps.revision(revision) {
        Some(revision) if revision.spec.constrains_placement() => BACKLOG_BATCH,
        _ => 4 * BATCH,
    };
    let has_runs = index.bound().any(|(binding, _)| binding.holder().is_some());
    let mut ready: BTreeSet<Generation> = BTreeSet::new();
    for (id, waiting) in index.ready().filter(|_| placement.has_capacity()) {
        // Small sessions pass the large ones that wait for memory.
        let may_load = |session: &&Generation| {
            loading.has_capacity() || apps.session(**session).is_some_and(|it| loading.admits(it))
        };
        let waiting = waiting.iter().take(MAX_UNSERVED).filter(may_load);
        let Some(revision) = apps.revision(id).filter(|revision| revision.spec.is_attached()) else {
            ready.extend(waiting.take(front(id)));
            continue;
        };
        let mut served = BTreeMap::new();
        let is_served = |session: &&Generation| {
            apps.session(**session).is_some_and(|it| {
                *served
                    .entry((&it.workflow, &it.binding))
                    .or_insert_with(|| placement.serves(apps.spec_of(it), &it.binding))
            })
        };
        if has_runs || revision.spec.protocols().any(|spec| placement.serves(spec, &Binding::default())) {
            ready.extend(waiting.filter(is_served).take(front(id)));
        }
    }
    // Running sessions with unplaced seats take priority over waiting sessions.
    let incomplete = index.unplaced().take(BACKLOG_BATCH).filter_map(|session| apps.session(session));
    let mut commands: Vec<_> = incomplete.filter_map(|session| placement.spread(session)).collect();
    let mut wake = |session: Generation, only_with_host: bool| {
        let host = match apps.session(session).filter(|it| loading.admits(it)) {
            Some(it) if apps.spec_of(it).spread.is_none() => placement.place(it).inspect(|_| loading.count(it)),
            Some(it) if only_with_host => return placement.spread(it).inspect(|_| loading.count(it)),
            _ => None,
        };
        (host.is_some() || !only_with_host).then_some(Command::Wake { session, host })
    };
    commands.extend(ready.difference(&due).filter_map(|it| wake(*it, true)).take(4 * BATCH));
    for session in woken {
        commands.extend(wake(session, false));
        // Each entry starts at most one child.
        let children = apps.session(session).map_or(0, |session| session.children.requested(BATCH));
        commands.extend((1..children).map(|_| Command::Wake { session, host: None }));
    }
    commands
}
