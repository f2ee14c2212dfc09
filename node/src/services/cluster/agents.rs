//! Serves the stream on which an agent holds its lease: admits the agent, registers it in the log, and grants the lease.
//!
//! Invariants
//! * only the leader has such streams, and it closes them when it loses leadership;
//! * a lease is granted only while no other node can be leader;
//! * a running lease can be taken over only with its holder's token, even after a change of leader.

mod attached;
pub(crate) mod exit;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use rekindle_model::cluster::access::TokenDigest;
use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, StoreId};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::secret::same;
use rekindle_os::load::Load;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1::agent_message::Kind as FromAgent;
use rekindle_proto::v1::node_message::Kind as FromNode;
use rekindle_proto::v1::{self, agents_server};
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code, Request, Response, Status, Streaming};

use self::attached::Attached;
use super::keys;
use super::observer::Observed;
use crate::leases::{Holder, Leases};
use crate::membership::feature_level::Levels;
use crate::membership::participation::{ClusterIdentity, Participation};
use crate::membership::peer_info::level_from_wire;
use crate::raft::consensus::Consensus;
use crate::runtime::clock::millis;
use crate::state::hub::{AgentSender, Hub, Message, dismissal};
use crate::state::replica::Replica;

/// How long a new stream may take to send its `hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Domain separation for the digest of an agent's token.
const TOKEN_CONTEXT: &str = "rekindle local supervisor's token";
const MAX_TOKEN_BYTES: usize = 64;

/// Serves agents.
#[derive(Clone)]
pub(crate) struct AgentsService {
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) levels: Arc<Levels>,
    pub(crate) observed: Arc<Observed>,
    pub(crate) log_throttle: LogThrottle,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) participation: Arc<Participation>,
}

impl agents_server::Agents for AgentsService {
    type AttachStream = BoxStream<'static, Message>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let admitted = self.admit(request.into_inner()).await;
        if let Err(status) = &admitted
            && status.code() == Code::InvalidArgument
            && self.log_throttle.is_due("agent")
        {
            tracing::warn!(reason = status.message(), "rejected an agent");
        }
        Ok(Response::new(admitted?))
    }
}

async fn hello(inbound: &mut Streaming<v1::AgentMessage>) -> Result<v1::Hello, Status> {
    let first = timeout(HELLO_TIMEOUT, inbound.message())
        .await
        .map_err(|_| RequestError::invalid("no hello came in time"))??;
    match first.and_then(|message| message.kind) {
        Some(FromAgent::Hello(hello)) if hello.token.len() > MAX_TOKEN_BYTES => {
            Err(RequestError::invalid(format!("a token has at most {MAX_TOKEN_BYTES} bytes")).into())
        }
        Some(FromAgent::Hello(hello)) => Ok(hello),
        _ => Err(RequestError::invalid("the first message of an agent is `hello`").into()),
    }
}

