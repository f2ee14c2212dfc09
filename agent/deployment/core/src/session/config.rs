//! A session's settings, from the agent and the cluster. Only a directive changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::effect::{Place, RestartOrder, Restore};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentId, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_statemachine::spec::{RoleSpec, SessionSpec};
use rekindle_wire::json_lines::WorkerLimits;
use rekindle_wire::limits::Limits;

use crate::faults::CrashAt;

/// What an agent gives each of its sessions.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The agent's name.
    pub me: AgentId,
    pub limits: Limits,
    /// Injected crashes.
    pub faults: Vec<CrashAt>,
    /// Whether there is a blob store.
    pub blobs: bool,
}

#[derive(Debug)]
pub(super) struct Config {
    pub(super) id: SessionId,
    pub(super) generation: Generation,
    pub(super) setup: Setup,
    pub(super) image: Arc<Image>,
    pub(super) spec: SessionSpec,
    /// The retention is `durable`. It never changes.
    pub(super) durable: bool,
    pub(super) revision: u64,
    pub(super) recovery: RecoveryNumber,
    /// The last order was `Run`.
    pub(super) runs: bool,
    /// A role is moving to another disk. An abort would undo its acknowledgements, so no report may rely on them yet.
    pub(super) transferring: bool,
    /// Of every role of the protocol.
    pub(super) places: Vec<Place>,
    /// Of every role of the protocol, by the last `Restore`.
    pub(super) incarnations: Vec<Incarnation>,
    /// Roles that have finished and have no agent any more.
    pub(super) outlived: BTreeSet<RoleId>,
    /// The cluster's feature level.
    pub(super) level: Level,
    /// Borders at which a checkpoint was requested.
    pub(super) save_at: BTreeMap<RoleId, u64>,
    /// The additional checkpoint interval while a role is near a limit.
    pub(super) save_every: Option<NonZeroU64>,
}

impl Config {
    pub(super) fn new(mut setup: Setup, id: SessionId, generation: Generation, restore: &Restore) -> Self {
        // The same on every agent, so that each accepts what the others send.
        setup.limits.line_bytes = usize::try_from(restore.spec.sizes.line_bytes).unwrap_or(usize::MAX);
        Config {
            id,
            generation,
            setup,
            image: Arc::new(restore.image.clone()),
            spec: restore.spec.clone(),
            durable: restore.spec.retention == Retention::Durable,
            revision: 0,
            recovery: restore.recovery,
            runs: false,
            transferring: false,
            places: Vec::new(),
            incarnations: Vec::new(),
            outlived: BTreeSet::new(),
            level: Level::FIRST,
            save_at: BTreeMap::new(),
            save_every: None,
        }
    }

    pub(super) fn role(&self, id: RoleId) -> Option<&RoleSpec> {
        self.spec.roles.get(id.index())
    }

    pub(super) fn is_external(&self, id: RoleId) -> bool {
        self.role(id).is_some_and(RoleSpec::is_external)
    }

    /// Whether a role can resume at a border without a checkpoint.
    pub(super) fn has_no_state(&self, id: RoleId) -> bool {
        self.role(id).is_some_and(|spec| match spec.mode {
            Mode::Stateless => true,
            Mode::Checkpoint | Mode::Replay => spec.fresh_at_borders,
            Mode::Restart => false,
        })
    }

    pub(super) fn must_exit_with_0(&self, id: RoleId) -> bool {
        self.role(id).is_none_or(|spec| spec.process.must_exit_with_0)
    }

    pub(super) fn stall_timeout(&self, id: RoleId) -> Option<Duration> {
        self.role(id)?.stall_timeout_ms.map(Duration::from_millis)
    }

    /// How many checkpoints a failure may take from a role.
    pub(super) fn most_ahead(&self) -> usize {
        self.spec.max_rollback.map_or(usize::MAX, |most| usize::try_from(most.get()).unwrap_or(usize::MAX))
    }

    pub(super) fn worker_limits(&self) -> WorkerLimits {
        let (line, sizes) = (self.setup.limits.line_bytes as u64, self.spec.sizes);
        let in_log = self.setup.limits.checkpoint_bytes as u64;
        if self.setup.blobs {
            let checkpoint = line.min(sizes.checkpoint_bytes).max(in_log);
            WorkerLimits { line, checkpoint, checkpoint_file: sizes.checkpoint_bytes }
        } else {
            WorkerLimits { line, checkpoint: in_log, checkpoint_file: 0 }
        }
    }

    /// Where the restarted process of a role begins.
    pub(super) fn base_of(&self, id: RoleId, order: &RestartOrder) -> Option<Base> {
        order.history.at(self.image.machine(id)?, order.base).ok()
    }
}
