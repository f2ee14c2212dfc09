//! An agent for app sessions: the real engine and the real streams to the leader, with [models](super::roles) as workers.
//!
//! It runs on the clients' machine. Its workers crash at random, and so does the whole agent, until the clients stop.
//!
//! Invariant: the engine and the workers run only while the leader renews the lease promptly, so none of them outlives it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use rekindle_agent_core::{Effect, Engine, ProcessId};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime};
use rekindle_net::secret::Credential;
use rekindle_proto::batches::{self, Assembler};
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use rekindle_proto::v1::{self, agent_message, node_message};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Streaming;

use super::invariants::APPS;
use super::naps::Nap;
use super::roles::Instance;
use super::violation::broken;
use crate::checkers::apps::Entry;
use crate::load::commands::Clients;
use crate::schedule::SeededRng;

/// The lease renewal interval, and the timeout for the leader's reply. Three intervals are shorter than a lease.
const RENEW_INTERVAL: Duration = Duration::from_millis(800);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest time for which a worker's frames are in transit.
const MAX_WORKER_DELAY: Duration = Duration::from_millis(10);
/// One step in this many crashes its worker after the effect. One in `CRASHES_PER_RESTART` of those crashes the agent too.
const STEPS_PER_CRASH: usize = 6;
const CRASHES_PER_RESTART: usize = 4;

/// The external system of all simulated workers.
pub(super) type Ledger = Arc<Mutex<Vec<Entry>>>;

pub(super) struct Agent {
    clients: Clients,
    ledger: Ledger,
    dice: SeededRng,
    host: Host,
    has_held_lease: bool,
    engine: Engine,
    processes: BTreeMap<ProcessId, BTreeMap<InstanceId, Model>>,
    /// Frames in transit to the engine. All are delivered at `arrival`.
    in_transit: Vec<(ProcessId, Frame<FromWorker>)>,
    arrival: Option<Instant>,
}

enum Model {
    Order(Box<Instance>),
    Nap(Nap),
}

/// The two streams to a leader.
struct Link {
    renewals: UnboundedSender<v1::AgentMessage>,
    grants: Streaming<v1::NodeMessage>,
    reports: UnboundedSender<v1::BatchPiece>,
    directives: Streaming<v1::BatchPiece>,
}

impl Link {
    /// Sends a message to the leader. It is dropped if the stream has broken.
    fn send(&self, message: ToLeader) {
        for piece in batches::split(&[message]) {
            drop(self.reports.unbounded_send(piece));
        }
    }
}

impl Agent {
    pub(super) fn new(name: &str, clients: Clients, ledger: Ledger, dice: SeededRng) -> Self {
        let host = Host { agent: AgentId(name.to_owned()), instance: AgentInstance(1) };
        let (engine, processes, in_transit) = Default::default();
        Agent { clients, ledger, dice, host, has_held_lease: false, engine, processes, in_transit, arrival: None }
    }

