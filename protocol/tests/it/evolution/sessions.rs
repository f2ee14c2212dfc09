//! Generates a session: a prefix of a run, with checkpoints, returns and buffered signals.

use std::collections::BTreeMap;

use rekindle_protocol::fit::{Checkpoint, Past, RolePast, Step, Stored};
use rekindle_protocol::image::{Action, Direction, RoleId, StateId};
use rekindle_protocol::network::{Cursor, Network, Participant};
use serde_json::json;

use super::interpreter::{CAPACITY, Channel, Configuration, State, is_final, node};
use crate::recovery::random::Rng;

/// Runs keep their channels shorter than those of the exploration.
const MAX_LOAD: usize = 2;

#[derive(Debug)]
pub(super) struct Event<'a> {
    pub(super) action: &'a Action,
    /// `None` for the later messages of a branch that the runtime takes, which sends them all in one step.
    pub(super) step: Option<Step>,
    pub(super) dropped: Vec<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Role<'a> {
    pub(super) events: Vec<Event<'a>>,
    /// The state before each event, and after the last.
    pub(super) states: Vec<State>,
    /// The number of events before its checkpoint.
    pub(super) checkpoint: Option<usize>,
    pub(super) has_returned: bool,
    pub(super) is_external: bool,
    /// The label of a buffered signal.
    pub(super) signal: Option<&'a str>,
}

#[derive(Debug)]
pub(super) struct Session<'a> {
    pub(super) roles: Vec<Role<'a>>,
}

fn id(role: usize) -> RoleId {
    RoleId(u16::try_from(role).unwrap())
}

impl Role<'_> {
    pub(super) fn is_between_steps(&self, events: usize) -> bool {
        self.events.get(events).is_none_or(|next| next.step.is_some())
    }
}

impl<'a> Session<'a> {
    pub(super) fn generate(rng: &mut Rng, old: &'a Network) -> Self {
        Session::with_shares(rng, old, &[0, 0, 40, 100])
    }

    pub(super) fn with_checkpoints(rng: &mut Rng, old: &'a Network) -> Self {
        Session::with_shares(rng, old, &[60, 100, 100])
    }

    /// One of `shares` is the percentage of the roles that have a checkpoint.
    fn with_shares(rng: &mut Rng, old: &'a Network, shares: &[usize]) -> Self {
        let mut now = Configuration::start(old);
        let external = old.roles.iter().position(|role| role.name == "b").filter(|_| rng.chance(30));
        let begin = |(at, state): (usize, &State)| Role {
            states: vec![state.clone()],
            is_external: external == Some(at),
            ..Role::default()
        };
        let mut roles: Vec<Role<'a>> = now.states.iter().enumerate().map(begin).collect();
        for _ in 0..rng.below(30) {
            let mut options = Vec::new();
            for (role, machine) in old.roles.iter().enumerate() {
                let moves = now.states[role].moves(machine).into_iter();
                options.extend(moves.filter_map(|it| Some((role, now.after(role, &it)?, it))));
            }
            options.retain(|(_, next, _)| next.load() <= MAX_LOAD);
            if options.is_empty() {
                break;
            }
            let (role, next, taken) = options.swap_remove(rng.below(options.len()));
            let (machine, state) = (&old.roles[role], &now.states[role]);
            let step = Some(step(machine, state, taken.action, roles[role].is_external));
            let sends = branch(machine, state, taken.action).map_or(&[][..], |(_, sends)| sends);
            roles[role].events.push(Event { action: taken.action, step, dropped: taken.dropped });
            roles[role].states.push(taken.to);
            now = next;
            for action in sends.iter().skip(1) {
                let taken = now.states[role].moves(machine).into_iter().find(|it| it.action == action).unwrap();
                now = now.after(role, &taken).unwrap();
                roles[role].events.push(Event { action, step: None, dropped: taken.dropped });
                roles[role].states.push(taken.to);
            }
        }
        let (share, at_heads) = (*rng.pick(shares), rng.chance(60));
        for (role, machine) in roles.iter_mut().zip(&old.roles) {
            let is_head = |state: &State| machine.loops.values().any(|head| *state == State::at(head.0));
            let places: Vec<usize> = (0..role.states.len())
                .filter(|at| role.is_between_steps(*at) && (!at_heads || is_head(&role.states[*at])))
                .collect();
            role.checkpoint = (!places.is_empty() && rng.chance(share)).then(|| *rng.pick(&places));
            role.has_returned = role.states.last().unwrap().moves(machine).is_empty() && rng.chance(60);
            let sends: Vec<&Action> = sends(machine).collect();
            role.signal =
                (role.is_external && !sends.is_empty() && rng.chance(50)).then(|| rng.pick(&sends).label.as_str());
        }
        Session { roles }
    }

