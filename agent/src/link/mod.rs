//! The link to the cluster: one stream to the current leader.
//!
//! Invariants
//! * a report is resent with the same request id on every new stream, until it is answered;
//! * the directives that follow the response to `hello` are complete: a session without one has ended for this agent;
//! * no worker runs without a lease: the keeper freezes all workers before the lease can end. They resume if the
//!   cluster confirms the lease. Otherwise they are killed, all sessions are dropped, and the agent continues as a new,
//!   empty instance;
//! * an agent exits when another process takes over its name;
//! * an agent belongs to one cluster, and attaches to no other.

mod cluster_identity;
mod endpoints;
mod lease;

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::Duration;

use rekindle_blobs::Blobs;
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Dialer;
use rekindle_os::load::Load;
use rekindle_processes::launcher::keeper::Keeper;
use rekindle_processes::local_event::{EventHook, LocalEvent};
use rekindle_proto::payload::decode_order;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as AgentMessageKind;
use rekindle_proto::v1::node_message::Kind as NodeMessageKind;
use rekindle_rpc::Client;
use rekindle_statemachine::apps::command::Host;
use rekindle_statemachine::effect::Order;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentId, AgentInstance, Generation, NodeId, SessionId, SessionKey};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::dispatch::{Engines, Uplink};
use crate::error::AgentError;
pub(crate) use cluster_identity::ClusterIdentity;
use endpoints::{Attached, Endpoints};
use lease::{Lease, Moment};

pub(crate) struct Link {
    agent: AgentId,
    instance: AgentInstance,
    /// The instance that was last granted a lease.
    held: Option<AgentInstance>,
    address: String,
    token: ClusterSecret,
    uplink: Uplink,
    identity: ClusterIdentity,
    labels: Vec<String>,
    capacity: Option<NonZeroU32>,
    endpoints: Endpoints,
    /// The client that the agent's other parts use. The link keeps its member list up to date.
    client: Client,
    engines: Engines,
    leader: watch::Sender<Option<NodeId>>,
    hook: EventHook,
    lease: Lease,
    initial_sync: Option<InitialSync>,
    /// The bytes received so far of a directive that spans several messages.
    partial: Vec<u8>,
    keeper: Keeper,
    blobs: Option<Blobs>,
    /// Responses to the leader's queries, waiting to be sent.
    answers: (mpsc::Sender<AgentMessageKind>, mpsc::Receiver<AgentMessageKind>),
    /// The last session for which the agent asked whether the cluster still knows it.
    last_queried: Option<SessionKey>,
}

/// How long an exiting agent tries to reach the leader, unless its host is overloaded.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Answers to the leader's queries that wait to be sent.
const ANSWER_QUEUE_CAPACITY: usize = 16;
/// The timeout for reading worker logs; the requester does not wait longer.
const LOG_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of ended sessions per lease renewal for which the agent asks whether the cluster still knows them.
const SESSIONS_PER_RENEWAL: usize = 16;

/// Tracks the outstanding directives that the leader sends at the start of a stream.
struct InitialSync {
    missing: u32,
    active: HashMap<SessionId, Generation>,
    /// Whether the on-disk data of all other sessions may be discarded too.
    settled: bool,
}

/// The parameters of a link.
pub(crate) struct LinkSetup {
    pub(crate) agent: AgentId,
    pub(crate) address: String,
    pub(crate) endpoints: Vec<String>,
    pub(crate) dialer: Dialer,
    pub(crate) client: Client,
    pub(crate) token: ClusterSecret,
    pub(crate) uplink: Uplink,
    /// The cluster that the agent belongs to.
    pub(crate) identity: ClusterIdentity,
    pub(crate) labels: Vec<String>,
    pub(crate) capacity: Option<NonZeroU32>,
    pub(crate) engines: Engines,
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    pub(crate) hook: EventHook,
    pub(crate) keeper: Keeper,
    pub(crate) blobs: Option<Blobs>,
}

/// Why a stream ended.
enum StreamEnd {
    /// The stream broke, or the leader is unresponsive: attach again.
    Broken,
    /// The cluster rejected this agent: attach again after a backoff.
    Refused,
    /// The lease may end before it can be renewed.
    Lapsed,
    /// The cluster ended the lease.
    Dismissed(String),
    /// The data on disk is an outdated copy.
    StaleDisk,
    /// Another process of this name has the lease, at this address.
    Superseded(String),
}

