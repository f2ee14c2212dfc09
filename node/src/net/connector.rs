//! Declares the trait through which a node opens gRPC channels to other nodes.

use rekindle_net::transport::Transport;
use tonic::transport::{Channel, Endpoint};

/// Opens channels to nodes.
pub trait Connector: Send + Sync + 'static {
    /// A channel that connects on first use, and reconnects as needed.
    fn connect(&self, endpoint: Endpoint) -> Channel;
}

impl Connector for Transport {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        self.connect_lazy(&endpoint)
    }
}