    pub(super) async fn run(mut self) {
        loop {
            if let Some(link) = self.attach().await {
                self.serve(link).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Restarts the agent as a new instance, dropping its sessions and workers.
    fn restart(&mut self) {
        self.host.instance.0 += 1;
        (self.has_held_lease, self.engine, self.processes, self.in_transit) = Default::default();
    }

    async fn attach(&mut self) -> Option<Link> {
        let channel = self.clients.client().ok()?.find_leader().await.ok()?.channel;
        let credential = Credential::new(Some(&self.clients.secret));
        let hello = v1::Hello {
            agent: self.host.agent.0.clone(),
            instance: self.host.instance.0,
            address: format!("{}:1", self.host.agent),
            held_instance: if self.has_held_lease { self.host.instance.0 } else { 0 },
            token: self.clients.secret.digits().to_vec(),
            highest_level: Level::HIGHEST.0,
            ..Default::default()
        };
        let streams = async {
            let ((renewals, to_lease), (reports, to_host)) = (unbounded(), unbounded());
            renewals.unbounded_send(v1::AgentMessage { kind: Some(agent_message::Kind::Hello(hello)) }).ok()?;
            let mut agents = AgentsClient::with_interceptor(channel.clone(), credential.clone());
            let mut grants = agents.attach(to_lease).await.ok()?.into_inner();
            self.on_lease(&grants.message().await.ok()??)?;
            reports.unbounded_send(batches::split(&[ToLeader::Hello(self.host.clone())]).pop()?).ok()?;
            let mut hosts = AppHostsClient::with_interceptor(channel, credential);
            let directives = hosts.host(to_host).await.ok()?.into_inner();
            Some(Link { renewals, grants, reports, directives })
        };
        timeout(RENEW_INTERVAL, streams).await.ok()?
    }

    /// Returns whether the message renews the lease, or `None` if it ends the lease.
    fn on_lease(&mut self, message: &v1::NodeMessage) -> Option<bool> {
        if matches!(message.kind, Some(node_message::Kind::Dismissed(_))) {
            self.restart();
            return None;
        }
        let is_granted = matches!(message.kind, Some(node_message::Kind::Granted(_)));
        self.has_held_lease |= is_granted;
        Some(is_granted)
    }

    /// Returns when a stream has broken, a renewal is overdue, or the agent has crashed.
    async fn serve(&mut self, mut link: Link) -> Option<()> {
        link.send(ToLeader::Resources(None));
        let (mut assembler, mut renew_at) = (Assembler::default(), Instant::now() + RENEW_INTERVAL);
        let (mut number, mut is_renewed) = (0, true);
        loop {
            let deadline = self.advance(&link)?;
            let wake_at = deadline.into_iter().chain(self.arrival).fold(renew_at, Instant::min);
            tokio::select! {
                biased;
                message = link.grants.message() => is_renewed |= self.on_lease(&message.ok()??)?,
                piece = link.directives.message() => {
                    let directives: Option<Vec<ToAgent>> = assembler.add(&piece.ok()??).ok()?;
                    for directive in directives.into_iter().flatten() {
                        self.engine.handle_directive(directive, now());
                    }
                }
                () = sleep_until(wake_at) => {}
            }
            if renew_at <= Instant::now() {
                std::mem::take(&mut is_renewed).then_some(())?;
                (number, renew_at) = (number + 1, Instant::now() + RENEW_INTERVAL);
                let renew = agent_message::Kind::Renew(v1::Renew { number, ..Default::default() });
                link.renewals.unbounded_send(v1::AgentMessage { kind: Some(renew) }).ok()?;
            }
        }
    }

    /// Runs the engine until it is idle. Returns its next deadline, or `None` if the agent has crashed.
    #[expect(clippy::option_option, reason = "the caller passes a crash on with `?`")]
    fn advance(&mut self, link: &Link) -> Option<Option<Instant>> {
        if self.arrival.take_if(|at| *at <= Instant::now()).is_some() {
            for (process, frame) in std::mem::take(&mut self.in_transit) {
                self.engine.accept(process, frame, now());
            }
        }
        loop {
            let (effects, deadline) = self.engine.poll(now());
            if effects.is_empty() {
                let wait = |at: EntryTime| Duration::from_millis(at.0.saturating_sub(now().0).clamp(1, 60_000));
                return Some(deadline.map(|at| Instant::now() + wait(at)));
            }
            for effect in effects {
                match effect {
                    Effect::Spawn { process, .. } => {
                        self.processes.insert(process, BTreeMap::new());
                        let hello = FromWorker::Hello { protocol: VERSION, editions: <_>::default() };
                        self.emit(process, InstanceId(0), hello, Bytes::new());
                    }
                    Effect::Kill(process) => self.kill(process),
                    Effect::Write(process, frame) => self.write(process, &frame)?,
                    Effect::SendToLeader(message) => link.send(message),
                    _ => {}
                }
            }
        }
    }

    /// Delivers a frame to a worker, which may then crash. Returns `None` if the agent has crashed too.
    fn write(&mut self, process: ProcessId, frame: &Frame<ToWorker>) -> Option<()> {
        if let Err(error) = self.play(process, frame) {
            broken(APPS, format!("a worker cannot handle {frame:?}: {error}"));
        }
        let may_crash = matches!(frame.header, ToWorker::Run { .. }) && !self.clients.stop.load(Ordering::Relaxed);
        if may_crash && self.dice.below(STEPS_PER_CRASH) == 0 {
            if self.dice.below(CRASHES_PER_RESTART) == 0 {
                self.restart();
                return None;
            }
            self.kill(process);
        }
        Some(())
    }

    fn play(&mut self, process: ProcessId, frame: &Frame<ToWorker>) -> serde_json::Result<()> {
        let Some(instances) = self.processes.get_mut(&process) else { return Ok(()) };
        let header = serde_json::to_value(&frame.header)?;
        let body = if frame.body.is_empty() { Value::Null } else { serde_json::from_slice(&frame.body)? };
        let written = {
            let ledger = &mut self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
            let new =
                || if Nap::is_started_by(&header) { Model::Nap(Nap::default()) } else { Model::Order(Box::default()) };
            match instances.entry(frame.instance).or_insert_with(new) {
                Model::Order(instance) => instance.take((&header, &body), ledger, self.dice.roll())?,
                Model::Nap(nap) => nap.take(&header, &body),
            }
        };
        for (header, body) in written {
            let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
            self.emit(process, frame.instance, serde_json::from_value(header)?, body);
        }
        Ok(())
    }

    fn emit(&mut self, process: ProcessId, instance: InstanceId, header: FromWorker, body: Bytes) {
        self.in_transit.push((process, Frame { instance, header, body }));
        self.arrival.get_or_insert_with(|| Instant::now() + self.dice.between(Duration::ZERO, MAX_WORKER_DELAY));
    }

    fn kill(&mut self, process: ProcessId) {
        if self.processes.remove(&process).is_some() {
            self.in_transit.retain(|(from, _)| *from != process);
            self.engine.exited(process, "was killed", now());
        }
    }
}

/// Like a real agent, it reads the wall clock once.
fn now() -> EntryTime {
    static ORIGIN: LazyLock<(Instant, Duration)> =
        LazyLock::new(|| (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()));
    EntryTime((ORIGIN.1 + ORIGIN.0.elapsed()).as_millis().try_into().unwrap_or(u64::MAX))
}
