//! Serves a connected agent's stream on the leader: answers its requests to renew its lease, until the stream ends.

use rekindle_os::load::Load;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as FromAgent;
use tokio::time::Instant;
use tonic::Streaming;

use super::AgentsService;
use crate::leases::Holder;
use crate::raft::consensus::Leadership;
use crate::state::hub::AgentSender;

/// One attached agent.
pub(super) struct Attached {
    pub(super) service: AgentsService,
    pub(super) holder: Holder,
    pub(super) term: u64,
    pub(super) sender: AgentSender,
}

impl Attached {
    /// Runs until the agent disconnects, its lease ends, or this node loses leadership or stops.
    pub(super) async fn serve(self, inbound: Streaming<v1::AgentMessage>) {
        let mut leadership = self.service.consensus.leadership();
        // An error means that the node is stopping.
        let deposed = async { drop(leadership.wait_for(|now| *now != Leadership::Leading { term: self.term }).await) };
        let refusal = tokio::select! {
            biased;
            () = self.sender.over().cancelled() => None,
            () = self.service.stop.cancelled() => Some(RequestError::NotLeader { leader: None }),
            () = deposed => Some(self.service.consensus.not_leading()),
            handled = self.handle(inbound) => handled.err(),
        };
        let (agent, _) = &self.holder;
        if let Some(error) = refusal {
            tracing::info!(%agent, %error, "an agent's stream closed");
            self.sender.refuse(error);
        }
        self.service.hub.detach(agent, &self.sender);
    }

    async fn handle(&self, mut inbound: Streaming<v1::AgentMessage>) -> Result<(), RequestError> {
        while let Ok(Some(message)) = inbound.message().await {
            match message.kind {
                Some(FromAgent::Renew(renew)) => self.renew(renew).await,
                Some(FromAgent::Hello(_)) => return Err(RequestError::invalid("`hello` may be sent only once")),
                // An agent of another release repeats its message on every stream, so a refusal would cost it its lease.
                None => {}
            }
        }
        Ok(())
    }

    /// Renews the lease. Sends no grant if this node's leadership is unconfirmed, or the lease has ended.
    async fn renew(&self, v1::Renew { number, load, key_problem }: v1::Renew) {
        let Attached { service, holder, .. } = self;
        service.leases.note_load(holder, Load(load));
        service.leases.note_key_problem(holder, key_problem);
        if service.consensus.is_confirmed().await
            && service.holds_lease(&holder.0, holder.1)
            && service.leases.renew(holder.clone(), Instant::now())
        {
            self.sender.grant(v1::Granted { number, ..service.grant(&service.replica.machine(), holder) });
        }
    }
}
