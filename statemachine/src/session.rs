//! The data of sessions and their roles.
//!
//! Invariants, which `Session::is_sound` checks
//! * `roles` is parallel to the protocol's roles and to the spec's;
//! * incarnations, the epoch and the revision only grow, across snapshots too;
//! * every agent in `orders` holds a lease, and every agent that runs a role of a live session is in `orders`;
//! * only while positions are gathered an order asks for any;
//! * no agent is given a role while another one may have a process of it;
//! * a role without an agent is done, or belongs to a session that gathers (and has failed) or restores (and is to be
//!   restarted);
//! * a paused session gathers or restores.

mod waits;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, Machine, RoleId};
use rekindle_protocol::recovery::line::Lost;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};
use serde::{Deserialize, Serialize};

use crate::command::{FailureCause, Hold, Outcome, Saying, Version};
use crate::effect::Floor;
use crate::events::{SessionEvent, SessionEventKind};
use crate::ids::{
    AgentId, EntryTime, Epoch, Generation, Incarnation, ProtocolId, RecoveryNumber, SessionId, SessionSecret, StoreId,
    TableId,
};
use crate::limits;
use crate::outputs::Outputs;
use crate::questions::Questions;
use crate::recovery::{Ending, Gathering, Opening, Record, Recovery, Restoring};
use crate::saved::{Blob, BlobName, SavedRole, SavedState, SavedStep};
use crate::shared::Shared;
use crate::spec::SessionSpec;
use crate::steps::Steps;

pub(crate) use waits::Waits;

/// One running, or ended, instance of a protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Its name.
    pub id: SessionId,
    /// Which session of that name.
    pub generation: Generation,
    /// What its agents know each other by; `None` if it was started before there were secrets.
    pub(crate) secret: Option<SessionSecret>,
    /// Which protocol.
    pub protocol: ProtocolId,
    /// How it is run.
    pub spec: SessionSpec,
    /// When it was started.
    pub started: EntryTime,
    /// What it is doing.
    pub phase: Phase,
    /// 1 for the launch, one more with each recovery.
    pub epoch: Epoch,
    /// Revision of the last order; 0 before the first.
    pub revision: u64,
    /// One per role of the protocol, in its order.
    pub roles: Vec<Role>,
    /// What happened, oldest first. Bounded.
    pub events: VecDeque<SessionEvent>,
    /// When failures counted against the restart budget; only those within its window.
    pub failures: Vec<EntryTime>,
    /// The last recoveries that are over, the launch (number 0) included, oldest first. Bounded.
    pub(crate) past: VecDeque<Recovery>,
    /// The recovery table; `None` once the session has ended.
    pub(crate) table: Option<TableId>,
    /// The current order of each agent that takes part.
    pub(crate) orders: BTreeMap<AgentId, Standing>,
    /// Events that were recorded since the stable line was last looked for.
    pub(crate) unsettled: u64,
    /// Whether it was told that the stable line stands still; under the rules before format 5, since it rose last.
    pub(crate) told_of_standstill: bool,
    /// Set while it waits for an operator: what its recovery restarts is not started.
    pub paused: Option<Pause>,
    /// Whether the stable line is looked for at each report, because somebody waits for it to rise.
    pub(crate) hurried: bool,
}

/// Why a session waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// As a sentence.
    pub reason: String,
    /// Since when.
    pub since: EntryTime,
}

/// What a session is doing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// A recovery is open and waits for the positions of frozen roles.
    Gathering(Box<Gathering>),
    /// A decision, or the launch, is being carried out; its acknowledgements are awaited.
    Restoring(Box<Restoring>),
    /// Every role may run.
    Running,
    /// Over for good.
    Ended {
        /// How.
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<String>,
        /// When.
        time: EntryTime,
    },
}

