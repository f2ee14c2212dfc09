//! Operator actions that run concurrently with faults: removing and replacing nodes.

use std::time::Duration;

use rekindle_proto::v1::{GetStatusRequest, NodeRole};
use rekindle_rpc::Client;
use tokio::time::sleep;

use super::network::endpoint;

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Replaces a machine's node if it `is_lost`, and otherwise removes it. Returns once a new node there is a voter.
pub(super) async fn renew(client: Client, at: usize, is_lost: bool) {
    let (old, endpoint) = (at as u64 + 1, endpoint(at));
    loop {
        if let Ok(status) = client.get_status(GetStatusRequest::default()).await {
            // Errors are ignored: the next status shows whether the request took effect.
            match status.nodes.iter().find(|node| node.endpoint == endpoint) {
                Some(node) if node.id == old && is_lost => drop(client.replace_node(old, &endpoint).await),
                Some(node) if node.id == old => drop(client.remove_node(old).await),
                Some(node) if node.role() != NodeRole::Learner => return,
                Some(_) | None => {}
            }
        }
        sleep(RETRY_DELAY).await;
    }
}
