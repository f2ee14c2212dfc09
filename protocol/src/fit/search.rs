//! The third condition for moving a session to a new protocol: some run of that protocol reaches the session's
//! position.
//!
//! Every run that it finds is real, so its bounds and reductions can only turn a fit into "not proved". From each position it advances
//! only one role that differs from the target, or the roles for which that one waits. Lanes advance one at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashSet, VecDeque};
use std::rc::Rc;

use crate::image::{Direction, RoleId, StateId};
use crate::network::{CRASH, Cursor, Network, Participant, Transition};

/// Bounds the positions that are kept, each weighted by its roles and undelivered messages.
const MAX_WORK: usize = 2_000_000;

/// How many more messages a channel may hold than the target's fullest one.
const CHANNEL_SLACK: usize = 4;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Position<'a> {
    /// All are [normalized](Cursor::normalized). That of a role that has crashed has no meaning.
    pub(super) cursors: Vec<Cursor>,
    /// By sender and receiver. An idle channel has no entry.
    pub(super) channels: BTreeMap<(RoleId, RoleId), Channel<'a>>,
    pub(super) crashed: BTreeSet<RoleId>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Channel<'a> {
    /// The labels of the undelivered messages.
    pub(super) queue: VecDeque<&'a str>,
    /// How many of the next messages a quorum has discarded in advance.
    pub(super) discards: u64,
}

impl Channel<'_> {
    fn load(&self) -> usize {
        self.queue.len().max(usize::try_from(self.discards).unwrap_or(usize::MAX))
    }
}

/// A role's transition, or its crash.
type Move<'a> = (RoleId, Option<Transition<'a>>);

struct Search<'a> {
    network: &'a Network,
    target: &'a Position<'a>,
    capacity: usize,
}

/// Fails with a role that differs from the target at the nearest position that was found.
pub(super) fn reach<'a>(network: &'a Network, target: &'a Position<'a>) -> Result<(), RoleId> {
    let fullest = target.channels.values().map(Channel::load).max().unwrap_or(0);
    let search = Search { network, target, capacity: fullest.saturating_add(CHANNEL_SLACK) };
    let useful: Vec<_> =
        network.roles.iter().zip(&target.cursors).map(|(role, to)| ancestors(role, to.state())).collect();
    let cursors = network.roles.iter().map(|role| Cursor::at(role.initial)).collect();
    let start = Rc::new(Position { cursors, channels: BTreeMap::new(), crashed: BTreeSet::new() });
    let mut positions = vec![Rc::clone(&start)];
    let mut seen = HashSet::from([start]);
    let mut open = BinaryHeap::from([(Reverse(0), 0)]);
    let mut nearest = (usize::MAX, RoleId(0));
    let mut work = MAX_WORK;
    while let Some((_, index)) = open.pop() {
        let position = Rc::clone(&positions[index]);
        let behind = search.behind(&position);
        let Some(&first) = behind.first() else { return Ok(()) };
        nearest = nearest.min((behind.len(), first.0));
        let mut moves = Vec::new();
        search.demand(&position, first, &mut BTreeSet::new(), &mut moves);
        for (role, transition) in moves {
            let next = Rc::new(search.after(&position, role, transition));
            let size = next.cursors.len() + next.channels.values().map(|it| 1 + it.queue.len()).sum::<usize>();
            work = work.checked_sub(size).ok_or(nearest.1)?;
            let is_useful =
                target.crashed.contains(&role) || useful[role.index()].contains(&next.cursors[role.index()].state());
            let is_bounded = next.channels.values().all(|channel| channel.load() <= search.capacity);
            if is_useful && is_bounded && seen.insert(Rc::clone(&next)) {
                open.push((Reverse(search.behind(&next).len()), positions.len()));
                positions.push(next);
            }
        }
    }
    Err(nearest.1)
}

/// The nodes from which a role can get to `target`.
fn ancestors(role: &Participant, target: StateId) -> BTreeSet<StateId> {
    let mut sources: BTreeMap<StateId, Vec<StateId>> = BTreeMap::new();
    for (id, node) in (0..).map(StateId).zip(&role.nodes) {
        for next in node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join)) {
            sources.entry(next).or_default().push(id);
        }
    }
    let mut found = BTreeSet::from([target]);
    let mut open = vec![target];
    while let Some(id) = open.pop() {
        open.extend(sources.get(&id).into_iter().flatten().filter(|source| found.insert(**source)));
    }
    found
}

