//! One agent of a simulation: the real core, and around it what a host has: processes, a disk, streams, a link to the nodes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rekindle_protocol::image::RoleId;
use rekindle_session::store::PendingSync;
use rekindle_session::{Acknowledgement, ArrivingRole, Exit, Launch, Report, Route, Session};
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
    /// Of this run.
    pub(super) address: String,
    pub(super) instance: AgentInstance,
    pub(super) runs: bool,
    /// When the next run begins; `None` if it runs, or is gone for good.
    pub(super) back_at: Option<Duration>,
    pub(super) disk: Disk,
    pub(super) session: Option<Session>,
    /// Revision of the last order of the session, once that has ended here.
    pub(super) ended: Option<u64>,
    /// An order that waits for what its roles have left elsewhere, those for which that is missing, and since when.
    pub(super) awaiting: Option<(Order, Vec<ArrivingRole>, Duration)>,
    /// Each with the moment from which it may start.
    pub(super) launches: BTreeMap<RoleId, (Duration, Launch)>,
    pub(super) programs: BTreeMap<RoleId, Program>,
    /// Processes whose end is not told.
    pub(super) dead: VecDeque<(Program, Exit)>,
    pub(super) streams: Streams,
    /// What is told once no process of its role is left.
    pub(super) farewells: Vec<Report>,
    /// Until what they promise is on disk.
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

/// What is said to messages of another agent.
#[derive(Debug)]
pub(super) struct Answer {
    /// Who sent them, to which address, over which connection.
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
    /// Whether the leader does not renew the lease any more.
    pub(super) revoked: bool,
    /// When the lease was last renewed.
    pub(super) renewed: Duration,
    /// What the leader has said, and the agent has not heard.
    pub(super) down: VecDeque<LeaderMessage>,
    /// Reports that are not answered; so many of them are sent on this stream.
    pub(super) pending: VecDeque<(RequestId, Report)>,
    pub(super) sent: usize,
    /// Orders that the stream begins with: how many are missing, and whether the session was among them.
    pub(super) roll_call: Option<(usize, bool)>,
    /// Whether the agent believes that its workers are stopped.
    pub(super) suspended: bool,
    pub(super) draining: bool,
}

/// A message from the leader to an agent.
#[derive(Clone, Debug)]
pub(super) enum LeaderMessage {
    Order(Box<Order>),
    Reply(RequestId, Reply),
    /// Its lease is over.
    Dismissed,
    /// Whether its roles are to leave.
    Drain(bool),
}

impl Link {
    /// The stream breaks: what is on its way is lost.
    pub(super) fn cut(&mut self) {
        self.up = false;
        self.sent = 0;
        self.roll_call = None;
        self.down.clear();
    }
}

impl Agent {
    /// Whether a process of the role is there, dead or alive.
    pub(super) fn has_process(&self, role: RoleId) -> bool {
        self.programs.contains_key(&role) || self.dead.iter().any(|(program, _)| program.role == role)
    }

    /// All that is in memory is gone. The disk is another matter.
    pub(super) fn die(&mut self) {
        let Agent { name, disk, until, .. } = std::mem::take(self);
        *self = Agent { name, disk, until, ..Agent::default() };
    }

    /// The session is over here: every process of it is killed.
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
