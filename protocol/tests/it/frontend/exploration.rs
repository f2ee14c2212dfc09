//! Exhaustive exploration of a network with its own cursors, independent of the checker.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{CRASH, Cursor, Network, Node, Participant, Transition};

/// How many messages a channel holds, and how many a quorum may leave outstanding in it: one more than the checker's capacity.
const CAPACITY: usize = 2;

/// The search is breadth first and stops here.
pub(super) const MAX_CONFIGURATIONS: usize = 50_000;

/// The orders in which independent events are explored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Orders {
    All,
    /// A role or lane is explored alone if nothing else can change its options. Moves of other roles never remove a
    /// fault, so this finds the same faults.
    Representative,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Channel<'a> {
    labels: Vec<&'a str>,
    /// The number of upcoming messages to discard, because their quorum has already completed.
    discards: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Configuration<'a> {
    /// `None` after a crash.
    cursors: Vec<Option<Cursor>>,
    /// By sender and receiver. Channels in the default state are omitted.
    channels: BTreeMap<(RoleId, RoleId), Channel<'a>>,
}

/// Finds a deadlock, an unexpected message or an orphan message.
pub(super) fn explore(network: &Network) -> Result<(), String> {
    search(network, Orders::Representative).map(drop)
}

/// Like [`explore`]. Returns the number of configurations.
pub(super) fn search(network: &Network, orders: Orders) -> Result<usize, String> {
    let cursors = network.roles.iter().map(|role| Some(Cursor::at(role.initial))).collect();
    let mut queue = vec![Rc::new(Configuration { cursors, channels: BTreeMap::new() })];
    let mut places = HashMap::from([(Rc::clone(&queue[0]), 0)]);
    let mut next = 0;
    while let Some(configuration) = queue.get(next).filter(|_| next < MAX_CONFIGURATIONS).cloned() {
        let roles = configuration.options(network).map_err(|fault| format!("{fault} in {configuration:?}"))?;
        // Returns whether a successor is still to be expanded: otherwise a role could loop while the others are ignored.
        let mut expand = |options| {
            configuration.successors(network, options).into_iter().fold(false, |is_open, successor| {
                let place = places.entry(Rc::new(successor)).or_insert_with_key(|successor| {
                    queue.push(Rc::clone(successor));
                    queue.len() - 1
                });
                is_open || *place > next
            })
        };
        let mut alone = roles.iter().filter(|role| role.is_settled && orders == Orders::Representative);
        if !alone.any(&mut expand) {
            for role in &roles {
                expand(role);
            }
        }
        next += 1;
    }
    Ok(next)
}

/// The transitions of a role, or of one of its lanes, in a configuration.
struct Options<'a> {
    id: RoleId,
    enabled: Vec<Transition<'a>>,
    may_crash: bool,
    /// No event of another role can enable a further transition.
    is_settled: bool,
}

