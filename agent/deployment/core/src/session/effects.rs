//! The I/O that a session's pure core asks the agent to perform.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{AgentReport, Version};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::saved::{Blob, BlobCleanup, BlobName, Source};
use rekindle_statemachine::spec::ProcessSpec;
use rekindle_wire::json_lines::Start;

use crate::store::ledger::ChangeTracker;
use crate::store::{Change, PendingSync};

/// What the owner of a session has to do.
#[derive(Debug)]
pub enum Effect {
    /// Start the process of a role, once every earlier one of that role is gone.
    Start(Box<Launch>),
    /// Kill the process of a role, or do not start it.
    Stop {
        /// Whose.
        role: RoleId,
        /// Whether it has time to end.
        gently: bool,
    },
    /// Kill the process of a role as an injected fault.
    Crash {
        /// Whose.
        role: RoleId,
        /// Which.
        incarnation: Incarnation,
        /// What it has done.
        events: u64,
    },
    /// Write to a process.
    Write {
        /// Whose.
        role: RoleId,
        /// Which.
        incarnation: Incarnation,
        /// With its line break.
        line: Vec<u8>,
    },
    /// Some output of a process is done with.
    Consumed {
        /// Whose.
        role: RoleId,
        /// Which.
        incarnation: Incarnation,
        /// How much.
        bytes: usize,
    },
    /// Put a worker's state into the blob store, then say how that went with [`crate::Session::saved`].
    Save {
        /// Whose.
        role: RoleId,
        /// What it is called there.
        name: BlobName,
        /// What it is.
        source: Source,
    },
    /// Remove blobs of a role that nobody needs.
    BlobCleanup {
        /// Whose.
        role: RoleId,
        /// Which blobs are still needed.
        blob_cleanup: BlobCleanup,
    },
    /// For the log of the workers.
    Log {
        /// Whose words.
        role: RoleId,
        /// Which process said them.
        incarnation: Incarnation,
        /// What it said.
        text: String,
    },
    /// For the log of the agent itself: something around it went wrong.
    Warn {
        /// Whom it concerns.
        role: RoleId,
        /// What, in words.
        text: String,
    },
    /// The same, but it cannot be unless Rekindle has a fault.
    Fault {
        /// Whom it concerns.
        role: RoleId,
        /// What, in words.
        text: String,
    },
    /// Tell the cluster.
    Report(Box<Report>),
    /// Tell the cluster once no process of the report's role can act here any more.
    ReportOnceGone(Box<Report>),
    /// Put changes on disk, then call [`crate::Session::sync`] with `last`.
    Keep {
        /// In their order.
        changes: Vec<Change>,
        /// Number of the last one.
        last: u64,
    },
    /// The session is over: stop every process and end.
    End,
}

/// A process to start.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Whose.
    pub role: RoleId,
    /// Name of the role.
    pub name: String,
    /// Which process of the role it is.
    pub incarnation: Incarnation,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Added to that of the agent.
    pub environment: BTreeMap<String, String>,
    /// Where it runs.
    pub folder: String,
    /// What it may do, and how it ends.
    pub process: ProcessSpec,
    /// The first line that it reads, but for what is in the blob store.
    pub start: Start,
    /// The checkpoint from which it resumes, if available.
    pub saved: Option<Blob>,
    /// Of the code that did what stands, as far as it is known.
    pub version: Option<Version>,
    /// How long it waits before it is started.
    pub delay: Duration,
    /// How often it could not be started.
    pub failures: u32,
}

/// A command for the cluster.
#[derive(Clone, Debug)]
pub struct Report {
    /// Which session.
    pub session: SessionId,
    /// Which one of that name.
    pub generation: Generation,
    /// Whom it is about.
    pub role: RoleId,
    /// Which process of the role.
    pub incarnation: Incarnation,
    /// What is said.
    pub command: AgentReport,
    /// When the failure was seen, for `ReportFailure`.
    pub since: Option<Instant>,
    /// What is done with the answer.
    pub answer: ReplyHandling,
}

