//! The scenario that a seed generates: the session, its hosts and their configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::ids::AgentId;
use rekindle_statemachine::spec::{
    Backoff, EXTERNAL_COMMAND, LabelConstraint, Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec,
    Sizes, Strategy,
};
use rekindle_statemachine::traits::AgentProfile;
use rekindle_wire::limits::Limits;

use super::program::{CheckpointPolicy, RoleBehaviour};
use super::protocols::Protocol;
use crate::schedule::SeededRng;

/// The parameters of one run.
#[allow(clippy::struct_excessive_bools, reason = "facts that have nothing to do with each other")]
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) protocol: Protocol,
    pub(super) spec: SessionSpec,
    /// The behaviour of each role.
    pub(super) characters: Vec<RoleBehaviour>,
    pub(super) agents: usize,
    /// Whether each role is pinned to one agent.
    pub(super) pinned: bool,
    /// Whether checkpoints go to a blob store.
    pub(super) blobs: bool,
    /// The limits of its agents.
    pub(super) limits: Limits,
    /// Whether the limits are so small that only requested checkpoints keep the session within them.
    pub(super) tight: bool,
    /// Whether the session runs long enough to need garbage collection.
    pub(super) long: bool,
    /// Whether its hosts have labels.
    labelled: bool,
}

const LABELS: [&str; 2] = ["zone=a", "zone=b"];

/// The name of the agent with this number.
pub(super) fn agent_name(number: usize) -> AgentId {
    AgentId(["east", "north", "south", "west"][number].to_owned())
}

impl Scenario {
    /// Draws a random scenario.
    pub(super) fn draw(dice: &mut SeededRng) -> Self {
        let protocol = Protocol::draw(dice);
        let retention = [Retention::Volatile, Retention::Retained, Retention::Durable][dice.below(3)];
        let agents = 1 + dice.below(4);
        let enough = [6, 12, 12, 12, 40][dice.below(5)];
        let characters = protocol.image.roles.iter().map(|_| RoleBehaviour {
            mode: Mode::ALL[dice.below(4)],
            fresh: dice.below(4) == 0,
            saves: [CheckpointPolicy::AtBorders, CheckpointPolicy::Often, CheckpointPolicy::Never][dice.below(3)],
            enough,
            acts_outside: false,
        });
        let characters = characters.collect();
        let mut setting = Scenario::of(protocol, retention, agents, characters);
        setting.pinned = dice.below(2) == 0;
        setting.blobs = dice.below(4) == 0;
        setting.limits.channel_bytes = [1 << 20, 1 << 20, 300][dice.below(3)];
        let budget = &mut setting.spec.budget;
        (budget.max_restarts, budget.widen) = ([1, 3, 1_000][dice.below(3)], dice.below(4) == 0);
        setting.spec.checkpoint_every = [1, 1, 3][dice.below(3)];
        let stall_timeout_ms = (dice.below(2) == 0).then_some(2_000);
        let strict = dice.below(2) == 0;
        for role in &mut setting.spec.roles {
            role.stall_timeout_ms = stall_timeout_ms;
            role.process.must_exit_with_0 = strict;
        }
        setting.acting(dice).placed()
    }

    /// Draws a long-running loop whose roles can take coordinated checkpoints.
    pub(super) fn draw_long(dice: &mut SeededRng, enough: usize) -> Self {
        let protocol = Protocol::compiled(dice.below(6));
        let character = |_: &String| {
            let mode = [Mode::Checkpoint, Mode::Stateless, Mode::Replay][dice.below(3)];
            RoleBehaviour {
                mode,
                fresh: dice.below(2) == 0,
                saves: CheckpointPolicy::AtBorders,
                enough,
                acts_outside: false,
            }
        };
        let characters = protocol.image.roles.iter().map(character).collect();
        let retention = [Retention::Retained, Retention::Durable][dice.below(2)];
        let mut setting = Scenario::of(protocol, retention, 2, characters);
        (setting.long, setting.blobs) = (true, dice.below(2) == 0);
        setting.limits.channel_bytes = 3_000;
        setting.acting(dice).placed()
    }

    /// A looping session with tiny limits, which it reaches long before its first regular checkpoint.
    pub(super) fn draw_tight(dice: &mut SeededRng) -> Self {
        let mut setting = Scenario::draw_long(dice, 150);
        (setting.long, setting.tight) = (false, true);
        setting.spec.checkpoint_every = 1_000;
        setting.limits = Limits {
            kept_bytes: 3_000,
            channel_bytes: [1, 200][dice.below(2)],
            window_bytes: [1, 200][dice.below(2)],
            unsynced_bytes: [1, 500][dice.below(2)],
            pending_checkpoints: [1, 2, 16][dice.below(3)],
            unread_lines: 2,
            ..setting.limits
        };
        setting
    }

    /// Makes the second role an external one, which a person plays.
    pub(super) fn with_external_role(mut self) -> Self {
        if let (Some(character), Some(role)) = (self.characters.get_mut(1), self.spec.roles.get_mut(1)) {
            (character.mode, character.fresh, character.acts_outside) = (Mode::Replay, true, false);
            (role.mode, role.fresh_at_borders, role.command) =
                (Mode::Replay, true, EXTERNAL_COMMAND.map(str::to_owned).into());
        }
        self
    }

    /// Whether recovery yields a state that a failure-free run could have reached.
    pub(super) fn follows_protocol(&self) -> bool {
        self.spec.strategy == Strategy::Protocol
    }

