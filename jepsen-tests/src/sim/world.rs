//! The simulated world: the real state machine, an ideal log, and agents with real cores.
//!
//! Invariants
//! * a run is fully determined by its case. Each step has its own random numbers, so that removing a fault changes the
//!   run as little as possible;
//! * an agent only learns about other agents through its streams, which may lose data.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::table::{Policy, TableBudget, recovery_table_within};
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::command::{Command, Entry, Reply};
use rekindle_statemachine::effect::Effect;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentInstance, EntryTime, NodeId, RequestId, SessionId, SessionSecret};
use rekindle_statemachine::protocols::protocol_id;
use rekindle_statemachine::session::{Phase, Session};

use super::agent::{Agent, LeaderMessage};
use super::blobs::BlobStore;
use super::coverage::Coverage;
use super::deadlocks::is_deadlocked;
use super::disk::Disk;
use super::faults::PlannedFault;
use super::invariants::answers::Answers;
use super::invariants::decisions::Decisions;
use super::invariants::growth::Growth;
use super::invariants::limits::Limits;
use super::invariants::orders::Orders;
use super::invariants::outputs::Outputs;
use super::invariants::rollback::Rollback;
use super::invariants::versions::Versions;
use super::invariants::{broken, disks, memory, reachable};
use super::leader::Leader;
use super::outside::ExternalSystem;
use super::setting::{Scenario, agent_name};
use super::trace::Trace;
use super::truth::GroundTruth;
use crate::schedule::SeededRng;

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) setting: Scenario,
    /// Remaining faults, in order.
    pub(super) faults: VecDeque<PlannedFault>,
    pub(super) step: u64,
    /// Consecutive steps in which only time passed.
    pub(super) idle: u32,
    /// The generator for the current step.
    pub(super) dice: SeededRng,
    origin: Instant,
    pub(super) now: Duration,
    pub(super) machine: StateMachine,
    pub(super) index: u64,
    /// All entries, if this run replays them for the replica check.
    pub(super) log: Option<Vec<(u64, Entry)>>,
    pub(super) leader: Leader,
    pub(super) agents: Vec<Agent>,
    /// Pairs of partitioned agents, and when each partition ends.
    pub(super) apart: BTreeMap<(usize, usize), Duration>,
    pub(super) blobs: BlobStore,
    /// Copies of disks, by agent.
    pub(super) copies: BTreeMap<usize, Disk>,
    pub(super) truth: GroundTruth,
    pub(super) outside: ExternalSystem,
    /// The counter for instance, disk, connection and request IDs.
    pub(super) given: u64,
    /// Duplicate reports that will be committed later.
    pub(super) echoes: Vec<(Duration, RequestId, Command)>,
    /// The most recent reports.
    pub(super) reports: VecDeque<(RequestId, Command)>,
    /// Agents that the operator will declare lost, and when.
    pub(super) to_give_up: Vec<(Duration, usize)>,
    /// When the session was paused.
    pub(super) paused: Option<Duration>,
    pub(super) healed: bool,
    /// Whether workers may perform new events, rather than only replay.
    pub(super) working: bool,
    pub(super) trace: Trace,
    pub(super) checks: Checks,
    pub(super) coverage: Coverage,
}

/// State of the invariant checkers.
#[derive(Debug, Default)]
pub(super) struct Checks {
    answers: Answers,
    decisions: Decisions,
    rollback: Rollback,
    /// Whether a disk was restored from an older copy.
    pub(super) played_back: bool,
    pub(super) growth: Growth,
    pub(super) orders: Orders,
    pub(super) versions: Versions,
    pub(super) outputs: Outputs,
    pub(super) limits: Limits,
    /// The last recovery that was seen to finish.
    resumed: Option<u32>,
    pub(super) recoveries: u64,
    /// Positions that had to be read from a disk.
    pub(super) asked_of_disks: usize,
    /// Disks that were detected as outdated copies.
    pub(super) older_disks: u64,
    /// The peak number of events that an agent retained for a role.
    pub(super) remembered: usize,
    /// The peak size of the session in the replicated state.
    pub(super) session_bytes: usize,
}

/// Entries between two checks of the size of the replicated state.
const SIZE_CHECK_ENTRIES: u64 = 128;