/// One role of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Who runs it; `None` while no agent can.
    pub agent: Option<AgentId>,
    /// Its current process.
    pub incarnation: Incarnation,
    /// Whether its worker has exited in a final state. A recovery may take that back.
    pub done: bool,
    /// Whether a recovery restarts it, or the launch starts it, and the session has not resumed since.
    pub restarting: bool,
    /// Of the known events, how many no failure can take away: all their sends are held by their receivers' supervisors.
    pub proven: u64,
    /// Stored checkpoints, by position.
    pub(crate) checkpoints: BTreeMap<u64, Shared<SavedState>>,
    /// Its events that the log knows: from the stable line to its last restart, checkpoint, or end. It may have done more.
    /// Empty once the session has ended.
    pub(crate) recorded: History,
    /// The place that they reach. Once the session has ended, only its position.
    pub(crate) reached: Base,
    /// Floors of its incarnations; no later one replaces an earlier one of the list.
    pub(crate) floors: Vec<Floor>,
    /// What earlier failures took from its supervisor's store.
    pub(crate) lost: Lost,
    /// What it waits for, if that is not its own business.
    pub hold: Option<Hold>,
    /// The disk that its events and messages are on, under retention `durable`. Only an agent that has it runs the role,
    /// until the disk is lost or a transfer is committed.
    pub(crate) home: Option<Home>,
    /// Where it stood when it came to its agent.
    pub(crate) arrived: u64,
    /// Its first incarnation there, if it left another one that has its messages.
    pub(crate) arrived_as: Incarnation,
    /// The agent that it left, and that has its messages until its next agent has them.
    pub(crate) former: Option<AgentId>,
    /// Whether it runs where it would rather not, and goes where it would as soon as there is room.
    pub(crate) astray: bool,
    /// Whether it is to leave its agent where it stands well for that.
    pub(crate) moving: Option<Moving>,
    /// Agents that may have a process of it still, each with the last order under which that is so. Nobody else is given the role
    /// before they have said that they have none, or their lease is over.
    pub(crate) clinging: BTreeMap<AgentId, u64>,
    /// How long its next process waits before it starts, in milliseconds.
    pub(crate) delay_ms: u64,
    /// Its last failures, as long as it has got no further since.
    pub trouble: Option<Trouble>,
    /// Agents that could not run it.
    pub unfit: BTreeMap<AgentId, Unfit>,
    /// What somebody outside has it say, since the stable line: the first one is what it sends first after that.
    pub(crate) sayings: VecDeque<Shared<Saying>>,
    /// Of the code that did its events, in mode `replay`, where its files are known: as it was when the role was restarted last, so
    /// that its order stays what it is.
    pub(crate) version: Option<Version>,
    /// Of the code that its process runs.
    pub(crate) running: Option<Version>,
    /// The last border at which somebody wanted it to save its state.
    pub(crate) save_at: u64,
    /// Where it stands while it waits for others, since the session runs.
    pub(crate) waits: Option<Waits>,
    /// What its processes have done outside.
    pub(crate) steps: Steps,
    /// What they give out.
    pub(crate) outputs: Outputs,
    /// Stored after the sessions in a snapshot: see [`codec`](crate::codec).
    #[serde(skip)]
    pub(crate) extension: RoleExtension,
}

/// The fields of a role that snapshots contain from format 7 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoleExtension {
    /// The messages that an external role has received since the stable line.
    pub(crate) questions: Questions,
    /// The checkpoint interval that the role has requested until its stable line rises.
    pub(crate) save_every: Option<NonZeroU64>,
}

/// Where a role is to go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moving {
    /// Any other agent if `None`.
    pub(crate) to: Option<AgentId>,
    /// Only to one that it prefers. To a certain one: it is only started anew there, where it is.
    pub(crate) only_better: bool,
}

impl Moving {
    /// It stays on its agent, and is started anew there.
    pub(crate) fn nowhere(here: AgentId) -> Self {
        Moving { to: Some(here), only_better: true }
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.to.is_some() && self.only_better
    }
}

/// Failures of a role in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// How many.
    pub failures: u32,
    /// Where the first of them happened, or the last one that left the protocol; none of those since was past that.
    pub position: u64,
    /// What was seen of the last one.
    pub cause: FailureCause,
    /// When that was.
    pub time: EntryTime,
}

/// Why an agent could not run a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    /// Reads after the name of the role.
    pub why: String,
    /// When it was seen last.
    pub since: EntryTime,
}

/// The disk of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Home {
    pub(crate) agent: AgentId,
    pub(crate) store: StoreId,
}

/// The order that an agent stands under; with the session's phase it gives the [`Order`](crate::effect::Order) again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub(crate) revision: u64,
    pub(crate) epoch: Epoch,
    /// The roles that the open recovery asks it for, if it was told of that recovery; otherwise it runs on meanwhile.
    pub(crate) asked: Option<Vec<RoleId>>,
}

impl Session {
    /// Whether it is over for good.
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    /// Whether it is to go on with a role that no agent runs yet.
    pub(crate) fn waits_for_an_agent(&self) -> bool {
        matches!(self.phase, Phase::Restoring(_)) && self.roles.iter().any(Role::can_be_placed)
    }

