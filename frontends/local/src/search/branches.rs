//! Finds the branches of the protocol that no run has taken, by following each role's journal through its state machine.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::journal::Event;
use rekindle_model::report::Record;
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Action, Direction, RoleId, StateId};
use rekindle_protocol::network::{CRASH, Cursor, Network, Node, PROMPT, Participant, Transition, declared_name};

use super::choices::{Choice, branches, place};
use super::plan::Plan;

/// A message to a role. Its payload is kept only if that role is played.
#[derive(Clone)]
pub(super) struct Message {
    pub(super) from: RoleId,
    pub(super) label: String,
    pub(super) payload: Payload,
}

/// The ways of a session's roles in one run.
#[derive(Default)]
pub(super) struct Trails(Vec<Trail>);

struct Trail {
    /// Only the signals of an external role are messages of the protocol.
    is_external: bool,
    cursor: Cursor,
    received: Counts,
    /// By their senders and their numbers in the channel.
    messages: BTreeMap<(RoleId, u64), Message>,
    /// After a rollback, the remaining events lead to the role's new position.
    events: Vec<Event>,
    /// Each action with its node. An action inside a fork has the node that owns the fork.
    taken: BTreeSet<(StateId, Action)>,
    /// Set if the test plays the role.
    played: Option<Past>,
    changes: usize,
}

/// What the next move of a played role depends on.
#[derive(Default)]
struct Past {
    may_fail: bool,
    received: Vec<Message>,
    choices: Vec<Choice>,
    signals: usize,
}

impl Trails {
    pub(super) fn new(plan: &Plan) -> Self {
        let (spec, parts) = (&plan.target, &plan.parts);
        let trail = |machine: &Participant| Trail {
            is_external: spec.is_external(&machine.name),
            cursor: Cursor::at(machine.initial),
            received: Counts::default(),
            messages: BTreeMap::new(),
            events: Vec::new(),
            taken: BTreeSet::new(),
            played: parts
                .has(&machine.name)
                .then(|| Past { may_fail: parts.may_fail(&machine.name), ..Past::default() }),
            changes: 0,
        };
        Trails(spec.network.roles.iter().map(trail).collect())
    }

    pub(super) fn cursor(&self, role: RoleId) -> &Cursor {
        &self.0[role.index()].cursor
    }

    /// Increases with each event of the role, and with each rollback.
    pub(super) fn changes(&self, role: RoleId) -> usize {
        self.0[role.index()].changes
    }

    /// The messages that a played role has received.
    pub(super) fn received(&self, role: RoleId) -> &[Message] {
        self.0[role.index()].played.as_ref().map_or(&[], |past| &past.received)
    }

    /// The choices that a played role has made.
    pub(super) fn choices(&self, role: RoleId) -> &[Choice] {
        self.0[role.index()].played.as_ref().map_or(&[], |past| &past.choices)
    }

    /// How often a played role has sent.
    pub(super) fn signals(&self, role: RoleId) -> usize {
        self.0[role.index()].played.as_ref().map_or(0, |past| past.signals)
    }

    pub(super) fn follow(&mut self, network: &Network, record: &Record) {
        match record {
            Record::Store { to, message } => {
                let (trail, from) = (&mut self.0[to.index()], message.from);
                let payload = trail.played.as_ref().map_or_default(|_| message.message.payload.clone());
                let label = message.message.label.clone();
                trail.messages.insert((from, message.index), Message { from, label, payload });
            }
            Record::Event { role, event } => self.0[role.index()].pass(&network.roles[role.index()], event.clone()),
            Record::Output { role, .. } => self.0[role.index()].events.push(Event::Output),
            Record::Failed { role, retried, .. } => {
                self.0[role.index()].events.retain(|event| !event.is_outcome_of(retried));
            }
            Record::Rollback(change) => {
                let Change::Cut { rollback, .. } = &**change else { return };
                for cut in &rollback.cuts {
                    self.0[cut.role.index()].cut(&network.roles[cut.role.index()], cut.from - cut.to);
                    for (to, trail) in network.role_ids().zip(&mut self.0) {
                        trail.messages.retain(|(from, index), _| *from != cut.role || *index <= cut.sent.get(to));
                    }
                }
            }
            _ => {}
        }
    }
}

impl Trail {
    fn pass(&mut self, machine: &Participant, event: Event) {
        self.changes += 1;
        match &event {
            Event::Sent { to, edge, .. } => {
                let transition = self.cursor.transitions_with(machine, *to).nth(usize::from(*edge));
                self.take(machine, transition);
            }
            Event::Received { from, .. } => {
                let message = self.messages.get(&(*from, self.received.get(*from) + 1));
                let label = message.map_or(CRASH, |message| &message.label);
                let transition = self.cursor.find(machine, Direction::Receive, *from, label);
                if message.is_some() {
                    self.received.add(*from);
                }
                if let Some(past) = &mut self.played {
                    past.received.extend(message.filter(|_| label != PROMPT).cloned());
                }
                self.take(machine, transition);
            }
            Event::Signal(signal) if self.is_external => {
                self.note_move(machine, &signal.label);
                for transition in self.cursor.answers_with(machine, &signal.label) {
                    self.take(machine, Some(transition));
                }
            }
            Event::Taken(taken) => {
                self.cursor = taken.progress.cursor.clone();
                self.received = taken.progress.received.clone();
                let fallback = self.cursor.fallbacks(machine).get(usize::from(taken.branch));
                if let Some(first) = fallback.and_then(|fallback| fallback.sends.first()) {
                    self.note_move(machine, &first.label);
                }
                for action in fallback.into_iter().flat_map(|fallback| &fallback.sends) {
                    self.take(machine, self.cursor.find(machine, Direction::Send, action.peer, &action.label));
                }
            }
            _ => {}
        }
        self.events.push(event);
    }

