//! Why an agent does not start, or cannot go on.

use std::io;
use std::path::PathBuf;

use rekindle_net::secret::SecretError;
use rekindle_rpc::ClientError;
use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::ids::AgentId;

/// Why an agent does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// There is no node to talk to.
    #[error("an agent needs the endpoint of at least one node")]
    NoEndpoints,
    /// A node's endpoint is none.
    #[error(transparent)]
    Endpoint(ClientError),
    /// The cluster would refuse it: the name or the address is not well-formed.
    #[error(transparent)]
    Refused(Rejection),
    /// The declared resources contradict its environment.
    #[error("{0}")]
    Resources(String),
    /// The data folder cannot be used.
    #[error("cannot use the data directory `{}`: {source}", .folder.display())]
    DataDir {
        /// The folder.
        folder: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// What is known of this agent from its last run cannot be read.
    #[error("{0}\nhint: remove the file to continue; the agent then waits for its previous lease to expire")]
    Token(SecretError),
    /// What is kept of sessions cannot be opened.
    #[error(
        "cannot open the message store in `{}`: {reason}\n\
         hint: if the disk is full, free some space; no data is lost. If you remove that directory, the agent \
         starts as if its disk were lost", .folder.display()
    )]
    Messages {
        /// The folder.
        folder: PathBuf,
        /// What the database said.
        reason: String,
    },
    /// The blob store cannot be used.
    #[error("cannot use the blob store {url}: {reason}")]
    Blobs {
        /// As it was given.
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// Another process uses the data folder.
    #[error("the data directory `{}` is in use by another agent", .folder.display())]
    DataDirInUse {
        /// The folder.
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

/// Why an agent that ran cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentError {
    /// Another process of the same name holds the lease; every worker here is killed.
    #[error(
        "another agent named `{agent}` took over from {address}; all workers of this agent were stopped\n\
         hint: give each agent of a cluster a unique name"
    )]
    Superseded {
        /// The name.
        agent: AgentId,
        /// Where the other one is reached.
        address: String,
    },
    /// Messages of other agents cannot be taken any more.
    #[error("cannot accept messages from other agents any more: {0}")]
    Serving(String),
    /// What has to be on disk cannot be put there, or not be read.
    #[error(
        "the disk failed: {0}; all workers of this agent were stopped\n\
         hint: no acknowledged data is lost; restart the agent once the disk works and has free space"
    )]
    Disk(String),
}
