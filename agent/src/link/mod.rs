//! Maintains the agent's stream to the cluster's current leader, on which it obtains and renews its lease. It reconnects when the stream
//! ends, and has the workers frozen if the lease is not renewed in time.
//!
//! Invariants
//! * no worker runs without a lease: the keeper freezes all workers before the lease can end. They resume if the
//!   cluster confirms the lease. Otherwise they are killed, all sessions are dropped, and the agent continues as a new,
//!   empty instance;
//! * an agent exits when another process takes over its name;
//! * an agent belongs to one cluster, and attaches to no other.

mod cluster_identity;
mod endpoints;
pub(crate) mod events;
mod lease;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use cluster_identity::ClusterIdentity;
use futures::FutureExt;
use rekindle_blobs::Blobs;
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::{AgentId, AgentInstance, NodeId};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Dialer;
use rekindle_os::load::Load;
use rekindle_processes::launcher::keeper::Keeper;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as AgentMessageKind;
use rekindle_proto::v1::node_message::Kind as NodeMessageKind;
use rekindle_rpc::Client;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use self::endpoints::{Attached, Endpoints};
use self::events::{EventHook, LocalEvent};
use self::lease::{Lease, Moment};
use crate::error::AgentError;
use crate::shell::Apps;

pub(crate) struct Link {
    agent: AgentId,
    instance: AgentInstance,
    /// The instance that was last granted a lease.
    held: Option<AgentInstance>,
    address: String,
    token: ClusterSecret,
    identity: ClusterIdentity,
    labels: Vec<String>,
    endpoints: Endpoints,
    /// The client that the agent's other parts use. The link keeps its member list up to date.
    client: Client,
    apps: Arc<Apps>,
    leader: watch::Sender<Option<NodeId>>,
    hook: EventHook,
    lease: Lease,
    /// The workers are frozen, because the lease was not renewed in time.
    is_suspended: bool,
    keeper: Keeper,
    blobs: Option<Blobs>,
}