    fn note_move(&mut self, machine: &Participant, label: &str) {
        let Some(past) = &mut self.played else { return };
        let branches = branches(machine, &self.cursor, past.may_fail);
        past.signals += 1;
        if branches.len() > 1 && branches.iter().any(|branch| branch.label == label) {
            past.choices.push(Choice { place: place(machine, &self.cursor), label: label.to_owned() });
        }
    }

    fn take(&mut self, machine: &Participant, transition: Option<Transition<'_>>) {
        let Some(transition) = transition else { return };
        self.taken.insert((self.cursor.state(), transition.edge.action.clone()));
        for discarded in self.cursor.take(machine, transition) {
            self.received.add(discarded);
        }
    }

    fn cut(&mut self, machine: &Participant, count: u64) {
        let mut events = std::mem::take(&mut self.events);
        events.truncate(events.len().saturating_sub(usize::try_from(count).unwrap_or(usize::MAX)));
        self.cursor = Cursor::at(machine.initial);
        self.received = Counts::default();
        self.played = self.played.take().map(|past| Past { may_fail: past.may_fail, ..Past::default() });
        self.changes += 1;
        for event in events {
            self.pass(machine, event);
        }
    }
}

/// The branches of a protocol. The members of a family run one function, so a branch counts as taken if any of them takes it.
pub(super) struct Coverage<'a> {
    network: &'a Network,
    /// The families whose members have different machines, so that a node does not identify a place.
    uneven: BTreeSet<&'a str>,
    /// For each description, whether the branch was taken at each place that has it.
    branches: BTreeMap<String, BTreeMap<Option<StateId>, bool>>,
}

impl<'a> Coverage<'a> {
    pub(super) fn new(network: &'a Network) -> Self {
        let differ =
            |pair: &[RoleId]| !shape(&network.roles[pair[0].index()]).eq(shape(&network.roles[pair[1].index()]));
        let uneven = network.families.iter().filter(|family| family.members.windows(2).any(differ));
        let uneven = uneven.map(|family| family.name.as_str()).collect();
        let mut coverage = Coverage { network, uneven, branches: BTreeMap::new() };
        for machine in &network.roles {
            for id in reachable(machine, vec![machine.initial]) {
                let lanes = machine.node(id).forks.iter().flat_map(|fork| fork.lanes.clone()).collect();
                let nodes = reachable(machine, lanes).into_iter().chain([id]);
                for action in nodes.flat_map(|node| alternatives(machine, machine.node(node))) {
                    let (description, place) = coverage.identify(machine, id, action);
                    coverage.branches.entry(description).or_default().insert(place, false);
                }
            }
        }
        coverage
    }

    pub(super) fn add(&mut self, trails: &Trails) {
        for (machine, trail) in self.network.roles.iter().zip(&trails.0) {
            for (node, action) in &trail.taken {
                let (description, place) = self.identify(machine, *node, action);
                if let Some(is_taken) = self.branches.get_mut(&description).and_then(|places| places.get_mut(&place)) {
                    *is_taken = true;
                }
            }
        }
    }

    pub(super) fn untaken(self) -> Vec<String> {
        let describe = |(description, places): (String, BTreeMap<_, bool>)| match places
            .values()
            .filter(|is_taken| !**is_taken)
            .count()
        {
            0 => None,
            untaken if untaken == places.len() => Some(description),
            untaken => Some(format!("{description} (at {untaken} of {} places)", places.len())),
        };
        self.branches.into_iter().filter_map(describe).collect()
    }

    fn identify(&self, machine: &Participant, node: StateId, action: &Action) -> (String, Option<StateId>) {
        let (role, peer) = (declared_name(&machine.name), declared_name(self.network.role_name(action.peer)));
        let description = match action.direction {
            Direction::Send => format!("`{role}` sends `{}` to `{peer}`", action.label),
            Direction::Receive => format!("`{role}` receives `{}` from `{peer}`", action.label),
        };
        (description, (!self.uneven.contains(role)).then_some(node))
    }
}

/// A machine's edges without their peers.
fn shape(machine: &Participant) -> impl Iterator<Item = (Direction, &str, StateId)> {
    let edges = machine.nodes.iter().flat_map(|node| &node.edges);
    edges.map(|edge| (edge.action.direction, edge.action.label.as_str(), edge.to))
}

/// The nodes to which paths lead from `open` without entering a lane.
fn reachable(machine: &Participant, mut open: Vec<StateId>) -> BTreeSet<StateId> {
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        if seen.insert(id) {
            let node = machine.node(id);
            open.extend(node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join)));
        }
    }
    seen
}

/// The first action of each branch at a node. A choice belongs to its sender, and a crash to the role that notices it.
fn alternatives<'a>(machine: &'a Participant, node: &'a Node) -> Vec<&'a Action> {
    let is_send = |action: &&Action| action.direction == Direction::Send && action.label != PROMPT;
    let own = || node.edges.iter().map(|edge| &edge.action);
    let forked = node.forks.iter().filter_map(|fork| {
        fork.lanes.iter().flat_map(|lane| &machine.node(*lane).edges).map(|edge| &edge.action).find(is_send)
    });
    let mut actions: Vec<_> = own().filter(is_send).chain(forked).collect();
    if actions.len() == 1 {
        actions.clear();
    }
    actions.extend(own().filter(|action| action.direction == Direction::Receive && action.label == CRASH));
    actions
}