    /// The recovery, or launch, that is under way.
    pub fn open_recovery(&self) -> Option<Record<'_>> {
        match &self.phase {
            Phase::Gathering(open) => Some(Record::gathering(open, self.spec.strategy)),
            Phase::Restoring(open) => Some(Record::restoring(open, self.spec.strategy)),
            Phase::Running | Phase::Ended { .. } => None,
        }
    }

    /// The last recoveries, the launch (number 0) and the open one included, oldest first.
    pub fn recoveries(&self) -> impl DoubleEndedIterator<Item = Record<'_>> {
        self.past.iter().map(|over| Record::past(over, self.spec.strategy)).chain(self.open_recovery())
    }

    /// A recovery that is still remembered.
    pub fn recovery(&self, number: RecoveryNumber) -> Option<Record<'_>> {
        self.recoveries().find(|recovery| recovery.opening.number == number)
    }

    /// The agent that a role waits for, because what it did is on that one's disk.
    pub fn missed_agent(&self, role: RoleId) -> Option<&AgentId> {
        let homeless = self.role(role).filter(|role| role.waits_for_its_disk())?;
        homeless.home.as_ref().map(|home| &home.agent)
    }

    /// One role.
    pub fn role(&self, role: RoleId) -> Option<&Role> {
        self.roles.get(role.index())
    }

    /// Every role with its number.
    pub fn numbered_roles(&self) -> impl Iterator<Item = (RoleId, &Role)> {
        (0u16..).map(RoleId).zip(&self.roles)
    }

    /// Its roles on the stable line, with what they saved there.
    pub fn saved_roles(&self) -> impl Iterator<Item = SavedRole> + '_ {
        self.roles.iter().map(|role| {
            let base = role.recorded.base.clone();
            let state = role.checkpoints.get(&base.position).map(|state| SavedState::clone(state));
            SavedRole { base, state }
        })
    }

    /// Whether it needs a blob store to go on.
    pub fn has_blobs(&self) -> bool {
        self.roles.iter().flat_map(|role| role.checkpoints.values()).any(|state| state.blob().is_some())
    }

    /// Bytes that its stored checkpoints take of the log, and what its roles are to say.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        let sizes = self.roles.iter().flat_map(|role| role.checkpoints.values());
        let said: usize = self.roles.iter().map(Role::saying_bytes).sum();
        sizes.map(|data| data.inline_bytes() as u64).sum::<u64>() + said as u64
    }

    /// What a process of a role wrote to its standard error last, if it failed and that is remembered.
    pub fn last_words(&self, role: RoleId, incarnation: Incarnation) -> Option<&str> {
        self.events.iter().rev().find_map(|event| match &event.kind {
            SessionEventKind::LastWords { role: who, incarnation: which, words }
                if (*who, *which) == (role, incarnation) =>
            {
                Some(words.as_str()).filter(|words| !words.is_empty())
            }
            _ => None,
        })
    }

    /// Appends the last words of a process to the story, and forgets the oldest ones past the limit.
    pub(crate) fn tell_last_words(&mut self, time: EntryTime, role: RoleId, incarnation: Incarnation, words: String) {
        if words.is_empty() {
            return;
        }
        self.tell(time, SessionEventKind::LastWords { role, incarnation, words });
        let words = self.events.iter_mut().rev().filter_map(|event| match &mut event.kind {
            SessionEventKind::LastWords { words, .. } if !words.is_empty() => Some(words),
            _ => None,
        });
        words.skip(limits::LAST_WORDS).for_each(String::clear);
    }

    /// Appends to the story. What is past the limit is forgotten when the rule is through.
    pub(crate) fn tell(&mut self, time: EntryTime, kind: SessionEventKind) {
        let sequence = self.events.back().map_or(1, |last| last.sequence + 1);
        self.events.push_back(SessionEvent { sequence, time, kind });
    }

    /// Keeps the record of a recovery that is over and forgets the oldest past the limit, which the open one counts for.
    pub(crate) fn close(&mut self, opening: Opening, ending: Ending) {
        self.past.push_back(Recovery { opening, ending });
        let open = usize::from(self.open_recovery().is_some());
        while self.past.len() + open > limits::RECOVERIES {
            self.past.pop_front();
        }
    }

    /// Whether the invariants hold that nothing else implies.
    pub(crate) fn is_sound(&self, image: &Image, leased: impl Fn(&AgentId) -> bool) -> bool {
        let count = image.roles.len();
        let fits = |(role, machine)| {
            let Role { recorded, agent, .. }: &Role = role;
            (self.has_ended() || recorded.at(machine, u64::MAX).as_ref() == Ok(&role.reached))
                && (self.has_ended() || (role.is_sound() && agent.as_ref().is_none_or(&leased)))
        };
        self.roles.len() == count
            && self.spec.roles.len() == count
            && self.has_ended() == self.table.is_none()
            && self.orders.keys().all(&leased)
            && self.roles.iter().zip(&image.machines).all(fits)
            && self.asks_only_while_it_gathers()
            && (self.paused.is_none() || self.open_recovery().is_some())
            && self.is_sound_phase(count)
    }

    fn asks_only_while_it_gathers(&self) -> bool {
        matches!(self.phase, Phase::Gathering(_)) || self.orders.values().all(|standing| standing.asked.is_none())
    }

    fn is_sound_phase(&self, count: usize) -> bool {
        let placed = |homeless: &dyn Fn(RoleId) -> bool| {
            self.numbered_roles().all(|(id, role)| match &role.agent {
                Some(agent) => self.orders.contains_key(agent),
                None => role.done || homeless(id),
            })
        };
        let known = |role: &RoleId| role.index() < count;
        match &self.phase {
            Phase::Gathering(open) => {
                placed(&|role| open.opening.has_failed(role))
                    && open.positions.keys().all(known)
                    && open.opening.frozen.iter().all(known)
                    && open.awaited().next().is_some()
            }
            Phase::Restoring(open) => {
                placed(&|role| open.decision.restarts(role))
                    && open.decision.line.roles.len() == count
                    && open.acknowledged.keys().all(known)
            }
            Phase::Running => placed(&|_| false),
            Phase::Ended { .. } => true,
        }
    }
}