impl Link {
    pub(crate) fn new(setup: LinkSetup) -> Self {
        let mut endpoints = Endpoints::new(&setup.endpoints, setup.dialer);
        endpoints.set_members(setup.identity.members());
        setup.client.learn_members(setup.identity.members());
        Link {
            agent: setup.agent,
            instance: new_instance(),
            held: None,
            address: setup.address,
            token: setup.token,
            uplink: setup.uplink,
            identity: setup.identity,
            labels: setup.labels,
            capacity: setup.capacity,
            endpoints,
            client: setup.client,
            engines: setup.engines,
            leader: setup.leader,
            hook: setup.hook,
            lease: Lease::default(),
            initial_sync: None,
            partial: Vec::new(),
            keeper: setup.keeper,
            answers: mpsc::channel(ANSWER_QUEUE_CAPACITY),
            last_queried: None,
            blobs: setup.blobs,
        }
    }

    /// Keeps the link up until this future is dropped, or the agent must stop.
    pub(crate) async fn run(&mut self) -> AgentError {
        loop {
            let hello = self.hello().await;
            let lapse = self.lapses_at();
            let end = tokio::select! {
                attached = self.endpoints.attach(&hello) => self.serve(attached).await,
                () = at(lapse) => StreamEnd::Lapsed,
            };
            match end {
                StreamEnd::Broken => self.endpoints.pause().await,
                StreamEnd::Refused => self.back_off().await,
                StreamEnd::Lapsed => self.suspend().await,
                StreamEnd::Dismissed(why) => {
                    self.reset_instance(&why).await;
                    self.endpoints.back_off().await;
                }
                StreamEnd::StaleDisk => {
                    tracing::warn!(
                        agent = %self.agent,
                        "the session data on disk is an outdated copy: it is discarded, and its roles roll back as \
                         if the disk were lost"
                    );
                    self.uplink.store.start_over().await;
                    self.endpoints.back_off().await;
                }
                StreamEnd::Superseded(address) => return AgentError::Superseded { agent: self.agent.clone(), address },
            }
        }
    }

    /// Gives up the lease, so that the cluster places no work on it. Every worker must be gone.
    pub(crate) async fn release(&mut self) {
        if self.held != Some(self.instance) {
            return;
        }
        let hello = v1::Hello { exiting: true, ..self.hello().await };
        if timeout(RELEASE_TIMEOUT * Load(hello.load).slowdown(), self.endpoints.attach(&hello)).await.is_err() {
            tracing::info!(agent = %self.agent, "no leader confirmed the shutdown; the lease will expire");
        }
    }

    async fn hello(&mut self) -> v1::Hello {
        v1::Hello {
            agent: self.agent.0.clone(),
            instance: self.instance.0,
            address: self.address.clone(),
            held_instance: self.held.map_or(0, |held| held.0),
            token: self.token.digits().to_vec(),
            store: self.uplink.store.id().0,
            labels: self.labels.clone(),
            capacity: self.capacity.map_or(0, NonZeroU32::get),
            cluster: self.identity.cluster().to_vec(),
            highest_level: Level::HIGHEST.0,
            load: self.measure_load(),
            blobs: self.blobs.as_ref().map(Blobs::url).unwrap_or_default().to_owned(),
            key: rekindle_net::encryption::fingerprint(),
            exiting: false,
            // A process that has held a lease has already had its disk checked.
            on_disk: if self.held.is_none() { self.uplink.store.reached().await } else { None },
        }
    }

    fn measure_load(&mut self) -> u32 {
        self.lease.load = Load::current();
        self.lease.load.0
    }

    /// When the workers must be frozen, unless they already are.
    fn lapses_at(&self) -> Option<Instant> {
        self.lease.lapses_at().filter(|_| !self.engines.deployment.mode().suspended)
    }

    /// Handles a lease that was not renewed in time: the keeper freezes the workers until the cluster decides their
    /// fate.
    async fn suspend(&mut self) {
        let load = Load::current();
        let cause = if load.is_overload() { format!(" (this host is overloaded: {load})") } else { String::new() };
        tracing::warn!(agent = %self.agent, "no leader renewed the lease in time{cause}: the workers are frozen until it is renewed");
        self.keeper.wake();
        self.engines.change_mode(|mode| mode.suspended = true).await;
        (self.hook)(&LocalEvent::Suspended);
    }

    /// Called when the lease is confirmed. Extends the keeper's deadline and resumes suspended sessions.
    async fn resume(&mut self) {
        self.extend_keeper_lease();
        if self.engines.deployment.mode().suspended {
            tracing::warn!(agent = %self.agent, "the lease was renewed: the workers resume");
            self.engines.change_mode(|mode| mode.suspended = false).await;
            (self.hook)(&LocalEvent::Resumed);
        }
    }