/// Whether the role is in a fork whose lanes cannot affect each other, or has no alternative to entering one.
fn has_independent_lanes(role: &Participant, cursor: &Cursor, transitions: &[Transition<'_>]) -> bool {
    let is_only_way = |node: &Node| node.edges.is_empty() && node.forks.len() == 1;
    let quorums = role.nodes.iter().flat_map(|node| &node.forks).filter(|fork| fork.quorum.is_some());
    let mut in_quorums = quorums.flat_map(|fork| &fork.lanes).flat_map(|lane| &role.node(*lane).edges);
    !role.may_crash
        && cursor.node().is_none_or(|node| is_only_way(role.node(node)))
        && !in_quorums.any(|edge| transitions.iter().any(|it| std::ptr::eq(it.edge, edge)))
}

/// Whether two transitions leave the same node, and so are in the same lane.
fn share_a_node(role: &Participant, one: &Transition<'_>, other: &Transition<'_>) -> bool {
    let has = |node: &Node, it: &Transition<'_>| node.edges.as_ptr_range().contains(&std::ptr::from_ref(it.edge));
    role.nodes.iter().any(|node| has(node, one) && has(node, other))
}

impl<'a> Configuration<'a> {
    fn options(&self, network: &'a Network) -> Result<Vec<Options<'a>>, String> {
        let (mut roles, mut is_over, mut unfinished) = (Vec::new(), true, None);
        for (id, role) in network.role_ids().zip(&network.roles) {
            let Some(cursor) = &self.cursors[id.index()] else { continue };
            let transitions: Vec<_> = cursor.transitions(role).collect();
            self.expects(id, role, &transitions)?;
            is_over &= !transitions.iter().any(|transition| self.is_possible(id, transition));
            if !cursor.may_end(role) {
                unfinished = Some(&role.name);
            }
            let has_lanes = has_independent_lanes(role, cursor, &transitions);
            for lane in transitions.chunk_by(|one, other| !has_lanes || share_a_node(role, one, other)) {
                let is_enabled = |it: &Transition<'_>| self.is_possible(id, it) && self.has_capacity(id, role, *it);
                let is_excluded =
                    |it: &Transition<'_>| !self.is_possible(id, it) && self.next(it.edge.action.peer, id).is_some();
                let enabled: Vec<_> = lane.iter().copied().filter(is_enabled).collect();
                let is_settled = !enabled.is_empty() && lane.iter().all(|it| is_enabled(it) || is_excluded(it));
                roles.push(Options { id, enabled, may_crash: role.may_crash, is_settled });
            }
        }
        match unfinished {
            Some(name) if is_over => Err(format!("{name} waits for ever")),
            None if is_over && !self.channels.is_empty() => Err("a message is left over, or never comes".to_owned()),
            _ => Ok(roles),
        }
    }

    /// Whether the transition could be taken if channels were unbounded.
    fn is_possible(&self, id: RoleId, transition: &Transition<'_>) -> bool {
        let action = &transition.edge.action;
        action.direction == Direction::Send || self.next(action.peer, id) == Some(action.label.as_str())
    }

    fn has_capacity(&self, id: RoleId, role: &Participant, transition: Transition<'_>) -> bool {
        let action = &transition.edge.action;
        if action.direction == Direction::Send {
            return self.labels(id, action.peer).len() < CAPACITY;
        }
        let is_full = |peer| self.channels.get(&(peer, id)).is_some_and(|channel| channel.discards >= CAPACITY);
        let late = || self.cursors[id.index()].clone().unwrap().take(role, transition);
        !self.channels.values().any(|channel| channel.discards >= CAPACITY) || !late().into_iter().any(is_full)
    }

    fn successors(&self, network: &'a Network, options: &Options<'a>) -> Vec<Self> {
        let (id, role) = (options.id, &network.roles[options.id.index()]);
        let crashed = options.may_crash.then(|| {
            let mut after = self.clone();
            after.cursors[id.index()] = None;
            after.channels.retain(|(_, to), _| *to != id);
            after
        });
        options.enabled.iter().map(|transition| self.after(id, role, *transition)).chain(crashed).collect()
    }

    /// Fails if the role has finished with unread messages, or waits for a single peer whose next message it cannot
    /// take.
    fn expects(&self, id: RoleId, role: &Participant, transitions: &[Transition<'_>]) -> Result<(), String> {
        let actions = || transitions.iter().map(|transition| &transition.edge.action);
        for (&(from, _), channel) in self.channels.iter().filter(|((_, to), _)| *to == id) {
            let Some(label) = channel.labels.first() else { continue };
            if actions().all(|it| it.direction == Direction::Receive && it.peer == from && it.label != *label) {
                return Err(format!("{} does not expect `{label}`", role.name));
            }
        }
        Ok(())
    }

    fn labels(&self, from: RoleId, to: RoleId) -> &[&'a str] {
        self.channels.get(&(from, to)).map_or(&[], |channel| &channel.labels)
    }

    fn next(&self, from: RoleId, to: RoleId) -> Option<&'a str> {
        self.labels(from, to).first().copied().or(self.cursors[from.index()].is_none().then_some(CRASH))
    }

    fn after(&self, id: RoleId, role: &Participant, transition: Transition<'a>) -> Self {
        let (mut next, action) = (self.clone(), &transition.edge.action);
        let late = next.cursors[id.index()].as_mut().unwrap().take(role, transition);
        match action.direction {
            Direction::Send if next.cursors[action.peer.index()].is_none() => {}
            Direction::Send => next.channels.entry((id, action.peer)).or_default().labels.push(&action.label),
            Direction::Receive if action.label == CRASH => {}
            Direction::Receive => next.channels.entry((action.peer, id)).or_default().discards += 1,
        }
        for peer in late {
            next.channels.entry((peer, id)).or_default().discards += 1;
        }
        next.channels.retain(|_, channel| {
            let gone = channel.discards.min(channel.labels.len());
            channel.labels.drain(..gone);
            channel.discards -= gone;
            *channel != Channel::default()
        });
        next
    }
}
