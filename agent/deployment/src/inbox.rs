//! The inputs of the task that owns a session.

use rekindle_deployment_core::store::StoredRole;
use rekindle_deployment_core::{Exit, Launch, SaveError};
use rekindle_keeper::messages::SpawnError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{Rejection, Reply, Version};
use rekindle_statemachine::effect::Order;
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::saved::{Blob, BlobName};
use rekindle_wire::json_lines::WorkerLine;
use tokio::sync::oneshot;

/// From the link to the cluster.
#[derive(Debug)]
pub(crate) enum Control {
    /// What to make true.
    Order(Box<Order>),
    /// The answer to the checkpoint that a role saved at this position.
    Answer { role: RoleId, incarnation: Incarnation, position: u64, reply: Reply },
    /// A report is refused for good.
    Refused { role: RoleId, incarnation: Incarnation, rejection: Rejection },
    /// The answer to a role that wants to leave.
    MayLeave { role: RoleId, incarnation: Incarnation, reply: Reply },
    /// The reply to a process's request or report about a step.
    StepReply { role: RoleId, incarnation: Incarnation, reply: Reply },
    /// The answer to an output.
    OutputAnswered { role: RoleId, incarnation: Incarnation, number: u64, reply: Reply },
    /// Whether roles are to leave this agent.
    Drain(bool),
    /// Whether the workers are stopped because the lease cannot be renewed.
    Suspend(bool),
}

/// From workers and from other agents.
#[derive(Debug)]
pub(crate) enum Input {
    /// A process runs, and some limits of it that this host cannot keep it to, in words.
    Started { role: RoleId, incarnation: Incarnation, pid: u32, unlimited: Vec<String> },
    /// A process could not be started.
    CannotStart { launch: Box<Launch>, spawn_error: SpawnError },
    /// A process was not started, because the state that it was to go on from is lost.
    CheckpointLost { launch: Box<Launch>, message: String },
    /// A process was not started, because it was to repeat what other code did.
    CodeChanged { launch: Box<Launch> },
    /// A process is about to run other code than the one before it.
    Version { role: RoleId, incarnation: Incarnation, version: Version },
    /// A worker's state is in the blob store, or is not going to be.
    Saved { role: RoleId, name: BlobName, outcome: Result<Blob, SaveError> },
    /// A process was killed and does not end; this one of its unit hangs.
    Hangs { role: RoleId, pid: u32 },
    /// A process wrote lines; each with its length.
    Lines { role: RoleId, incarnation: Incarnation, lines: Vec<(WorkerLine, usize)> },
    /// A process that is still running closed its standard output. All its lines have been delivered.
    StdoutClosed { role: RoleId, incarnation: Incarnation },
    /// A process that is still running closed its standard input, and a reply to it could not be written.
    StdinClosed { role: RoleId, incarnation: Incarnation },
    /// So many lines were written to a process.
    Written { role: RoleId, incarnation: Incarnation, lines: usize },
    /// A process and its group are gone, and everything it wrote has come.
    Exited { role: RoleId, incarnation: Incarnation, exit: Exit, stderr_tail: String },
    /// Messages for roles of this agent.
    Incoming { envelopes: Vec<v1::Envelope>, answer: oneshot::Sender<Vec<v1::Acknowledgement>> },
    /// Another agent answers messages of roles of this agent.
    Answers { acknowledgements: Vec<v1::Acknowledgement> },
    /// There is a new connection to the agent at this address.
    Connected { address: String },
    /// The connection to the agent at this address is gone.
    Disconnected { address: String },
    /// Somebody wants to know how the roles are getting on, and more of them, as the question says.
    Describe { asked: v1::Describe, answer: oneshot::Sender<Vec<v1::RoleNow>> },
    /// Another agent runs a role that was here, as `next`, and asks for its messages. No answer: they are not here.
    HandOver { role: RoleId, next: Incarnation, answer: oneshot::Sender<StoredRole> },
    /// The messages that an arriving role left on its previous agent; `None` if they cannot be fetched.
    HandoverReceived { role: RoleId, incarnation: Incarnation, role_data: Option<StoredRole> },
}