/// How the cluster's reply to a report is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyHandling {
    /// The session, whatever it is: it is that of the checkpoint at this position.
    Stored(u64),
    /// The session, if the cluster rejects the report permanently: the role cannot continue.
    IfRefused,
    /// Nobody: there is nothing left to do.
    Never,
    /// The session, which has asked for a role to leave.
    ToLeave,
    /// The session: a process waits for it.
    Step,
    /// The session, whatever it is: positions after the output of this number wait for it.
    Output(u64),
}

/// The effects that the owner has not taken yet.
#[derive(Debug)]
pub(super) struct Effects {
    session: SessionId,
    generation: Generation,
    queue: Vec<Effect>,
    withheld: PendingSync<Box<Report>>,
    /// Outputs that were reported and not answered, by role, process and number.
    outputs_in_flight: BTreeSet<(RoleId, Incarnation, u64)>,
}

impl Effects {
    pub(super) fn new(session: SessionId, generation: Generation) -> Self {
        let (withheld, outputs_in_flight) = Default::default();
        Effects { session, generation, queue: Vec::new(), withheld, outputs_in_flight }
    }

    pub(super) fn push(&mut self, effect: Effect) {
        self.queue.push(effect);
    }

    /// Logs a broken invariant.
    pub(super) fn fault(&mut self, role: RoleId, text: impl Into<String>) {
        self.push(Effect::Fault { role, text: text.into() });
    }

    /// Logs a problem of the agent's environment.
    pub(super) fn warn(&mut self, role: RoleId, text: impl Into<String>) {
        self.push(Effect::Warn { role, text: text.into() });
    }

    /// Builds a report, which is not queued yet.
    pub(super) fn draft(
        &self,
        role: RoleId,
        incarnation: Incarnation,
        answer: ReplyHandling,
        command: impl FnOnce(SessionId, Generation, RoleId, Incarnation) -> AgentReport,
    ) -> Box<Report> {
        let (session, generation) = (self.session.clone(), self.generation);
        let command = command(session.clone(), generation, role, incarnation);
        Box::new(Report { session, generation, role, incarnation, command, since: None, answer })
    }

    pub(super) fn report(
        &mut self,
        role: RoleId,
        incarnation: Incarnation,
        answer: ReplyHandling,
        command: impl FnOnce(SessionId, Generation, RoleId, Incarnation) -> AgentReport,
    ) {
        self.push(Effect::Report(self.draft(role, incarnation, answer, command)));
    }

    pub(super) fn output_answered(&mut self, role: RoleId, incarnation: Incarnation, number: u64) {
        self.outputs_in_flight.remove(&(role, incarnation, number));
    }

    /// The effects since the last call, in order. A report waits for the changes before it, and a position for the outputs.
    pub(super) fn take(&mut self, ledger: &mut ChangeTracker) -> Vec<Effect> {
        let mut effects = Vec::new();
        for effect in std::mem::take(&mut self.queue) {
            match effect {
                Effect::Report(report) => self.withheld.push(ledger.asked(), report),
                other => effects.push(other),
            }
        }
        // A leader may refuse one report and commit the next, so the order on the stream is not enough.
        while let Some(report) = self
            .withheld
            .release_if(ledger.synced(), |report| self.outputs_in_flight.is_empty() || !names_position(&report.command))
        {
            if let ReplyHandling::Output(number) = report.answer {
                self.outputs_in_flight.insert((report.role, report.incarnation, number));
            }
            effects.push(Effect::Report(report));
        }
        let changes = ledger.take();
        if !changes.is_empty() {
            effects.push(Effect::Keep { changes, last: ledger.asked() });
        }
        effects
    }
}

/// Whether a command reports a role's position, other than by a checkpoint. Checkpoints wait for their own outputs only.
fn names_position(command: &AgentReport) -> bool {
    matches!(
        command,
        AgentReport::ReportFailure { .. }
            | AgentReport::ReportPosition { .. }
            | AgentReport::FinishRole { .. }
            | AgentReport::LeaveRole { .. }
    )
}
