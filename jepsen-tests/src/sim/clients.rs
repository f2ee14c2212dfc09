//! The workload: the same as the harness runs against real processes, plus a final read of every name.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::{try_join_all, try_join3};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_rpc::Client;

use super::agent::{Agent, Ledger};
use super::coverage::Coverage;
use super::invariants::{APPS, CLIENTS};
use super::machine::Machine;
use super::network::{Net, endpoint};
use super::setting::Scenario;
use super::violation::broken;
use crate::checkers::CheckResult;
use crate::checkers::names::Call;
use crate::history::Outcome;
use crate::load::apps::Orders;
use crate::load::apps::revisions::Workers;
use crate::load::commands::{Clients, History, NameOperation};
use crate::schedule::SeededRng;

const AGENTS: [&str; 2] = ["east", "west"];
const CONCURRENT_APP_SESSIONS: usize = 3;

/// The clients, on their own machine.
pub(super) struct Load {
    clients: Clients,
    count: u32,
    apps: Option<(Orders, Ledger)>,
    ended: TaskResult,
    operating: Arc<AtomicBool>,
    /// The history so far.
    pub(super) heard: Vec<NameOperation>,
}

/// A task's result, once it has finished.
type TaskResult = Arc<Mutex<Option<anyhow::Result<()>>>>;

impl Load {
    pub(super) fn begin(machine: &mut Machine, net: &Net, at: usize, setting: &Scenario, seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let ended = TaskResult::default();
        // A machine's clocks only take effect once it runs a program.
        machine.start(std::future::ready(()));
        let clients = Clients {
            endpoints: (0..setting.nodes).map(endpoint).collect(),
            secret: ClusterSecret::generate(),
            transport: Transport::over(net.card(at)),
            seed,
            duration: Duration::from_secs(10),
            history: Arc::new(History::new(Instant::now())),
            stop,
        };
        let apps = setting.has_orders.then(|| start_agents(machine, &clients));
        let orders = apps.as_ref().map(|(orders, _)| orders.clone());
        let load = Load {
            apps,
            clients: clients.clone(),
            count: setting.clients,
            ended,
            operating: Arc::default(),
            heard: Vec::new(),
        };
        let count = setting.clients;
        load.run(machine, async move {
            clients.deploy().await?;
            let orders = try_join_all(orders.map(|orders| orders.run(CONCURRENT_APP_SESSIONS)));
            try_join3(clients.repeat_themselves(), clients.clone().run(count), orders).await.map(drop)
        });
        load
    }

    /// Starts agents without the orders of the usual workload.
    pub(super) fn add_agents(&self, machine: &mut Machine) {
        start_agents(machine, &self.clients);
    }

    pub(super) fn secret(&self) -> ClusterSecret {
        self.clients.secret.clone()
    }

    fn run(&self, machine: &mut Machine, task: impl Future<Output = anyhow::Result<()>> + Send + 'static) {
        let ended = Arc::clone(&self.ended);
        *ended.lock().unwrap_or_else(PoisonError::into_inner) = None;
        machine.spawn(async move {
            let outcome = task.await;
            *ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome);
        });
    }

    /// Runs an operator task alongside the clients.
    pub(super) fn operate<F>(&self, machine: &mut Machine, task: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let client = self.clients.client().unwrap_or_else(|error| broken(CLIENTS, error.to_string()));
        let (task, operating) = (task(client), Arc::clone(&self.operating));
        operating.store(true, Ordering::Relaxed);
        machine.spawn(async move {
            task.await;
            operating.store(false, Ordering::Relaxed);
        });
    }

    /// Whether the operator task is still running.
    pub(super) fn is_operating(&self) -> bool {
        self.operating.load(Ordering::Relaxed)
    }

    /// Appends newly completed operations to the history and returns them.
    pub(super) fn listen(&mut self) -> &[NameOperation] {
        let known = self.heard.len();
        self.heard.extend(self.clients.history.take());
        &self.heard[known..]
    }

    /// Whether the workload has finished.
    pub(super) fn has_ended(&self) -> bool {
        match &*self.ended.lock().unwrap_or_else(PoisonError::into_inner) {
            None => false,
            Some(Ok(())) => true,
            Some(Err(error)) => broken(CLIENTS, format!("{error:#}")),
        }
    }

    /// Stops the clients.
    pub(super) fn stop(&self) {
        self.clients.stop.store(true, Ordering::Relaxed);
    }

    /// Runs the checkers of app sessions, if there are any.
    pub(super) fn check_apps(&self, coverage: &mut Coverage) {
        let Some((orders, ledger)) = &self.apps else { return };
        let (observations, ledger) =
            (orders.observations().clone(), ledger.lock().unwrap_or_else(PoisonError::into_inner));
        for (checker, result) in observations.check(&ledger) {
            if let CheckResult::Violated(findings) = result {
                broken(APPS, format!("{checker}: {}", findings.join("; ")));
            }
        }
        for end in observations.orders.values().filter_map(|order| order.views.last()) {
            coverage.app_sessions += 1;
            coverage.app_recoveries += end.recoveries as u64;
        }
    }

    /// Reads every name that was used.
    pub(super) fn look_at_all(&self, machine: &mut Machine) {
        let names: BTreeSet<String> = self.heard.iter().map(|asked| asked.call.name().to_owned()).collect();
        let (clients, number) = (self.clients.clone(), self.count);
        self.run(machine, async move {
            let client = clients.client()?;
            for name in names {
                clients.carry_out(&client, number, Call::Get { name }).await?;
            }
            Ok(())
        });
    }
}

/// Starts the agents. Returns the clients of the app sessions, and the ledger of the agents' workers.
fn start_agents(machine: &mut Machine, clients: &Clients) -> (Orders, Ledger) {
    let (ledger, mut dice) = (Ledger::default(), SeededRng::new(clients.seed));
    for name in AGENTS {
        machine.spawn(Agent::new(name, clients.clone(), Arc::clone(&ledger), SeededRng::new(dice.roll())).run());
    }
    let client = clients.client().unwrap_or_else(|error| broken(CLIENTS, error.to_string()));
    (Orders::new(client, Workers::Models, PathBuf::new(), clients.seed, Arc::clone(&clients.stop)), ledger)
}

/// Whether the operation is a write that a log entry applied or rejected.
pub(super) fn is_acknowledged(asked: &NameOperation) -> bool {
    matches!(asked.outcome, Outcome::Known(_)) && !matches!(asked.call, Call::Get { .. })
}