pub(super) fn session_id() -> SessionId {
    SessionId("s".to_owned())
}

impl World {
    pub(super) fn new(seed: u64, setting: Scenario, faults: Vec<PlannedFault>, trace: Trace) -> Self {
        let roles = setting.protocol.image.roles.len();
        let mut world = World {
            seed,
            faults: faults.into(),
            step: 0,
            idle: 0,
            dice: SeededRng::new(seed),
            origin: Instant::now(),
            now: Duration::ZERO,
            machine: StateMachine::default(),
            // The first log entries do not come from clients.
            index: 1,
            log: seed.is_multiple_of(8).then(Vec::new),
            leader: Leader::default(),
            agents: (0..setting.agents).map(|number| Agent { name: agent_name(number), ..Agent::default() }).collect(),
            apart: BTreeMap::new(),
            blobs: BlobStore::default(),
            copies: BTreeMap::new(),
            truth: GroundTruth::new(roles),
            outside: ExternalSystem::default(),
            given: 0,
            echoes: Vec::new(),
            reports: VecDeque::new(),
            to_give_up: Vec::new(),
            paused: None,
            healed: false,
            working: true,
            trace,
            checks: Checks::default(),
            coverage: Coverage::default(),
            setting,
        };
        for at in 0..world.agents.len() {
            world.agents[at].disk = Disk::new(world.next_number());
            world.boot(at);
            world.attach(at);
        }
        world.start_session();
        world
    }

    fn start_session(&mut self) {
        let (image, spec) = (self.setting.protocol.image.clone(), self.setting.spec.clone());
        let policy = Policy { retention: spec.retention, modes: spec.roles.iter().map(|role| role.mode).collect() };
        let effort = TableBudget { configurations: 400, visits: 2_000 };
        let table = recovery_table_within(&image, &policy, effort);
        let (session, protocol) = (session_id(), protocol_id(&image));
        // Use the current feature level. Recorded logs cover the earlier ones.
        self.apply(None, Command::RaiseLevel { to: Level::HIGHEST });
        self.apply(None, Command::RegisterProtocol { image: (*image).clone() });
        let (generation, secret, from) = (None, Some(SessionSecret::new([7; 32])), Vec::new());
        let reply =
            self.apply(None, Command::StartSession { session, protocol, spec, table, generation, secret, from });
        if reply != Reply::Done {
            broken("answers", format!("the session did not start: {reply:?}"));
        }
    }

    /// The current time as the cores see it.
    pub(super) fn instant(&self) -> Instant {
        self.origin + self.now
    }

    /// Converts an instant from a core to simulation time.
    pub(super) fn since_start(&self, moment: Instant) -> Duration {
        moment.saturating_duration_since(self.origin)
    }

    /// Returns a unique number.
    pub(super) fn next_number(&mut self) -> u64 {
        self.given += 1;
        self.given
    }

    pub(super) fn next_instance(&mut self) -> AgentInstance {
        AgentInstance(self.next_number())
    }