impl AgentsService {
    /// Handles an agent's hello, and returns the stream of messages to it.
    async fn admit(&self, mut inbound: Streaming<v1::AgentMessage>) -> Result<BoxStream<'static, Message>, Status> {
        let term = self.consensus.leading()?;
        let hello = hello(&mut inbound).await?;
        self.check_cluster(&hello.cluster)?;
        let (agent, instance) = (AgentId(hello.agent), AgentInstance(hello.instance));
        self.consensus.read_barrier().await?;
        if let Some(newer) = self.successor(&agent, [instance, AgentInstance(hello.held_instance)]) {
            return Ok(dismissed(Some(&newer)));
        }
        let revoked = self.leases.is_revoked(&(agent.clone(), instance));
        if revoked || (hello.held_instance == hello.instance && !self.holds_lease(&agent, instance)) {
            // The agent's workers are frozen and must not resume, because other agents may have their roles by now.
            return Ok(dismissed(None));
        }
        let token = (!hello.token.is_empty()).then(|| TokenDigest(blake3::derive_key(TOKEN_CONTEXT, &hello.token)));
        if hello.exiting {
            self.may_hold(&agent, instance, token)?;
            exit::end_lease(&self.consensus, &self.leases, (agent, instance)).await?;
            return Ok(dismissed(None));
        }
        // An agent from before the encryption keeps its lease until its own restart.
        if !self.holds_lease(&agent, instance) {
            keys::admit_agent(&self.observed, &agent, &hello.key)?;
        }
        self.consensus.await_served_level().await?;
        self.levels.admit_agent(&agent, instance, level_from_wire(hello.highest_level))?;
        self.leases.learn(self.replica.machine().lease_ttl_ms());
        self.may_hold(&agent, instance, token)?;
        let capacity = Some(hello.capacity).filter(|capacity| *capacity > 0);
        let traits = AgentProfile { labels: hello.labels.into_iter().collect(), capacity };
        let register = EntryCommand::RegisterAgent {
            agent: agent.clone(),
            instance,
            address: hello.address,
            store: StoreId::NONE,
            traits,
        };
        self.register(&agent, instance, register, token).await?;
        let holder = (agent, instance);
        if !self.leases.renew(holder.clone(), Instant::now()) {
            return Ok(dismissed(None));
        }
        self.leases.note_load(&holder, Load(hello.load));
        self.leases.note_blobs(&holder, hello.blobs);
        self.leases.note_key(&holder, hello.key);
        let (sender, messages) = AgentSender::new(instance);
        self.open(&holder, &sender)?;
        self.tasks.spawn(Attached { service: self.clone(), holder, term, sender }.serve(inbound));
        Ok(messages)
    }

    /// Refuses an agent of another cluster.
    fn check_cluster(&self, cluster: &[u8]) -> Result<(), RequestError> {
        let (theirs, own) = (ClusterIdentity::from_wire(cluster), self.participation.affiliation().identity());
        let (Some(theirs), Some(own)) = (theirs, own) else { return Ok(()) };
        if theirs == own {
            return Ok(());
        }
        Err(RequestError::Invalid {
            reason: "OTHER_CLUSTER",
            message: format!(
                "this agent belongs to cluster {theirs}, but this is cluster {own}, which was created separately or \
                 restored from a snapshot\n\
                 hint: if the other cluster no longer exists, stop this agent and start it with an empty --data-dir"
            ),
        })
    }

    /// The agent process that took over the lease from the instance `held`, if any.
    fn successor(&self, agent: &AgentId, [instance, held]: [AgentInstance; 2]) -> Option<Agent> {
        let state = self.replica.machine();
        let holder = state.state().agent(agent).filter(|_| held != AgentInstance::NONE)?;
        (holder.instance != instance && holder.instance != held).then(|| holder.clone())
    }

    /// Checks that this process may take a running lease: its own, or that of another process with the same data
    /// directory. Any other process must wait for the lease to expire.
    fn may_hold(
        &self,
        agent: &AgentId,
        instance: AgentInstance,
        token: Option<TokenDigest>,
    ) -> Result<(), RequestError> {
        let (known, shown) = {
            let machine = self.replica.machine();
            let Some(known) = machine.state().agent(agent).cloned() else { return Ok(()) };
            (known, machine.agent_token(agent).copied())
        };
        let holder = (agent.clone(), known.instance);
        let own = match shown {
            Some(shown) => token.is_some_and(|token| same(&shown.0, &token.0)),
            // A holder without a recorded token is identified by its instance.
            None => known.instance == instance,
        };
        // An expired lease is kept only until another process requests it.
        if own || self.leases.is_over(&holder, Instant::now()) {
            return Ok(());
        }
        Err(RequestError::Invalid {
            reason: "NAME_IN_USE",
            message: format!(
                "another agent named `{agent}` holds a lease: this one waits for it to expire\n\
                 hint: give each agent a unique name; to replace an agent, start with its --data-dir"
            ),
        })
    }

    /// Commits this agent instance as the lease holder, with its token, if it is not already. A registration that the
    /// state would reject does not enter the log.
    async fn register(
        &self,
        agent: &AgentId,
        instance: AgentInstance,
        register: EntryCommand,
        token: Option<TokenDigest>,
    ) -> Result<(), RequestError> {
        let mut commands = Vec::new();
        {
            let machine = self.replica.machine();
            if let EntryCommand::RegisterAgent { address, traits, .. } = &register {
                machine.admits(agent, instance, address, traits)?;
            }
            let holds = machine.state().agent(agent).is_some_and(|known| known.instance == instance);
            if !holds {
                commands.push((None, register));
            }
            if let Some(token) = token.filter(|token| !holds || machine.agent_token(agent) != Some(token)) {
                commands.push((None, EntryCommand::RecordAgentToken { agent: agent.clone(), instance, token }));
            }
        }
        if !commands.is_empty() {
            let mut answers = self.consensus.submit(commands).await?;
            while let Some(answer) = answers.next().await {
                match answer? {
                    // The agent has no lease yet, which is reported later.
                    EntryReply::Rejected(Rejection::UnknownAgent(_)) => {}
                    EntryReply::Rejected(rejection) => return Err(rejection.into()),
                    _ => {}
                }
            }
            if !self.holds_lease(agent, instance) {
                let what = "the sessions of this agent's previous run are still being updated".to_owned();
                return Err(RequestError::Overloaded { what });
            }
        }
        if !self.consensus.is_confirmed().await {
            return Err(RequestError::NotLeader { leader: None });
        }
        Ok(())
    }

    fn holds_lease(&self, agent: &AgentId, instance: AgentInstance) -> bool {
        self.replica.machine().state().agent(agent).is_some_and(|known| known.instance == instance)
    }

    /// Grants the lease. Holds the state lock, so that no later dismissal or change of duty is missed.
    fn open(&self, holder: &Holder, sender: &AgentSender) -> Result<(), RequestError> {
        let (agent, instance) = holder;
        let state = self.replica.machine();
        if state.state().agent(agent).is_none_or(|known| known.instance != *instance) {
            return Err(Rejection::UnknownAgent(agent.clone()).into());
        }
        let cluster = self.participation.affiliation().identity().map_or_default(ClusterIdentity::to_wire);
        sender.grant(v1::Granted { cluster, ..self.grant(&state, holder) });
        if state.state().duty(agent) == Duty::Draining {
            sender.assign(Duty::Draining);
        }
        self.hub.attach(agent, sender);
        Ok(())
    }

    /// The fields that every grant has.
    fn grant(&self, machine: &StateMachine, holder: &Holder) -> v1::Granted {
        v1::Granted {
            ttl_ms: millis(self.leases.ttl()),
            node_id: self.consensus.id().0,
            members: self.consensus.member_endpoints(),
            agent_keys: keys::of_agents(machine, &self.leases, holder),
            ..v1::Granted::default()
        }
    }
}

/// The stream for an agent whose lease has ended: only a dismissal.
fn dismissed(superseded_by: Option<&Agent>) -> BoxStream<'static, Message> {
    let kind = Some(FromNode::Dismissed(dismissal(superseded_by)));
    stream::iter([Ok(v1::NodeMessage { kind })]).boxed()
}