    pub(super) fn of(protocol: Protocol, retention: Retention, agents: usize, characters: Vec<RoleBehaviour>) -> Self {
        let role = |character: &RoleBehaviour| RoleSpec {
            mode: character.mode,
            command: vec!["worker".to_owned()],
            environment: BTreeMap::new(),
            agent: None,
            stall_timeout_ms: None,
            fresh_at_borders: character.fresh,
            process: ProcessSpec::default(),
        };
        let backoff = Some(Backoff { initial_ms: 100, max_ms: 10_000 });
        let spec = SessionSpec {
            retention,
            roles: characters.iter().map(role).collect(),
            budget: RestartBudget { max_restarts: 1_000, window_ms: 400, widen: false, backoff },
            folder: "/srv".to_owned(),
            checkpoint_every: 1,
            lost_after_ms: 10_000,
            sizes: Sizes::default(),
            rules: Rules::default(),
            strategy: Strategy::default(),
            placement: Placement::default(),
            max_rollback: None,
        };
        let (pinned, blobs, tight, long) = (false, false, false, false);
        let limits = Limits { channel_bytes: 1 << 20, unsynced_bytes: 1 << 20, ..Limits::default() };
        Scenario { protocol, spec, characters, agents, pinned, blobs, limits, tight, long, labelled: false }
    }

    /// Every fourth seed has labelled hosts, and roles that prefer some of them.
    pub(super) fn with_labels(mut self, seed: u64) -> Self {
        if seed.is_multiple_of(4) {
            self.labelled = true;
            let wanted = |number: usize| LabelConstraint { label: LABELS[number % 2].to_owned(), required: false };
            let roles = (0..self.characters.len()).filter(|number| number % 3 < 2);
            let id = |number: usize| RoleId(u16::try_from(number).unwrap_or_default());
            self.spec.placement.labels = roles.map(|number| (id(number), wanted(number))).collect();
            self.spec.placement.spread = seed.is_multiple_of(8).then(|| "zone".to_owned());
        }
        self
    }

    /// Some seeds limit how far roles roll back, and others how much data may be unsynced.
    pub(super) fn bounded(mut self, seed: u64) -> Self {
        if seed % 16 == 6 {
            self.limits.unsynced_bytes = 200;
        }
        if seed % 8 == 5 && self.follows_protocol() {
            self.spec.max_rollback = NonZeroU32::new(if seed % 16 == 5 { 1 } else { 2 });
            if self.long {
                // Waiting for the slowest role takes more steps per event.
                self.characters.iter_mut().for_each(|character| character.enough /= 10);
            }
        }
        self
    }

    /// The profile that an agent reports for its host.
    pub(super) fn traits(&self, agent: usize) -> AgentProfile {
        let labels = self.labelled.then(|| LABELS[agent % 2].to_owned()).into_iter().collect();
        // Give each agent enough capacity for all roles, so that it can take over from a lost agent.
        let capacity = self.labelled.then(|| u32::try_from(self.characters.len()).unwrap_or(u32::MAX));
        AgentProfile { labels, capacity }
    }

    /// Gives some roles side effects. Uses a copy of the generator, so that a seed's faults do not change.
    fn acting(mut self, dice: &SeededRng) -> Self {
        let mut dice = dice.clone();
        self.characters.iter_mut().for_each(|character| character.acts_outside = dice.below(3) == 0);
        self
    }

    /// Assigns each role to an agent, if roles are pinned.
    fn placed(mut self) -> Self {
        for (number, role) in self.spec.roles.iter_mut().enumerate() {
            role.agent = self.pinned.then(|| agent_name(number % self.agents));
        }
        self
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (image, spec) = (&self.protocol.image, &self.spec);
        writeln!(
            f,
            "{} under retention {:?} on {} agents, roles {}, checkpoints {}",
            image.name,
            spec.retention,
            self.agents,
            if self.pinned { "pinned" } else { "free" },
            if self.blobs { "in a blob store" } else { "in the log" },
        )?;
        for ((role, character), spec) in image.roles.iter().zip(&self.characters).zip(&spec.roles) {
            let RoleBehaviour { mode, fresh, saves, enough, acts_outside } = character;
            let outside = if *acts_outside { ", has side effects" } else { "" };
            let fresh = if *fresh { ", fresh at borders" } else { "" };
            let agent = spec.agent.as_ref().map_or_else(String::new, |agent| format!(" on {agent}"));
            writeln!(f, "  {role}{agent}: {mode:?}{fresh}, saves {saves:?}, ends after {enough} events{outside}")?;
        }
        for (role, machine) in image.roles.iter().zip(&image.machines) {
            let states = machine.states.iter().enumerate().map(|(at, state)| {
                let edges = state.edges.iter().map(|edge| format!("{}→{}", image.event_text(&edge.action), edge.to.0));
                let border = if state.border { "*" } else { "" };
                format!("{at}{border}: {}", edges.collect::<Vec<_>>().join(" "))
            });
            writeln!(f, "  {role} = {}", states.collect::<Vec<_>>().join("; "))?;
        }
        let budget = spec.budget;
        write!(
            f,
            "  {} restarts, widen {}, checkpoints every {}{}",
            budget.max_restarts,
            budget.widen,
            spec.checkpoint_every,
            spec.max_rollback.map_or_else(String::new, |most| format!(", rolls back at most {most}"))
        )
    }
}
