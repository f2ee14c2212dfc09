//! One session on this agent: all its roles that run here.
//!
//! [`Session`] is free of I/O: orders, lines, exits, messages and time go in, [`Effect`]s come out, and messages go out
//! through a [`Wire`]. Whoever owns a `Session` carries its effects out.
//!
//! Invariants
//! * an order is obeyed only if its revision is not below that of the last one, and it is about this generation;
//! * the last order alone says where every role is;
//! * after each input every role has gone as far as it can: a role in `ready` exists only inside a call.

mod borders;
pub(crate) mod departing;
pub(crate) mod describing;
#[cfg(test)]
mod endings;
mod events;
#[cfg(test)]
mod failures;
mod finishing;
mod giving;
mod keeping;
mod orders;
mod pressure;
mod questions;
mod replaying;
mod reports;
#[cfg(test)]
mod rules;
mod saving;
mod stepping;
#[cfg(test)]
pub(crate) mod testing;
mod time;
mod traffic;
pub(crate) mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::image::{Image, RoleId};
use rekindle_statemachine::command::{Command, Version};
use rekindle_statemachine::effect::Place;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentId, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_statemachine::saved::{Blob, BlobName};
use rekindle_statemachine::spec::{ProcessSpec, RoleSpec, SessionSpec};

use crate::blobs::{Source, Tidy};
use crate::channel::message::Parcel;
use crate::channel::outbox::Route;
use crate::faults::CrashAt;
use crate::limits::Limits;
use crate::role::Role;
use crate::store::ledger::Ledger;
use crate::store::{Change, Kept, Withheld};
use crate::worker_api::Start;
use departing::Left;
use finishing::Finishing;

/// See the head of the file.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    generation: Generation,
    setup: Setup,
    revision: u64,
    recovery: RecoveryNumber,
    image: Arc<Image>,
    spec: SessionSpec,
    /// Where every role of the protocol runs.
    places: Vec<Place>,
    /// Which process every role of the protocol is, by the last `Restore`.
    incarnations: Vec<Incarnation>,
    /// The roles that run here.
    roles: BTreeMap<RoleId, Role>,
    /// Processes that are no longer those of their roles, and are in the middle of a step.
    finishing: BTreeMap<RoleId, Finishing>,
    /// Roles that may be able to go on.
    ready: BTreeSet<RoleId>,
    /// Channels to other agents that may have something to transmit.
    stirred: BTreeSet<(RoleId, RoleId)>,
    /// Messages that have come to roles of this agent.
    arrivals: u64,
    /// See [`Session::take_fenced`].
    fenced: u64,
    effects: Vec<Effect>,
    /// What is asked to be kept on disk, and is there. Nothing that depends on it leaves this agent before.
    ledger: Ledger,
    withheld: Withheld<Box<Report>>,
    /// Channels to other agents with a message that is not on disk yet.
    unsynced: BTreeSet<(RoleId, RoleId)>,
    /// From disk, or from who ran them before, of roles that have not come to this process yet.
    kept: Kept,
    /// Of roles that have left, for who runs them next.
    left: BTreeMap<RoleId, Left>,
    /// Whether roles are to leave this agent where they can.
    draining: bool,
    /// Roles that are to leave it whether others are or not.
    moving: BTreeSet<RoleId>,
    /// The last order was to run.
    runs: bool,
    /// Whether the workers are stopped, because the lease cannot be renewed.
    suspended: bool,
    /// Agents that cannot be reached, by address: since when, until that is told.
    unreached: BTreeMap<String, Option<Instant>>,
    /// Borders at which roles are to save their state because somebody wants it.
    save_at: BTreeMap<RoleId, u64>,
    /// Roles that are done and have no agent any more.
    outlived: BTreeSet<RoleId>,
    /// Which of the faults have happened.
    crashed: BTreeSet<(RoleId, u64)>,
    /// The cluster's feature level, as of the last order.
    level: Level,
    /// The additional checkpoint interval while a role is near a limit.
    save_every: Option<NonZeroU64>,
    /// Outputs that were reported and not answered, by role, process and number.
    outputs_in_flight: BTreeSet<(RoleId, Incarnation, u64)>,
}

/// What an agent gives each of its sessions.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Its name.
    pub me: AgentId,
    /// How much it takes.
    pub limits: Limits,
    /// Which of its workers crash on purpose.
    pub faults: Vec<CrashAt>,
    /// Whether there is a blob store.
    pub blobs: bool,
}

/// What the owner of a [`Session`] has to do.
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
    /// Put a worker's state into the blob store, then say how that went with [`Session::saved`].
    Save {
        /// Whose.
        role: RoleId,
        /// What it is called there.
        name: BlobName,
        /// What it is.
        source: Source,
    },
    /// Remove blobs of a role that nobody needs.
    Tidy {
        /// Whose.
        role: RoleId,
        /// Which are needed.
        tidy: Tidy,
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
    /// Put changes on disk, then call [`Session::sync`] with `last`.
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
    /// The state that it goes on from, if that is there.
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
    pub command: Command,
    /// When the failure was seen, for `ReportFailure`.
    pub since: Option<Instant>,
    /// What is done with the answer.
    pub answer: Wanted,
}

/// Who wants to know the answer to a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The session, whatever it is: it is that of the checkpoint at this position.
    Stored(u64),
    /// The session, if the cluster refuses the report for good: then the role cannot go on.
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

/// The ways to other agents.
pub trait Wire {
    /// The current connection to the agent at `address`, if there is one.
    fn route(&mut self, address: &str) -> Option<Route>;

    /// Puts a message on its way; `false` if there is no room now.
    fn transmit(&mut self, address: &str, route: Route, parcel: Parcel) -> bool;
}

impl Session {
    /// Its name, and which one of that name it is.
    pub fn name(&self) -> (SessionId, Generation) {
        (self.id.clone(), self.generation)
    }

    /// How much it takes.
    pub fn limits(&self) -> &Limits {
        &self.setup.limits
    }

    /// How it is run.
    pub fn spec(&self) -> &SessionSpec {
        &self.spec
    }

    /// Name of a role.
    pub fn role_name(&self, role: RoleId) -> &str {
        self.image.role_name(role)
    }

    fn role(&mut self, id: RoleId) -> Option<&mut Role> {
        self.roles.get_mut(&id)
    }

    /// The role, if `incarnation` is its current process.
    fn current(&mut self, id: RoleId, incarnation: Incarnation) -> Option<&mut Role> {
        self.role(id).filter(|role| role.incarnation == incarnation)
    }

    /// Whether the role runs on this agent.
    pub fn hosts(&self, role: RoleId) -> bool {
        self.roles.contains_key(&role)
    }

    /// Whether some role of the session runs at this address.
    pub fn involves(&self, address: &str) -> bool {
        self.places.iter().any(|place| place.address == address)
    }

    /// Revision of the last order.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Something cannot be, unless Rekindle has a fault.
    fn fault(&mut self, role: RoleId, text: impl Into<String>) {
        self.effects.push(Effect::Fault { role, text: text.into() });
    }

    /// Something around the agent went wrong.
    fn complain(&mut self, role: RoleId, text: impl Into<String>) {
        self.effects.push(Effect::Warn { role, text: text.into() });
    }

    fn is_external(&self, role: RoleId) -> bool {
        self.spec.roles.get(role.index()).is_some_and(RoleSpec::is_outside)
    }

    fn is_here(&self, role: RoleId) -> bool {
        self.roles.contains_key(&role)
    }
}