    /// The messages on a channel, among the first events of its sender.
    fn sent(&self, (from, to): (usize, usize), events: usize) -> Vec<&'a Action> {
        let actions = self.roles[from].events[..events].iter().map(|event| event.action);
        actions.filter(|action| action.direction == Direction::Send && action.peer == id(to)).collect()
    }

    /// For each message that the first events of the receiver take from a channel, whether it was received and not dropped.
    fn taken(&self, (from, to): (usize, usize), events: usize) -> Vec<bool> {
        let outcome = |event: &Event<'_>| {
            let is_received = event.action.direction == Direction::Receive && event.action.peer == id(from);
            (is_received || event.dropped.contains(&from)).then_some(is_received)
        };
        self.roles[to].events[..events].iter().filter_map(outcome).collect()
    }

    fn channels(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = self.roles.len();
        (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)))
    }

    /// The number of each role's events at the first cut that includes the checkpoints, and the send of every received message.
    pub(super) fn earliest_cut(&self) -> Vec<usize> {
        let mut cut: Vec<usize> = self.roles.iter().map(|role| role.checkpoint.unwrap_or(0)).collect();
        while let Some((from, _)) = self.channels().find(|&(from, to)| {
            let last = self.taken((from, to), cut[to]).iter().rposition(|is_received| *is_received);
            last.is_some_and(|last| last >= self.sent((from, to), cut[from]).len())
        }) {
            cut[from] = (cut[from] + 1..usize::MAX).find(|events| self.roles[from].is_between_steps(*events)).unwrap();
        }
        cut
    }

    pub(super) fn channels_at(&self, cut: &[usize]) -> BTreeMap<(usize, usize), Channel<'a>> {
        let channel = |(from, to): (usize, usize)| {
            let (sent, taken) = (self.sent((from, to), cut[from]), self.taken((from, to), cut[to]).len());
            let messages = sent.iter().skip(taken).map(|action| (action.label.as_str(), &action.payload[..])).collect();
            ((from, to), Channel { messages, debt: taken.saturating_sub(sent.len()) })
        };
        self.channels().map(channel).filter(|(_, channel)| *channel != Channel::default()).collect()
    }

    /// Whether the channels at its earliest position are as short as those of the exploration.
    pub(super) fn can_be_explored(&self) -> bool {
        Configuration { states: Vec::new(), channels: self.channels_at(&self.earliest_cut()) }.load() <= CAPACITY
    }

    /// What a cluster stores of the session.
    pub(super) fn past(&self, old: &Network) -> Past {
        let base = |role: usize| self.roles[role].checkpoint.unwrap_or(0);
        let peers = || 0..self.roles.len();
        let past = |(at, role): (usize, &Role<'_>)| {
            let checkpoint = role.checkpoint.map(|events| Checkpoint {
                cursor: cursor(&old.roles[at], &role.states[events]),
                sent: peers().map(|to| (id(to), self.sent((at, to), events).len() as u64)).collect(),
                received: peers().map(|from| (id(from), self.taken((from, at), events).len() as u64)).collect(),
                down: false,
                hides_events: events > 0,
            });
            let stored = peers().flat_map(|from| {
                let sent = (1..).zip(self.sent((from, at), base(from))).skip(self.taken((from, at), base(at)).len());
                sent.map(move |(index, action)| Stored { from: id(from), index, label: action.label.clone() })
            });
            RolePast {
                checkpoint,
                steps: role.events[base(at)..].iter().filter_map(|event| event.step.clone()).collect(),
                stored: stored.collect(),
                has_returned: role.has_returned,
                is_external: role.is_external,
                signals: role.signal.into_iter().map(str::to_owned).collect(),
            }
        };
        Past { roles: self.roles.iter().enumerate().map(past).collect() }
    }
}

pub(super) fn sends(role: &Participant) -> impl Iterator<Item = &Action> {
    let actions = role.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action);
    actions.filter(|action| action.direction == Direction::Send)
}

/// The number and the messages of the runtime's branch that begins with this action.
pub(super) fn branch<'a>(role: &'a Participant, state: &State, action: &Action) -> Option<(usize, &'a [Action])> {
    let branches = node(role, state.node).fallbacks.iter().map(|it| &it.sends[..]);
    branches.enumerate().find(|(_, sends)| sends.first() == Some(action))
}

/// The journal's record of an action.
fn step(role: &Participant, state: &State, action: &Action, is_external: bool) -> Step {
    let fallback = branch(role, state, action).map(|(number, _)| number);
    let edge = state.moves(role).iter().filter(|it| it.action.peer == action.peer).position(|it| it.action == action);
    match (action.direction, fallback) {
        (Direction::Receive, _) => Step::Received { from: action.peer },
        (_, Some(branch)) => Step::Taken { branch: u16::try_from(branch).unwrap() },
        _ if is_external => Step::Answered { label: action.label.clone() },
        _ => Step::Sent { to: action.peer, edge: u16::try_from(edge.unwrap()).unwrap() },
    }
}

fn cursor(role: &Participant, state: &State) -> Cursor {
    let Some((fork, lanes)) = &state.fork else { return Cursor::at(StateId(state.node)) };
    let finished = lanes.iter().filter(|lane| is_final(role, **lane)).count();
    let open = json!({"fork": fork, "lanes": lanes, "finished": finished});
    serde_json::from_value(json!({"node": state.node, "open": open})).unwrap()
}

pub(super) fn state(role: &Participant, cursor: &Cursor) -> State {
    let value = serde_json::to_value(cursor).unwrap();
    let open = &value["open"];
    let fork = serde_json::from_value(json!([open["fork"], open["lanes"]])).ok();
    State { node: serde_json::from_value(value["node"].clone()).unwrap(), fork }.simplified(role)
}
