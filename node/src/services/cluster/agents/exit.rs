//! Ends the lease of an agent whose process has exited, and delays uncordoning a disconnected agent, so that no work is assigned to a dead
//! one.

use rekindle_model::cluster::leases::Duty;
use rekindle_model::ids::AgentId;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use tokio::time::Instant;

use crate::leases::{Holder, Leases};
use crate::raft::consensus::Consensus;
use crate::state::hub::Hub;
use crate::state::replica::Replica;

/// Ends a lease under which no worker runs any more.
pub(super) async fn end_lease(consensus: &Consensus, leases: &Leases, holder: Holder) -> Result<(), RequestError> {
    leases.revoke(holder.clone(), Instant::now());
    let (agent, instance) = holder;
    // A rejection means that the lease has already ended.
    consensus.propose(None, EntryCommand::ExpireAgent { agent, instance }).await.map(drop)
}

/// Delays an uncordon while the agent holds a lease without being connected: its process may have exited without notice, as those of
/// the previous release do. The client retries until the agent connects or the lease runs out.
pub(in crate::services) async fn before_uncordon(
    (consensus, replica): (&Consensus, &Replica),
    (leases, hub): (&Leases, &Hub),
    agent: &AgentId,
) -> Result<(), RequestError> {
    consensus.leading()?;
    let instance = {
        let state = replica.machine();
        state.state().agent(agent).filter(|_| state.state().duty(agent) != Duty::Open).map(|known| known.instance)
    };
    let Some(instance) = instance.filter(|_| !hub.agents().contains(agent)) else { return Ok(()) };
    let holder = (agent.clone(), instance);
    if leases.close(&holder, Instant::now()) {
        return end_lease(consensus, leases, holder).await;
    }
    Err(RequestError::Overloaded {
        what: format!("waiting for agent `{agent}` to reconnect, or for its lease to expire"),
    })
}
