//! Defines the actions that the `Engine`, which has no I/O, asks the agent to perform, such as starting a worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::directive::ToLeader;
use rekindle_model::ids::{Epoch, Generation};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::placement::Delegation;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::ProcessId;
use super::handover::WorkerId;
use crate::journal::Mark;

/// An action that the owner of an `Engine` must perform. Effects are performed in the order in which they are returned.
#[derive(Debug)]
pub enum Effect {
    /// Start a worker, and call `Engine::exited` when it is gone or could not be started.
    Spawn {
        process: ProcessId,
        revision: RevisionId,
        spec: Arc<RevisionSpec>,
        /// Indexes the spec's roles. A general spare has none.
        role: Option<usize>,
        /// Set if it runs on another agent. Call `Engine::unreachable` if the stream to it breaks.
        remote: Option<Box<Remote>>,
    },
    /// Request from another agent the instances that it ran for the session's previous home agent, and call `Engine::inherit`.
    Inherit(Box<Remote>),
    /// Connect to one of the workers in that agent's answer, and then treat it like a spawned one.
    Attach {
        process: ProcessId,
        remote: Box<Remote>,
        worker: WorkerId,
        /// Maps the worker's instance ids to the engine's.
        aliases: BTreeMap<InstanceId, InstanceId>,
    },
    /// Pass this to the agent of a remote process, ahead of the later frames.
    Mark(ProcessId, InstanceId, Mark),
    /// For an attached worker: close its connection, and call `Engine::disconnect_worker`.
    Kill(ProcessId),
    /// Measure the memory of the process, which has this pid, and call `Engine::measured`.
    Measure(ProcessId, u32),
    /// A copy of a replicated role was outvoted. The text names it.
    Disagreement(String),
    Write(ProcessId, Frame<ToWorker>),
    /// Send this to the leader. It may be lost if the stream breaks.
    SendToLeader(ToLeader),
}

/// Another agent, with the permission to run workers there.
#[derive(Clone, Debug)]
pub struct Remote {
    pub session: Generation,
    /// The epoch in which this agent is the session's home agent. Set only if a later one may take the workers over.
    pub epoch: Option<Epoch>,
    pub delegation: Delegation,
}
