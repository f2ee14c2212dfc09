//! Defines the errors for which an agent does not start, or cannot continue.

use std::io;
use std::path::PathBuf;

use rekindle_model::ids::AgentId;
use rekindle_model::reply::Rejection;
use rekindle_net::secret::SecretError;
use rekindle_rpc::ClientError;

/// Why an agent does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// No node endpoint is configured.
    #[error("an agent needs the endpoint of at least one node")]
    NoEndpoints,
    /// A node's endpoint is invalid.
    #[error(transparent)]
    Endpoint(ClientError),
    /// The cluster would refuse it: the name or the address is not well-formed.
    #[error(transparent)]
    Refused(Rejection),
    /// The declared resources contradict its environment.
    #[error("{0}")]
    Resources(String),
    /// The data directory cannot be used.
    #[error("cannot use the data directory `{}`: {source}", .folder.display())]
    DataDir {
        /// The data directory.
        folder: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The agent's token file cannot be used.
    #[error("{0}\nhint: remove the file to continue; the agent then waits for its previous lease to expire")]
    Token(SecretError),
    /// The key of the data directory is missing or wrong.
    #[error("cannot open the data directory `{}`: {reason}", .folder.display())]
    Key {
        folder: PathBuf,
        /// Which key it needs.
        reason: String,
    },
    /// The blob store cannot be used.
    #[error("cannot use the blob store {url}: {reason}")]
    Blobs {
        /// The store's URL, as configured.
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// Another process uses the data directory.
    #[error("the data directory `{}` is in use by another agent", .folder.display())]
    DataDirInUse {
        /// The data directory.
        folder: PathBuf,
    },
    /// The listener does not work.
    #[error("cannot listen: {0}")]
    Listen(#[source] io::Error),
    /// The kernel or the container lacks something that workers need.
    #[error(transparent)]
    Host(io::Error),
    /// The keeper does not start.
    #[error("cannot start the keeper process: {0}")]
    Keeper(#[source] io::Error),
}

/// Why a running agent cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentError {
    /// Another process of the same name holds the lease; every worker here is killed.
    #[error(
        "another agent named `{agent}` took over from {address}; all workers of this agent were stopped\n\
         hint: give each agent of a cluster a unique name"
    )]
    Superseded {
        agent: AgentId,
        /// The other process's address.
        address: String,
    },
    /// The server for other agents and attached workers failed.
    #[error("cannot accept connections any more: {0}")]
    Serving(String),
}
