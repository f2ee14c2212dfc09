//! Defines one role of a deployment-file session, as releases up to 0.8.0 stored it, with one part per concern.
//!
//! postcard stores a nested struct as its fields in order, so the order of all fields, across the parts, is the snapshot format.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use rekindle_model::ids::{AgentId, Incarnation};
use rekindle_model::import::SavedStep;
use rekindle_model::shared::Shared;
use rekindle_protocol::recovery::policy::Retention;
use serde::{Deserialize, Serialize};

use super::placement::RolePlacement;
use super::progress::RoleProgress;
use super::restarts::RestartState;
use super::waits::BlockedState;
use crate::command::{ExternalMessage, Hold, Version};
use crate::outputs::Outputs;
use crate::questions::Questions;
use crate::steps::Steps;

/// One role of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The agent that runs the role; `None` while no agent can.
    pub agent: Option<AgentId>,
    /// The incarnation of the role's current process.
    pub incarnation: Incarnation,
    /// Whether the worker has exited in a final state. A recovery may reset this.
    pub done: bool,
    /// Whether a recovery or the launch is starting the role, and the session has not resumed since.
    pub restarting: bool,
    /// The role's recorded events and checkpoints.
    pub progress: RoleProgress,
    /// Why the role is blocked, if the cause is outside its control.
    pub hold: Option<Hold>,
    /// Where the role's data is, and how it moves between agents.
    pub placement: RolePlacement,
    /// The failures that affect the role's next start.
    pub restarts: RestartState,
    /// An external role's signals since the stable line. The first one is the role's first send after the line.
    pub(crate) signals: VecDeque<Shared<ExternalMessage>>,
    /// The versions of the role's code.
    pub(crate) versions: CodeVersions,
    /// The latest border at which a checkpoint of the role was requested.
    pub(crate) save_at: u64,
    /// The role's report that it is blocked on other roles, for deadlock detection. A recovery clears it.
    pub(crate) waits: Option<BlockedState>,
    /// The records of the role's steps (side effects).
    pub(crate) steps: Steps,
    /// The outputs that the role has emitted.
    pub(crate) outputs: Outputs,
    /// The messages that an external role has received since the stable line.
    #[serde(skip)]
    pub(crate) questions: Questions,
    /// The checkpoint interval that the role has requested until its stable line rises.
    #[serde(skip)]
    pub(crate) save_every: Option<NonZeroU64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CodeVersions {
    /// The version of the code that produced the role's events, in mode `replay` and if its files are known. It changes
    /// only at a restart, so that the restart order stays the same.
    pub(crate) recorded: Option<Version>,
    /// The version of the code that the current process runs.
    pub(crate) running: Option<Version>,
}

impl Role {
    /// A role without events or a process.
    pub(crate) fn new() -> Self {
        Role {
            agent: None,
            incarnation: Incarnation(0),
            done: false,
            restarting: false,
            progress: RoleProgress::default(),
            hold: None,
            placement: RolePlacement::new(),
            restarts: RestartState::default(),
            signals: VecDeque::new(),
            versions: CodeVersions::default(),
            save_at: 0,
            waits: None,
            steps: Steps::default(),
            outputs: Outputs::default(),
            questions: Questions::default(),
            save_every: None,
        }
    }

    /// The total payload size of the role's signals.
    pub(crate) fn signal_bytes(&self) -> usize {
        self.signals.iter().map(|signal| signal.payload.len()).sum()
    }

    /// The signals that follow the role's first `after` sends.
    pub fn signals(&self, after: u64) -> impl Iterator<Item = &ExternalMessage> {
        let skipped =
            usize::try_from(after.saturating_sub(self.progress.recorded.base.sent.sum())).unwrap_or(usize::MAX);
        self.signals.iter().skip(skipped).map(|signal| &**signal)
    }

    /// The released outputs after the first `after`, each with its number. Outputs that were already deleted are
    /// skipped.
    pub fn outputs(&self, after: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.outputs.released(after)
    }

    /// The steps that a new session must inherit if it starts from this role's checkpoint on the stable line.
    pub fn saved_steps(&self) -> impl Iterator<Item = SavedStep> + '_ {
        self.steps.saved()
    }

    /// Whether the role is unfinished and has no agent.
    pub fn needs_agent(&self) -> bool {
        self.agent.is_none() && !self.done
    }

    /// Whether the role needs an agent, and no other agent may still have a process of it.
    pub(crate) fn can_be_placed(&self) -> bool {
        self.needs_agent() && self.placement.pending_releases.is_empty()
    }

    /// Whether the role is ready to be placed, but only on the agent that has its disk.
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.can_be_placed() && self.placement.home.is_some() && !self.placement.is_in_transfer()
    }

    /// The agent to which the role is being transferred.
    pub(crate) fn destination(&self) -> Option<&AgentId> {
        self.agent.as_ref().filter(|_| self.placement.is_in_transfer())
    }

    /// Whether the role is done and has outlived the agent on which it finished.
    pub(crate) fn is_done_without_agent(&self) -> bool {
        self.agent.is_none() && self.done
    }

    /// Whether the role is done and its receivers hold every message that it sent.
    pub(crate) fn is_done_and_proven(&self) -> bool {
        self.done && self.progress.proven == self.progress.known()
    }

    /// Detaches a finished role from its lost agent, and counts that agent's stored messages as lost. If the agent
    /// returns with its disk, it has no order for the session and deletes its data.
    pub(crate) fn detach_from_agent(&mut self, retention: Retention) {
        self.progress.lose_host(retention);
        (self.agent, self.placement.former, self.placement.home) = (None, None, None);
    }

    /// The total number of signals that an external role has been given, including those before the stable line.
    pub fn signal_count(&self) -> u64 {
        self.progress.recorded.base.sent.sum() + self.signals.len() as u64
    }

    /// How far an external role's question numbers are ahead of its sends: one for each unanswered question that a
    /// recovery replaced. An answer names the question's number, so it cannot apply to a question that the person has
    /// not seen.
    pub fn skipped_questions(&self) -> u64 {
        self.questions.skipped
    }

    /// Whether the role's invariants hold.
    pub(super) fn invariants_hold(&self) -> bool {
        self.progress.invariants_hold() && self.steps.invariants_hold() && self.outputs.invariants_hold()
    }
}
