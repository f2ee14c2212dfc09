//! Exhaustive exploration of a network with its own cursors, independent of the checker.

use std::collections::{BTreeMap, HashSet};

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{CRASH, Cursor, Network, Participant, Transition};

/// How many messages a channel holds: one more than the checker's.
const CAPACITY: usize = 2;

/// The search is breadth first and stops here.
const MAX_CONFIGURATIONS: usize = 4_000;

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
    search(network).map(drop)
}

/// Like [`explore`]; `true` if every configuration was seen.
pub(super) fn search(network: &Network) -> Result<bool, String> {
    let cursors = network.roles.iter().map(|role| Some(Cursor::at(role.initial))).collect();
    let mut order = vec![Configuration { cursors, channels: BTreeMap::new() }];
    let mut seen: HashSet<_> = order.iter().cloned().collect();
    for next in 0..MAX_CONFIGURATIONS {
        let Some(configuration) = order.get(next) else { return Ok(true) };
        let successors = configuration.successors(network).map_err(|fault| format!("{fault} in {configuration:?}"))?;
        order.extend(successors.into_iter().filter(|successor| seen.insert(successor.clone())));
    }
    Ok(false)
}

impl<'a> Configuration<'a> {
    fn successors(&self, network: &'a Network) -> Result<Vec<Self>, String> {
        let (mut successors, mut crashes, mut blocked) = (Vec::new(), Vec::new(), false);
        let mut unfinished = None;
        for (id, role) in network.role_ids().zip(&network.roles) {
            let Some(cursor) = &self.cursors[id.index()] else { continue };
            let transitions: Vec<_> = cursor.transitions(role).collect();
            self.expects(id, role, &transitions)?;
            let before = successors.len();
            for transition in &transitions {
                let action = &transition.edge.action;
                let enabled = match action.direction {
                    Direction::Send => self.labels(id, action.peer).len() < CAPACITY,
                    Direction::Receive => self.next(action.peer, id) == Some(action.label.as_str()),
                };
                blocked |= !enabled && action.direction == Direction::Send;
                successors.extend(enabled.then(|| self.after(id, role, *transition)));
            }
            if successors.len() == before && !cursor.may_end(role) {
                unfinished = Some(&role.name);
            }
            if role.may_crash && !transitions.is_empty() {
                let mut after = self.clone();
                after.cursors[id.index()] = None;
                after.channels.retain(|(_, to), _| *to != id);
                crashes.push(after);
            }
        }
        if successors.is_empty() && !blocked {
            if let Some(name) = unfinished {
                return Err(format!("{name} waits for ever"));
            }
            if !self.channels.is_empty() {
                return Err("a message is left over, or never comes".to_owned());
            }
        }
        Ok([successors, crashes].concat())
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
