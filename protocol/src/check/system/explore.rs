//! Explores the states that the roles of a [`System`] can reach together, with partial-order reduction, to find faults such as deadlocks
//! and the endless loops in which a role may starve.
//!
//! * If the next events of one member commute with everything that the others can do, only those are taken.
//! * Configurations with a single successor are not stored, except at loop heads, so a long sequence costs no memory.
//! * No member is ignored: in a terminal component, every member that can act does (Valmari's condition for stubborn
//!   sets). Whatever can still happen in the full system can therefore still happen in the reduced one.
//!
//! The faults are stable (once present, they persist), so the reduced search reaches each one, and only stored
//! configurations need to be checked. A crash could remove a fault, so if roles may crash permanently, all orders are
//! explored and every configuration is stored.
//!
//! A configuration has one number per role and channel. The constants below bound the search.

use std::collections::HashMap;

use super::faults::{Fault, Faults};
use super::store::Store;
use super::{Actor, Config, System};
use crate::components::{components, numbers};

/// Maximum number of stored configurations.
pub(in crate::check) const MAX_CONFIGURATIONS: usize = 500_000;

/// Maximum total length of all stored configurations: 128 MiB.
const MAX_NUMBERS: usize = 32 << 20;

/// The first fault decides the verdict. This many further configurations are searched for other faults.
const MAX_CONFIGURATIONS_AFTER_FAULT: usize = 20_000;

/// The result of an exploration.
pub(in crate::check) struct Exploration {
    /// Faults of single configurations.
    pub(in crate::check) faults: Vec<Fault>,
    /// Terminal configurations, in which no event is enabled.
    pub(in crate::check) ends: Vec<Config>,
    /// Terminal cycles: sets of configurations that are never left.
    pub(in crate::check) traps: Vec<Trap>,
    /// Why the search stopped early, if it did. There may then be more faults.
    pub(in crate::check) stopped: Option<Stop>,
}

/// A set of configurations that is never left, and in which events continue forever.
pub(in crate::check) struct Trap {
    /// One of the configurations.
    pub(in crate::check) sample: Config,
    /// Members that act in it.
    pub(in crate::check) acts: Vec<bool>,
    /// Channels that are empty at some point of it.
    pub(in crate::check) emptied: Vec<bool>,
}

/// Explores a system, storing at most `bound` configurations, and fewer once it has found faults.
pub(in crate::check) fn explore(system: &System<'_>, bound: usize) -> Exploration {
    let initial = system.initial();
    let bound = bound.min(MAX_NUMBERS / initial.len().max(1));
    let mut explorer = Explorer {
        system,
        store: Store::new(initial.len()),
        nodes: Vec::new(),
        edges: Vec::new(),
        later_expansions: HashMap::new(),
        todo: Vec::new(),
        faults: Faults::default(),
        first_fault_at: None,
        ends: Vec::new(),
        bound,
    };
    explorer.remember(&initial, None);
    let stopped = explorer.run();
    let traps = if stopped.is_some() { Vec::new() } else { explorer.traps() };
    Exploration { faults: explorer.faults.into_found(), ends: explorer.ends, traps, stopped }
}

/// The members whose next events are explored in a configuration.
#[derive(Clone, Copy, Debug)]
enum Expansion {
    /// Not chosen yet: a single member if that suffices.
    Fewest,
    One(u16),
    All,
}

/// Why exploration stops early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::check) enum Stop {
    /// The bound was reached.
    Bound,
    /// The search has reached its limit of configurations after the first fault.
    EnoughFaults,
}

struct Explorer<'a> {
    system: &'a System<'a>,
    store: Store,
    /// Parallel to the rows of the store.
    nodes: Vec<Node>,
    /// The edges as linked lists: a target, and the next edge of the same configuration.
    edges: Vec<(u32, u32)>,
    /// Expansions of a configuration in addition to [`Node::expansion`].
    later_expansions: HashMap<u32, Vec<Expansion>>,
    todo: Vec<(u32, Expansion)>,
    faults: Faults,
    /// The number of stored configurations when the first fault was found.
    first_fault_at: Option<usize>,
    ends: Vec<Config>,
    bound: usize,
}