/// How long an exiting agent tries to reach the leader, unless its host is overloaded.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a link.
pub(crate) struct LinkSetup {
    pub(crate) agent: AgentId,
    pub(crate) address: String,
    pub(crate) endpoints: Vec<String>,
    pub(crate) dialer: Dialer,
    pub(crate) client: Client,
    pub(crate) token: ClusterSecret,
    /// The cluster that the agent belongs to.
    pub(crate) identity: ClusterIdentity,
    pub(crate) labels: Vec<String>,
    pub(crate) apps: Arc<Apps>,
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
    /// Another process of this name has the lease, at this address.
    Superseded(String),
    /// This direct stream has replaced a relayed one.
    Replaced(Box<Attached>),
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
            identity: setup.identity,
            labels: setup.labels,
            endpoints,
            client: setup.client,
            apps: setup.apps,
            leader: setup.leader,
            hook: setup.hook,
            lease: Lease::default(),
            is_suspended: false,
            keeper: setup.keeper,
            blobs: setup.blobs,
        }
    }

    /// Keeps the link up until this future is dropped, or the agent must stop.
    pub(crate) async fn run(&mut self) -> AgentError {
        let mut next = None;
        loop {
            let end = match next.take() {
                Some(attached) => self.serve(attached).await,
                None => self.attach_and_serve().await,
            };
            match end {
                StreamEnd::Replaced(attached) => {
                    self.endpoints.adopt(&attached);
                    next = Some(*attached);
                }
                StreamEnd::Broken => self.endpoints.pause().await,
                StreamEnd::Refused => self.back_off().await,
                StreamEnd::Lapsed => self.suspend(),
                StreamEnd::Dismissed(why) => {
                    self.reset_instance(&why).await;
                    self.endpoints.back_off().await;
                }
                StreamEnd::Superseded(address) => return AgentError::Superseded { agent: self.agent.clone(), address },
            }
        }
    }

    async fn attach_and_serve(&mut self) -> StreamEnd {
        let hello = self.hello();
        let lapse = self.lapses_at();
        tokio::select! {
            attached = self.endpoints.attach(&hello) => self.serve(attached).await,
            () = at(lapse) => StreamEnd::Lapsed,
        }
    }

    /// Gives up the lease, so that the cluster places no work on it. Every worker must be gone.
    pub(crate) async fn release(&mut self) {
        if self.held != Some(self.instance) {
            return;
        }
        let hello = v1::Hello { exiting: true, ..self.hello() };
        if timeout(RELEASE_TIMEOUT * Load(hello.load).slowdown(), self.endpoints.attach(&hello)).await.is_err() {
            tracing::info!(agent = %self.agent, "no leader confirmed the shutdown; the lease will expire");
        }
    }

    fn hello(&mut self) -> v1::Hello {
        v1::Hello {
            agent: self.agent.0.clone(),
            instance: self.instance.0,
            address: self.address.clone(),
            held_instance: self.held.map_or(0, |held| held.0),
            token: self.token.digits().to_vec(),
            labels: self.labels.clone(),
            capacity: 0,
            cluster: self.identity.cluster().to_vec(),
            highest_level: Level::HIGHEST.0,
            load: self.measure_load(),
            blobs: self.blobs.as_ref().map_or_default(Blobs::url).to_owned(),
            key: rekindle_net::encryption::fingerprint(),
            exiting: false,
        }
    }

    fn measure_load(&mut self) -> u32 {
        self.lease.load = Load::current();
        self.lease.load.0
    }

    /// When the workers must be frozen, unless they already are.
    fn lapses_at(&self) -> Option<Instant> {
        self.lease.lapses_at().filter(|_| !self.is_suspended)
    }

    /// Handles a lease that was not renewed in time: the keeper freezes the workers until the cluster decides their
    /// fate.
    fn suspend(&mut self) {
        let load = Load::current();
        let cause = if load.is_overload() { format!(" (this host is overloaded: {load})") } else { String::new() };
        tracing::warn!(agent = %self.agent, "no leader renewed the lease in time{cause}: the workers are frozen until it is renewed");
        self.keeper.wake();
        self.is_suspended = true;
        (self.hook)(&LocalEvent::Suspended);
    }

    /// Called when the lease is confirmed. Extends the keeper's deadline and resumes suspended sessions.
    fn resume(&mut self) {
        if let Some(until) = self.lease.lapses_since_boot() {
            self.keeper.lease(until);
        }
        if self.is_suspended {
            tracing::warn!(agent = %self.agent, "the lease was renewed: the workers resume");
            self.is_suspended = false;
            (self.hook)(&LocalEvent::Resumed);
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
        self.apps.clear().await;
        self.is_suspended = false;
        self.lease = Lease::default();
        self.instance = new_instance();
        (self.hook)(&LocalEvent::LeaseLost { why: why.to_owned() });
    }

    async fn serve(&mut self, attached: Attached) -> StreamEnd {
        let may_be_relayed = attached.may_be_relayed();
        let Attached { sender, mut receiver, first, hello_at, route, .. } = attached;
        self.lease.attached(hello_at);
        // This agent may have missed the end of its drain. If it is still being drained, the leader resends the directive.
        self.apps.set_draining(false);
        if let Some(end) = self.handle_message(first).await {
            return end;
        }
        self.apps.attach(Host { agent: self.agent.clone(), instance: self.instance }, route);
        let hello = self.hello();
        let mut shortcut = if may_be_relayed { self.endpoints.shortcut(hello) } else { std::future::pending().boxed() };
        loop {
            let renew_at = self.lease.renew_at(self.apps.session_count() > 0);
            let renew = renew_at.is_some_and(|at| at <= Instant::now());
            tokio::select! {
                biased;
                () = at(self.lapses_at()) => {
                    if !self.lease.load.is_overload() {
                        return StreamEnd::Lapsed;
                    }
                    // The stream is probably intact, and a new one would add to the load.
                    self.suspend();
                }
                direct = &mut shortcut => return StreamEnd::Replaced(Box::new(direct)),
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
                place = sender.reserve(), if renew => match place {
                    Ok(place) => self.renew(place),
                    Err(_) => return StreamEnd::Broken,
                },
                () = at(renew_at), if !renew => {}
                () = at(self.lease.overdue_at()) => {
                    tracing::debug!(agent = %self.agent, "the leader does not respond");
                    self.endpoints.avoid_current();
                    return StreamEnd::Broken;
                }
            }
        }
    }

    fn renew(&mut self, place: mpsc::Permit<'_, v1::AgentMessage>) {
        let renew = v1::Renew {
            number: self.lease.renew(Moment::now()),
            load: self.measure_load(),
            key_problem: self.blobs.as_ref().map_or_default(Blobs::key_problem),
        };
        place.send(v1::AgentMessage { kind: Some(AgentMessageKind::Renew(renew)) });
    }

    async fn handle_message(&mut self, message: v1::NodeMessage) -> Option<StreamEnd> {
        match message.kind {
            Some(NodeMessageKind::Granted(granted)) => {
                self.lease.granted(granted.number, granted.ttl_ms, Instant::now());
                self.set_leader(NodeId(granted.node_id));
                self.held = Some(self.instance);
                self.resume();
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
                if granted.number > 0 {
                    self.endpoints.reset_backoff();
                } else {
                    self.identity.adopt(&granted.cluster).await;
                }
            }
            Some(NodeMessageKind::Dismissed(dismissed)) => {
                return Some(match dismissed.superseded_by {
                    Some(newer) => StreamEnd::Superseded(newer.address),
                    None => StreamEnd::Dismissed(dismissed.reason),
                });
            }
            Some(NodeMessageKind::Assignment(duty)) => self.apps.set_draining(duty.draining),
            None => tracing::debug!("a message of an unknown kind is ignored"),
        }
        None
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
