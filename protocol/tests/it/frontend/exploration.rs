//! Exhaustive exploration of a network with its own cursors, independent of the checker.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{CRASH, Cursor, Network, Participant, Transition};

/// How many messages a channel holds, and how many a quorum may leave outstanding in it: one more than the checker's capacity.
const CAPACITY: usize = 2;

/// The orders in which independent events are explored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Orders {
    All,
    /// A role moves alone if no other role can change what it may do. No fault goes away when others move, so this finds the same.
    Representative,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Channel<'a> {
    labels: Vec<&'a str>,
    /// How many of the next messages came too late for a quorum.
    discards: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Configuration<'a> {
    /// `None` after a crash.
    cursors: Vec<Option<Cursor>>,
    /// By sender and receiver; none is in its default state.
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
    while let Some(configuration) = queue.get(next).cloned() {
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
            roles.iter().for_each(|role| _ = expand(role));
        }
        next += 1;
    }
    Ok(queue.len())
}

/// What a role can do in a configuration.
struct Options<'a> {
    id: RoleId,
    enabled: Vec<Transition<'a>>,
    may_crash: bool,
    /// No event of another role can enable a further transition.
    is_settled: bool,
}

impl<'a> Configuration<'a> {
    fn options(&self, network: &'a Network) -> Result<Vec<Options<'a>>, String> {
        let (mut roles, mut is_over, mut unfinished) = (Vec::new(), true, None);
        for (id, role) in network.role_ids().zip(&network.roles) {
            let Some(cursor) = &self.cursors[id.index()] else { continue };
            let mut enabled: Vec<_> = cursor.transitions(role).collect();
            self.expects(id, role, &enabled)?;
            let (may_crash, mut is_settled) = (role.may_crash && !enabled.is_empty(), true);
            enabled.retain(|transition| {
                let action = &transition.edge.action;
                let (is_decided, is_possible) = match action.direction {
                    Direction::Send => (true, true),
                    Direction::Receive => {
                        let next = self.next(action.peer, id);
                        (next.is_some(), next == Some(action.label.as_str()))
                    }
                };
                let is_held = is_possible && !self.has_capacity(id, role, *transition);
                is_settled &= is_decided && !is_held;
                is_over &= !is_possible;
                is_possible && !is_held
            });
            if !cursor.may_end(role) {
                unfinished = Some(&role.name);
            }
            roles.push(Options { id, is_settled: is_settled && !enabled.is_empty(), enabled, may_crash });
        }
        match unfinished {
            Some(name) if is_over => Err(format!("{name} waits for ever")),
            None if is_over && !self.channels.is_empty() => Err("a message is left over, or never comes".to_owned()),
            _ => Ok(roles),
        }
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

    /// Fails if the role is done and has mail, or waits for a single peer whose next message it cannot take.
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