    /// Lets the workers run for as long as the lease does.
    fn extend_keeper_lease(&self) {
        if let Some(until) = self.lease.lapses_since_boot() {
            self.keeper.lease(until);
        }
    }

    /// Backs off, but no longer than until the lease lapses.
    async fn back_off(&mut self) {
        let lapse = self.lapses_at();
        tokio::select! {
            () = self.endpoints.back_off() => {}
            () = at(lapse) => {}
        }
    }

    /// Drops all sessions and continues as a new instance: the agent's roles now belong to other agents.
    async fn reset_instance(&mut self, why: &str) {
        tracing::warn!(agent = %self.agent, why, "the lease expired: all workers are killed");
        self.engines.clear().await;
        self.engines.change_mode(|mode| mode.suspended = false).await;
        self.uplink.clear();
        self.lease = Lease::default();
        self.instance = new_instance();
        (self.hook)(&LocalEvent::LeaseLost { why: why.to_owned() });
    }

    async fn serve(&mut self, attached: Attached) -> StreamEnd {
        let Attached { sender, mut receiver, first, hello_at, route } = attached;
        self.lease.attached(hello_at);
        self.uplink.pending.start_over();
        self.initial_sync = None;
        self.partial.clear();
        // This agent may have missed the end of its drain. If it is still being drained, the leader resends the directive.
        if self.engines.deployment.mode().draining {
            self.engines.change_mode(|mode| mode.draining = false).await;
        }
        if let Some(end) = self.handle_message(first).await {
            return end;
        }
        self.engines.apps.attach(Host { agent: self.agent.clone(), instance: self.instance }, route);
        loop {
            let renew_at = self.lease.renew_at(self.engines.runs_any());
            let renew = renew_at.is_some_and(|at| at <= Instant::now());
            let has_outgoing = renew || (self.lease.is_granted() && self.uplink.pending.has_unsent());
            tokio::select! {
                biased;
                () = at(self.lapses_at()) => {
                    if !self.lease.load.is_overload() {
                        return StreamEnd::Lapsed;
                    }
                    // The stream is probably intact, and a new one would repeat every directive.
                    self.suspend().await;
                }
                message = receiver.message() => match message {
                    Ok(Some(message)) => {
                        self.lease.on_message(Instant::now());
                        if let Some(end) = self.handle_message(message).await {
                            return end;
                        }
                    }
                    Ok(None) => return StreamEnd::Broken,
                    Err(status) => {
                        return if self.endpoints.learn(&status) { StreamEnd::Refused } else { StreamEnd::Broken };
                    }
                },
                place = sender.reserve(), if has_outgoing => match place {
                    Ok(place) => self.send_message(place, renew),
                    Err(_) => return StreamEnd::Broken,
                },
                Some(answer) = self.answers.1.recv() => {
                    // Drop the response if the stream is full: renewals and reports matter more.
                    let _ = sender.try_send(v1::AgentMessage { kind: Some(answer) });
                }
                Some(()) = self.uplink.accept() => {}
                () = at(renew_at), if !renew => {}
                () = at(self.lease.overdue_at()) => {
                    tracing::debug!(agent = %self.agent, "the leader does not respond");
                    self.endpoints.avoid_current();
                    return StreamEnd::Broken;
                }
            }
        }
    }

    fn send_message(&mut self, place: mpsc::Permit<'_, v1::AgentMessage>, renew: bool) {
        let now = Instant::now();
        let kind = if renew {
            let kept = self.engines.deployment.ended_logs(self.last_queried.as_ref(), SESSIONS_PER_RENEWAL);
            self.last_queried = kept.last().cloned();
            let named =
                |(session, generation): SessionKey| v1::KeptSession { session: session.0, generation: generation.0 };
            let kept = kept.into_iter().map(named).collect();
            Some(AgentMessageKind::Renew(v1::Renew {
                number: self.lease.renew(Moment::now()),
                kept,
                load: self.measure_load(),
                key_problem: self.blobs.as_ref().map(Blobs::key_problem).unwrap_or_default(),
            }))
        } else {
            self.uplink.pending.send_next(now.into_std()).map(AgentMessageKind::Command)
        };
        if kind.is_some() {
            place.send(v1::AgentMessage { kind });
        }
    }