impl Role {
    /// A role that has done nothing and has no process yet.
    pub(crate) fn new() -> Self {
        Role {
            agent: None,
            incarnation: Incarnation(0),
            done: false,
            restarting: false,
            proven: 0,
            checkpoints: BTreeMap::new(),
            recorded: History::default(),
            reached: Base::default(),
            floors: Vec::new(),
            lost: Lost::default(),
            hold: None,
            home: None,
            arrived: 0,
            arrived_as: Incarnation(0),
            former: None,
            moving: None,
            clinging: BTreeMap::new(),
            astray: false,
            delay_ms: 0,
            trouble: None,
            unfit: BTreeMap::new(),
            version: None,
            running: None,
            sayings: VecDeque::new(),
            save_at: 0,
            waits: None,
            steps: Steps::default(),
            outputs: Outputs::default(),
            extension: RoleExtension::default(),
        }
    }

    /// Bytes of all that somebody outside has it say.
    pub(crate) fn saying_bytes(&self) -> usize {
        self.sayings.iter().map(|saying| saying.payload.len()).sum()
    }

    /// What somebody outside has it say after its first `after` messages.
    pub fn sayings(&self, after: u64) -> impl Iterator<Item = &Saying> {
        let said = usize::try_from(after.saturating_sub(self.recorded.base.sent.sum())).unwrap_or(usize::MAX);
        self.sayings.iter().skip(said).map(|saying| &**saying)
    }

    /// What it has given out after its first `after` outputs, each with its number: as far as no failure can undo it, and it is not
    /// forgotten.
    pub fn outputs(&self, after: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.outputs.released(after)
    }

