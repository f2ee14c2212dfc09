//! A simulated agent: the real core, surrounded by a simulated host with processes, a disk, streams and a link to the
//! nodes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rekindle_deployment_core::store::PendingSync;
use rekindle_deployment_core::{Acknowledgement, ArrivingRole, Exit, Launch, Report, Route, Session};
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::Reply;
use rekindle_statemachine::effect::Order;
use rekindle_statemachine::ids::{AgentId, AgentInstance, RequestId};

use super::blobs::PendingBlobWork;
use super::disk::Disk;
use super::network::Streams;
use super::program::Program;

#[derive(Debug, Default)]
pub(super) struct Agent {
    pub(super) name: AgentId,
    /// The address of this run of the agent.
    pub(super) address: String,
    pub(super) instance: AgentInstance,
    pub(super) runs: bool,
    /// When the agent restarts; `None` if it is running, or permanently gone.
    pub(super) back_at: Option<Duration>,
    pub(super) disk: Disk,
    pub(super) session: Option<Session>,
    /// The revision of the session's last directive, once the session has ended here.
    pub(super) ended: Option<u64>,
    /// A directive that waits for handovers, the roles whose data is still missing, and the time at which the wait began.
    pub(super) awaiting: Option<(Order, Vec<ArrivingRole>, Duration)>,
    /// Pending launches, each with its earliest start time.
    pub(super) launches: BTreeMap<RoleId, (Duration, Launch)>,
    pub(super) programs: BTreeMap<RoleId, Program>,
    /// Exited processes that have not been reported to the core.
    pub(super) dead: VecDeque<(Program, Exit)>,
    pub(super) streams: Streams,
    /// Reports that are sent once no process of their role is left.
    pub(super) farewells: Vec<Report>,
    /// Acknowledgements held back until their messages are on disk.
    pub(super) answers: PendingSync<Answer>,
    pub(super) blobs: PendingBlobWork,
    pub(super) link: Link,
    pub(super) until: FaultDeadlines,
}

/// When each fault of an agent ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FaultDeadlines {
    pub(super) frozen: Duration,
    pub(super) cut_off: Duration,
    pub(super) slow: Duration,
    pub(super) unfit: Duration,
    pub(super) drained: Option<Duration>,
}

/// The acknowledgements of another agent's messages.
#[derive(Debug)]
pub(super) struct Answer {
    /// The agent that sent the messages; `address` and `route` identify its stream.
    pub(super) to: usize,
    pub(super) address: String,
    pub(super) route: Option<Route>,
    pub(super) said: Vec<Acknowledgement>,
}

/// The stream to the leader, and the lease.
#[allow(clippy::struct_excessive_bools, reason = "facts that have nothing to do with each other")]
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) up: bool,
    /// The instance that was last granted a lease.
    pub(super) held: Option<AgentInstance>,
    /// Whether the leader refuses to renew the lease.
    pub(super) revoked: bool,
    /// When the lease was last renewed.
    pub(super) renewed: Duration,
    /// Messages in flight from the leader to the agent.
    pub(super) down: VecDeque<LeaderMessage>,
    /// Unanswered reports, of which the first `sent` were sent on this stream.
    pub(super) pending: VecDeque<(RequestId, Report)>,
    pub(super) sent: usize,
    /// Set while a new stream delivers its initial directives: how many remain, and whether one was for the session.
    pub(super) roll_call: Option<(usize, bool)>,
    /// Whether the agent considers its workers frozen.
    pub(super) suspended: bool,
    pub(super) draining: bool,
}

/// A message from the leader to an agent.
#[derive(Clone, Debug)]
pub(super) enum LeaderMessage {
    Order(Box<Order>),
    Reply(RequestId, Reply),
    /// The agent's lease has been revoked or has expired.
    Dismissed,
    /// Whether the agent is being drained.
    Drain(bool),
}

impl Link {
    /// Breaks the stream, losing the messages in flight.
    pub(super) fn cut(&mut self) {
        self.up = false;
        self.sent = 0;
        self.roll_call = None;
        self.down.clear();
    }
}

impl Agent {
    /// Whether the role has a process, dead or alive.
    pub(super) fn has_process(&self, role: RoleId) -> bool {
        self.programs.contains_key(&role) || self.dead.iter().any(|(program, _)| program.role == role)
    }

    /// Loses all in-memory state; the disk is kept.
    pub(super) fn die(&mut self) {
        let Agent { name, disk, until, .. } = std::mem::take(self);
        *self = Agent { name, disk, until, ..Agent::default() };
    }

    /// Ends the session on this agent, killing all its processes.
    pub(super) fn drop_session(&mut self) {
        self.ended = self.session.take().map(|session| session.revision()).or(self.ended);
        self.awaiting = None;
        self.launches.clear();
        self.programs.clear();
        self.dead.clear();
        self.farewells.clear();
        self.streams = Streams::default();
        self.answers = PendingSync::default();
        self.blobs = PendingBlobWork::default();
    }
}