/// A stored configuration. There may be very many, so it allocates nothing.
struct Node {
    /// The first of its edges; [`NONE`] for none.
    first: u32,
    /// The members whose events produced the edges; [`Expansion::Fewest`] before there are any.
    expansion: Expansion,
    /// The member that acted last on the path here, and its peer.
    last_interaction: Option<(u16, u16)>,
}

const NONE: u32 = u32::MAX;

impl Explorer<'_> {
    /// Explores until the worklist is empty and no member is ignored. Returns the reason if it stops early.
    fn run(&mut self) -> Option<Stop> {
        loop {
            while let Some((number, members)) = self.todo.pop() {
                if self.store.len() > self.bound {
                    return Some(Stop::Bound);
                }
                if self.first_fault_at.is_some_and(|since| self.store.len() - since > MAX_CONFIGURATIONS_AFTER_FAULT) {
                    return Some(Stop::EnoughFaults);
                }
                self.expand(number, members);
            }
            for component in self.bottom_components() {
                self.include_ignored(&component);
            }
            if self.todo.is_empty() {
                return None;
            }
        }
    }

    fn remember(&mut self, config: &[u32], by: Option<Actor>) -> u32 {
        let (number, new) = self.store.insert(config);
        if new {
            let last_interaction = by.map(|actor| (narrow(actor.member), narrow(actor.peer)));
            self.nodes.push(Node { first: NONE, expansion: Expansion::Fewest, last_interaction });
            self.todo.push((number, Expansion::Fewest));
            self.faults.inspect(self.system, config);
            if self.first_fault_at.is_none() && self.faults.any() {
                self.first_fault_at = Some(self.store.len());
            }
        }
        number
    }

    fn expand(&mut self, number: u32, members: Expansion) {
        let config = self.store.row(number).to_vec();
        let members = match members {
            Expansion::Fewest => {
                let by = self.nodes[number as usize].last_interaction.map(|(one, other)| [one.into(), other.into()]);
                order(self.system, by)
                    .find(|member| self.system.is_persistent_set(&config, *member))
                    .map_or(Expansion::All, |member| Expansion::One(narrow(member)))
            }
            other => other,
        };
        let ends = follow_all(self.system, &config, members, &mut |_, _| {});
        if ends.iter().all(|(_, by)| by.crash) {
            self.ends.push(config);
        }
        for (end, by) in ends {
            let target = self.remember(&end, Some(by));
            // A possible crash does not count as an outgoing edge.
            if by.crash {
                continue;
            }
            let edge = u32::try_from(self.edges.len()).unwrap_or(NONE);
            let first = std::mem::replace(&mut self.nodes[number as usize].first, edge);
            self.edges.push((target, first));
        }
        let expansion = &mut self.nodes[number as usize].expansion;
        match expansion {
            Expansion::Fewest => *expansion = members,
            _ => self.later_expansions.entry(number).or_default().push(members),
        }
    }

    fn successors(&self, node: usize) -> impl Iterator<Item = u32> + '_ {
        let mut edge = self.nodes[node].first;
        std::iter::from_fn(move || {
            let &(target, next) = self.edges.get(edge as usize)?;
            edge = next;
            Some(target)
        })
    }

    fn expansion(&self, node: u32) -> impl Iterator<Item = Expansion> + '_ {
        let later = self.later_expansions.get(&node).into_iter().flatten();
        std::iter::once(self.nodes[node as usize].expansion).chain(later.copied())
    }

    /// The strongly connected components that have an internal edge and no outgoing one.
    fn bottom_components(&self) -> Vec<Vec<u32>> {
        let components = components(self.store.len(), |node| self.successors(node));
        let of = numbers(self.store.len(), &components);
        let stays = |component: &Vec<u32>| {
            let mut edges = component.iter().flat_map(|node| self.successors(*node as usize).map(|to| (*node, to)));
            let mut any = false;
            edges.all(|(from, to)| {
                any = true;
                of[from as usize] == of[to as usize]
            }) && any
        };
        components.into_iter().filter(stays).collect()
    }

    /// Expands a member that could act in a component but was ignored.
    ///
    /// It can act either everywhere in the component or nowhere, so checking one configuration is enough.
    fn include_ignored(&mut self, component: &[u32]) {
        let (acts, _) = self.activity(component);
        let config = self.store.row(component[0]).to_vec();
        let mut steps = Vec::new();
        for member in (0..acts.len()).filter(|member| !acts[*member]) {
            self.system.steps_of(&config, member, &mut steps);
            if steps.iter().any(|(_, actor)| !actor.crash) {
                let enough = self.system.is_persistent_set(&config, member);
                self.todo.push((component[0], if enough { Expansion::One(narrow(member)) } else { Expansion::All }));
                return;
            }
        }
    }

    /// Which members act in a component, and which channels are empty at some point of it.
    fn activity(&self, component: &[u32]) -> (Vec<bool>, Vec<bool>) {
        let channels = self.system.channels().len();
        let mut acts = vec![false; self.system.members().len()];
        let mut emptied = vec![false; channels];
        for &number in component {
            let config = self.store.row(number).to_vec();
            for (channel, emptied) in emptied.iter_mut().enumerate() {
                *emptied |= self.system.slot(&config, channel).is_none();
            }
            for members in self.expansion(number) {
                follow_all(self.system, &config, members, &mut |_, actor| {
                    if actor.crash {
                        return;
                    }
                    acts[actor.member] = true;
                    actor.partner.into_iter().for_each(|partner| acts[partner] = true);
                    actor.freed.into_iter().for_each(|channel| emptied[channel] = true);
                });
            }
        }
        (acts, emptied)
    }

    fn traps(&self) -> Vec<Trap> {
        let components = self.bottom_components();
        let mut traps = Vec::new();
        for component in components {
            let (acts, emptied) = self.activity(&component);
            traps.push(Trap { sample: self.store.row(component[0]).to_vec(), acts, emptied });
        }
        traps
    }
}