    /// The steps that a session must know if it starts from this role's checkpoint on the stable line.
    pub fn saved_steps(&self) -> impl Iterator<Item = SavedStep> + '_ {
        self.steps.saved()
    }

    /// Whether it has something to do and no agent for it.
    pub fn wants_an_agent(&self) -> bool {
        self.agent.is_none() && !self.done
    }

    /// Whether it can be given to an agent: no other one may have a process of it.
    pub(crate) fn can_be_placed(&self) -> bool {
        self.wants_an_agent() && self.clinging.is_empty()
    }

    /// Whether it is to leave its agent where it stands well for that.
    pub fn is_to_move(&self) -> bool {
        self.moving.is_some()
    }

    /// Whether it has left the agent whose disk is still its home.
    pub(crate) fn is_in_transfer(&self) -> bool {
        self.home.is_some() && self.former.is_some()
    }

    /// Whether it can be given to the agent that has its disk, and to no other.
    pub(crate) fn waits_for_its_disk(&self) -> bool {
        self.can_be_placed() && self.home.is_some() && !self.is_in_transfer()
    }

    /// The agent that it is being transferred to.
    pub(crate) fn destination(&self) -> Option<&AgentId> {
        self.agent.as_ref().filter(|_| self.is_in_transfer())
    }

    /// Whether it is only to be started anew there.
    pub fn is_to_restart(&self) -> bool {
        self.moving.as_ref().is_some_and(Moving::is_restart)
    }

    /// The agents that may have a process of it still, and have to let go of it first.
    pub fn clings_to(&self) -> impl Iterator<Item = &AgentId> {
        self.clinging.keys()
    }

    /// Whether it is done, and outlives the agent that it was done on.
    pub(crate) fn is_on_its_own(&self) -> bool {
        self.agent.is_none() && self.done
    }

    /// Whether it is done, and its receivers hold all that it has sent.
    pub(crate) fn is_done_for_good(&self) -> bool {
        self.done && self.proven == self.known()
    }

    /// The agent that it was done on is gone, with what it kept there: should it come back with its disk, it has no order of the
    /// session, and forgets it.
    pub(crate) fn outlive_its_agent(&mut self, retention: Retention) {
        let at = (&self.reached.sent, &self.reached.received);
        self.lost = self.lost.after(retention, Some(FailureKind::Host), at).since(&self.recorded.base);
        (self.agent, self.former, self.home) = (None, None, None);
    }

    /// Whether an agent could not run it lately.
    pub(crate) fn is_unfit(&self, agent: &AgentId, now: EntryTime) -> bool {
        self.unfit.get(agent).is_some_and(|unfit| now.0.saturating_sub(unfit.since.0) < limits::UNFIT_MS)
    }

    /// How many of its events the log knows.
    pub fn known(&self) -> u64 {
        self.reached.position
    }

    /// How many messages somebody outside has given it to say.
    pub fn given(&self) -> u64 {
        self.recorded.base.sent.sum() + self.sayings.len() as u64
    }

    /// How far the numbers of an external role's questions are ahead of its sends: one for each unanswered question that a
    /// recovery replaced. An answer names that number, so it cannot apply to a question that the person has not seen.
    pub fn skipped_questions(&self) -> u64 {
        self.extension.questions.skipped
    }

    /// Where it stands on the stable line: all that it did before is forgotten.
    pub fn stable(&self) -> u64 {
        self.recorded.base.position
    }

    /// The history of the role when it stands on the stable line: its start, as far as that is known.
    pub(crate) fn start(&self) -> History {
        History { base: self.recorded.base.clone(), ..History::default() }
    }

    /// Makes these the known events; they are a path of the role's machine.
    pub(crate) fn record(&mut self, machine: &Machine, history: History) {
        debug_assert!(history.state(machine).is_ok());
        self.reached = history.at(machine, u64::MAX).unwrap_or_default();
        self.recorded = history;
    }

    /// The events that survive the loss of the role's supervisor.
    pub(crate) fn proven_history(&self) -> History {
        let mut history = self.recorded.clone();
        history.truncate(self.proven);
        history
    }

    /// Positions of its stored checkpoints, and their sizes in bytes.
    pub fn checkpoints(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.checkpoints.iter().map(|(&position, data)| (position, data.bytes()))
    }

    /// The blobs of its checkpoints, by position.
    pub fn checkpoint_blobs(&self) -> impl Iterator<Item = &Blob> {
        self.checkpoints.values().filter_map(|state| state.blob())
    }

    /// By position, the number of the last border before each checkpoint.
    pub(crate) fn border_numbers(&self, machine: &Machine) -> BTreeMap<u64, u64> {
        let mut numbers = BTreeMap::new();
        self.visit_checkpoints(machine, |place| _ = numbers.insert(place.position, place.border));
        numbers
    }

    /// Shows where it stood at each of its stored checkpoints, oldest first.
    pub fn visit_checkpoints(&self, machine: &Machine, mut visit: impl FnMut(&Base)) {
        let History { base, steps, raised } = &self.recorded;
        let mut place = base.clone();
        for &position in self.checkpoints.keys() {
            let at = |position: u64| usize::try_from(position - base.position).unwrap_or(usize::MAX);
            // The known events are a path of the machine.
            if place.go_on(machine, &steps[at(place.position)..at(position)], raised).is_ok() {
                visit(&place);
            }
        }
    }

    /// Names of the blobs that hold checkpoints of it.
    pub(crate) fn blobs(&self) -> Vec<BlobName> {
        self.checkpoints.values().filter_map(|data| data.blob()).map(|blob| blob.name).collect()
    }

    fn is_sound(&self) -> bool {
        let known = self.stable()..=self.known();
        known.contains(&self.proven)
            && self.checkpoints.keys().all(|position| known.contains(position))
            && self.steps.is_sound()
            && self.outputs.is_sound()
    }
}