    pub(super) fn session(&self) -> &Session {
        match self.machine.session(&session_id()) {
            Some(session) => session,
            None => broken("answers", "the session was deleted".to_owned()),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.machine.session(&session_id()).is_some_and(Session::has_ended)
    }

    pub(super) fn roles(&self) -> impl Iterator<Item = RoleId> + Clone + use<> {
        (0u16..).map(RoleId).take(self.setting.characters.len())
    }

    pub(super) fn role_name(&self, role: RoleId) -> String {
        self.setting.protocol.image.role_name(role).to_owned()
    }

    /// Commits a command and sends the resulting directives to the attached agents.
    pub(super) fn apply(&mut self, request: Option<RequestId>, command: Command) -> Reply {
        self.index += 1;
        let time = EntryTime(1_000 + u64::try_from(self.now.as_millis()).unwrap_or_default());
        let entry = Entry { time, proposer: NodeId(self.leader.number), request, command, lookups: None };
        let applied = self.machine.apply(self.index, &entry);
        self.trace.tell(self.now, "log", || format!("{}: {}", self.index, super::trace::command(&entry.command)));
        if let Reply::Rejected(rejection) = &applied.reply {
            self.trace.tell(self.now, "log", || format!("  refused: {rejection}"));
        }
        self.checks.answers.check(request, &entry.command, &applied);
        if !self.checks.played_back {
            disks::check(&entry.command);
        }
        if let Some(session) = self.machine.session(&session_id()) {
            self.checks.limits.check(&entry.command, session);
        }
        if let Some(log) = &mut self.log {
            log.push((self.index, entry));
        }
        self.check(&applied.effects);
        for effect in applied.effects {
            self.hand_out(effect);
        }
        applied.reply
    }

    fn check(&mut self, effects: &[Effect]) {
        let Some(session) = self.machine.session(&session_id()) else { return };
        self.checks.decisions.check(session);
        self.checks.growth.check(session);
        self.checks.outputs.check(session);
        self.checks.orders.check(&self.machine, session, effects);
        self.checks.rollback.check(session, &self.setting.protocol.image);
        if self.setting.long {
            memory::check_warnings(session);
            if self.index.is_multiple_of(SIZE_CHECK_ENTRIES) {
                self.checks.session_bytes = self.checks.session_bytes.max(memory::check_state(session));
            }
        }
        let by_protocol = self.setting.follows_protocol();
        if by_protocol && is_deadlocked(session) {
            broken(
                "deadlock",
                format!("the session is reported as deadlocked under protocol recovery: {}", self.stuck()),
            );
        }
        let last = session.recoveries().next_back().filter(|last| last.resumed.is_some());
        let number = last.map(|last| last.opening.number.0);
        if number > self.checks.resumed {
            self.checks.resumed = number;
            self.checks.recoveries += 1;
            self.trace.tell(self.now, "log", || format!("  the session resumes after recovery {number:?}"));
            if by_protocol {
                reachable::check(&self.truth, &self.roles());
            }
        }
    }

    fn hand_out(&mut self, effect: Effect) {
        let (name, word) = match effect {
            Effect::Send { agent, session } => match self.machine.order(&agent, &session).next() {
                Some(order) => (agent, LeaderMessage::Order(Box::new(order))),
                None => return,
            },
            Effect::Dismiss { agent, instance, .. } => {
                let Some(known) = self.agents.iter_mut().find(|known| known.name == agent) else { return };
                if known.link.up && known.instance == instance {
                    known.link.down.push_back(LeaderMessage::Dismissed);
                }
                return;
            }
            Effect::Assign { agent, duty } => {
                (agent, LeaderMessage::Drain(duty == rekindle_statemachine::command::Duty::Draining))
            }
        };
        let Some(agent) = self.agents.iter_mut().find(|known| known.name == name) else { return };
        if agent.link.up {
            agent.link.down.push_back(word);
        }
    }

    /// Describes what the session and its roles are waiting for.
    pub(super) fn stuck(&self) -> String {
        let session = self.session();
        let phase = match &session.phase {
            Phase::Gathering(open) => {
                let awaited: Vec<String> = open.awaited().map(|role| self.role_name(role)).collect();
                format!("recovery {} waits for positions of {}", open.opening.number, awaited.join(", "))
            }
            Phase::Restoring(open) => format!("recovery {} is in progress", open.opening.number),
            Phase::Running => "it runs".to_owned(),
            Phase::Ended { outcome, reason, .. } => format!("it {outcome}: {reason:?}"),
        };
        let mut text = format!("{phase}; paused: {:?}", session.paused.as_ref().map(|pause| &pause.reason));
        for agent in &self.agents {
            let state = if agent.runs { "runs" } else { "is down" };
            text += &format!(
                "\n  {} {state}, link {}, revision {:?}",
                agent.name,
                agent.link.up,
                agent.session.as_ref().map(rekindle_deployment_core::Session::revision)
            );
            for role in agent.session.iter().flat_map(|session| session.describe(self.instant())) {
                let (name, process) = (self.role_name(role.role), agent.programs.contains_key(&role.role));
                text += &format!(
                    "\n    {name} (process {}, {}) at {} {:?}: {}",
                    role.incarnation,
                    if process { "alive" } else { "none" },
                    role.position,
                    role.next,
                    if role.waits_for.is_empty() { "not blocked" } else { &role.waits_for }
                );
            }
        }
        text
    }
}