impl<'a> Search<'a> {
    /// For each difference from the target, a role that has to move to remove it, and its peer if a channel differs.
    fn behind(&self, position: &Position<'a>) -> Vec<(RoleId, Option<RoleId>)> {
        let target = self.target;
        let differs = |role: &RoleId| {
            if target.crashed.contains(role) {
                !position.crashed.contains(role)
            } else {
                position.cursors[role.index()] != target.cursors[role.index()]
            }
        };
        let mut roles: Vec<_> = self.network.role_ids().filter(differs).map(|role| (role, None)).collect();
        let idle = Channel::default();
        let missing = target.channels.keys().filter(|key| !position.channels.contains_key(key));
        for key in position.channels.keys().chain(missing) {
            let (own, wanted) =
                (position.channels.get(key).unwrap_or(&idle), target.channels.get(key).unwrap_or(&idle));
            if own != wanted {
                let is_prefix = own.queue.iter().eq(wanted.queue.iter().take(own.queue.len()));
                let must_send = is_prefix && own.discards >= wanted.discards;
                roles.push(if must_send { (key.0, Some(key.1)) } else { (key.1, Some(key.0)) });
            }
        }
        roles
    }

    /// Collects the moves of a role, and those of the roles for which it waits. `asker` waits for this one.
    fn demand(
        &self,
        position: &Position<'a>,
        (role, asker): (RoleId, Option<RoleId>),
        visited: &mut BTreeSet<RoleId>,
        moves: &mut Vec<Move<'a>>,
    ) {
        if position.crashed.contains(&role) || !visited.insert(role) {
            return;
        }
        if self.target.crashed.contains(&role) {
            moves.push((role, None));
        }
        let machine = &self.network.roles[role.index()];
        let (cursor, target) = (&position.cursors[role.index()], &self.target.cursors[role.index()]);
        let transitions: Vec<Transition<'a>> = cursor.transitions(machine).collect();
        let mut lanes: Vec<&[Transition<'a>]> = transitions.chunk_by(|one, next| one.lane() == next.lane()).collect();
        lanes.sort_by_key(|lane| {
            let peer = lane[0].edge.action.peer;
            (Some(peer) != asker, !cursor.is_mid_lane(machine, cursor.state(), peer))
        });
        // The order of lanes matters only if the role may stop among them.
        let may_stop = target.state() == cursor.state() && target.node().is_none();
        let mut advancing = BTreeSet::new();
        for lane in lanes {
            let fork = lane[0].lane().map(|(fork, _)| fork);
            if fork.is_some_and(|fork| advancing.contains(&fork)) {
                continue;
            }
            let known = moves.len();
            for transition in lane {
                let peer = transition.edge.action.peer;
                match self.is_enabled(position, role, transition) {
                    Some(true) => moves.push((role, Some(*transition))),
                    Some(false) => {}
                    None => self.demand(position, (peer, Some(role)), visited, moves),
                }
            }
            let is_ordered = |fork: &usize| !may_stop && machine.node(cursor.state()).forks[*fork].quorum.is_none();
            advancing.extend(fork.filter(is_ordered).filter(|_| moves.len() > known));
        }
    }

    /// `None` if that depends on the peer's next move.
    fn is_enabled(&self, position: &Position<'a>, role: RoleId, transition: &Transition<'a>) -> Option<bool> {
        let action = &transition.edge.action;
        if action.direction == Direction::Send {
            let channel = position.channels.get(&(role, action.peer));
            return channel.is_none_or(|channel| channel.queue.len() < self.capacity).then_some(true);
        }
        let first = position.channels.get(&(action.peer, role)).and_then(|channel| channel.queue.front().copied());
        first.or(position.crashed.contains(&action.peer).then_some(CRASH)).map(|label| label == action.label)
    }

    fn after(&self, position: &Position<'a>, role: RoleId, transition: Option<Transition<'a>>) -> Position<'a> {
        let mut next = position.clone();
        let machine = &self.network.roles[role.index()];
        let cursor = &mut next.cursors[role.index()];
        let Some(transition) = transition else {
            *cursor = Cursor::at(machine.initial);
            next.crashed.insert(role);
            next.channels.retain(|(_, to), _| *to != role);
            return next;
        };
        let discarded = cursor.take(machine, transition);
        *cursor = cursor.normalized(machine);
        let action = &transition.edge.action;
        if action.direction == Direction::Receive {
            next.channels.entry((action.peer, role)).or_default().queue.pop_front();
        } else if !next.crashed.contains(&action.peer) {
            let channel = next.channels.entry((role, action.peer)).or_default();
            match channel.discards.checked_sub(1) {
                Some(fewer) => channel.discards = fewer,
                None => channel.queue.push_back(&action.label),
            }
        }
        for peer in discarded {
            let channel = next.channels.entry((peer, role)).or_default();
            channel.discards += u64::from(channel.queue.pop_front().is_none());
        }
        next.channels.retain(|_, channel| channel.load() > 0);
        next
    }
}