/// The successors of a configuration, with single-successor chains followed to their end, each with its last actor.
///
/// `log` is called for each configuration on the way.
fn follow_all(
    system: &System<'_>,
    config: &[u32],
    members: Expansion,
    log: &mut dyn FnMut(&[u32], Actor),
) -> Vec<(Config, Actor)> {
    let mut steps = Vec::new();
    match members {
        Expansion::One(member) => system.steps_of(config, usize::from(member), &mut steps),
        Expansion::Fewest | Expansion::All => {
            (0..system.members().len()).for_each(|member| system.steps_of(config, member, &mut steps));
        }
    }
    let mut ends: Vec<(Config, Actor)> = Vec::with_capacity(steps.len());
    for (config, actor) in steps {
        ends.push(follow(system, config, actor, log));
    }
    ends
}

/// Advances while there is a single successor and no loop head.
fn follow(
    system: &System<'_>,
    mut config: Config,
    mut actor: Actor,
    log: &mut dyn FnMut(&[u32], Actor),
) -> (Config, Actor) {
    loop {
        log(&config, actor);
        if system.at_loop_head(&config, actor) {
            return (config, actor);
        }
        // Skip unrelated members that are in a loop: they could be followed forever.
        let single = |member: &usize| {
            let nearby = *member == actor.member || *member == actor.peer;
            system.state(&config, *member).moves.len() == 1
                && (nearby || !system.in_loop(&config, *member))
                && system.is_persistent_set(&config, *member)
        };
        let Some(member) = order(system, Some([actor.member, actor.peer])).find(single) else { return (config, actor) };
        actor = system.advance(&mut config, member);
    }
}

/// The members, starting with those of the last interaction, so that conversations are explored one after another
/// instead of in all interleavings.
fn order(system: &System<'_>, last: Option<[usize; 2]>) -> impl Iterator<Item = usize> + use<> {
    last.into_iter().flatten().chain(0..system.members().len())
}

/// Member indexes fit `u16`, as role ids do.
fn narrow(member: usize) -> u16 {
    u16::try_from(member).unwrap_or(u16::MAX)
}