    async fn handle_message(&mut self, message: v1::NodeMessage) -> Option<StreamEnd> {
        match message.kind {
            Some(NodeMessageKind::Granted(granted)) => {
                self.lease.granted(granted.number, granted.ttl_ms, Instant::now());
                self.set_leader(NodeId(granted.node_id));
                self.held = Some(self.instance);
                // Running workers continue while the directives arrive, which may be many. Frozen workers wait for
                // them.
                if !self.engines.deployment.mode().suspended {
                    self.extend_keeper_lease();
                }
                if let Some(blobs) = &self.blobs {
                    if granted.number == 0 {
                        blobs.set_cluster(&granted.cluster);
                    }
                    blobs.set_keys_in_use(granted.agent_keys);
                }
                if !granted.members.is_empty() {
                    self.endpoints.set_members(&granted.members);
                    self.client.learn_members(&granted.members);
                    self.identity.set_members(granted.members);
                }
                for v1::KeptSession { session, generation } in granted.forgotten {
                    self.engines.deployment.archive().forget((SessionId(session), Generation(generation)));
                }
                if granted.number > 0 {
                    self.endpoints.reset_backoff();
                    if self.initial_sync.is_none() {
                        self.resume().await;
                    }
                } else {
                    self.identity.adopt(&granted.cluster).await;
                    self.initial_sync = Some(InitialSync {
                        missing: granted.outstanding,
                        active: HashMap::new(),
                        settled: granted.settled,
                    });
                    self.finish_initial_sync().await;
                }
            }
            Some(NodeMessageKind::Begun(partial)) => self.partial.extend(partial.order),
            Some(NodeMessageKind::Order(order)) => {
                self.partial.extend(order.order);
                match decode_order(&v1::AgentOrder { order: std::mem::take(&mut self.partial), ..order }) {
                    Ok(order) => self.order(order).await,
                    Err(error) => tracing::error!(%error, "cannot decode a directive"),
                }
            }
            Some(NodeMessageKind::Reply(reply)) => self.uplink.answered(&reply, &self.engines, &self.hook).await,
            Some(NodeMessageKind::Dismissed(dismissed)) => {
                return Some(match dismissed.superseded_by {
                    Some(newer) => StreamEnd::Superseded(newer.address),
                    None if dismissed.disk_is_older => StreamEnd::StaleDisk,
                    None => StreamEnd::Dismissed(dismissed.reason),
                });
            }
            Some(NodeMessageKind::Assignment(duty)) => {
                self.engines.change_mode(|mode| mode.draining = duty.draining).await;
            }
            Some(NodeMessageKind::Describe(describe)) => self.describe(describe),
            Some(NodeMessageKind::AskLogs(asked)) => self.read_logs(asked),
            None => tracing::debug!("a message of an unknown kind is ignored"),
        }
        None
    }

    /// Handles a query for the status of a session's roles. The session responds asynchronously.
    fn describe(&self, describe: v1::Describe) {
        let number = describe.number;
        let (engines, sender) = (self.engines.clone(), self.answers.0.clone());
        tokio::spawn(async move {
            let roles = engines.deployment.describe(describe).await;
            // Drop the response if the queue is full; the requester times out soon.
            let _ = sender.try_send(AgentMessageKind::Description(v1::Description { number, roles }));
        });
    }

    /// Handles a query for worker logs, which are read from disk asynchronously.
    fn read_logs(&self, asked: v1::AskLogs) {
        let v1::AskLogs { number, session, generation, from } = asked;
        let (archive, sender) = (self.engines.deployment.archive().clone(), self.answers.0.clone());
        tokio::spawn(async move {
            let read = archive.read((SessionId(session), Generation(generation)), from);
            if let Ok(processes) = timeout(LOG_READ_TIMEOUT, read).await {
                // Drop the response if the queue is full; the requester times out soon.
                let _ = sender.try_send(AgentMessageKind::Logs(v1::Logs { number, processes }));
            }
        });
    }

    async fn order(&mut self, order: Order) {
        if let Some(initial_sync) = &mut self.initial_sync {
            initial_sync.missing = initial_sync.missing.saturating_sub(1);
            initial_sync.active.insert(order.session.clone(), order.generation);
        }
        self.engines.deployment.order(order).await;
        self.finish_initial_sync().await;
    }

    /// Once every outstanding directive has arrived, stops the sessions that received none.
    async fn finish_initial_sync(&mut self) {
        if let Some(initial_sync) = self.initial_sync.take_if(|initial_sync| initial_sync.missing == 0) {
            self.engines.deployment.keep(&initial_sync.active, initial_sync.settled).await;
            self.resume().await;
        }
    }

    fn set_leader(&self, node: NodeId) {
        let changed = self.leader.send_if_modified(|leader| leader.replace(node) != Some(node));
        if changed {
            (self.hook)(&LocalEvent::LeaderChanged { node });
        }
    }
}

/// A random instance id. Never 0, which means none.
fn new_instance() -> AgentInstance {
    AgentInstance(rand::random_range(1..=u64::MAX))
}

async fn at(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
