//! Computes one row of a recovery table: the worst rollback that a role's failure in a given state can cause. It searches backwards through
//! the histories that can lead there.
//!
//! A node consists of a configuration, the roles that have failed or rolled back so far, and *claims*: assumptions that
//! a role's last event was a certain send, whose message has been received. An obligation names the role that must roll
//! back next; each event that may have been its last gives one successor. Every path from a configuration with a failed
//! role to a node without obligations is the recovery of one real run, so together the paths give exactly the recovery
//! lines of all runs. Obligations are handled in a fixed order, because the line does not depend on it.
//!
//! If the line depends on stored checkpoints, the row must hold for every set of them: a role may then stop wherever no
//! obligation remains, or roll back further.

use std::collections::{BTreeSet, HashMap};

use crate::image::StateId;
use crate::recovery::table::space::Space;

/// How far a role rolls back when it must leave a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Granularity {
    /// Every position is a recovery point.
    Fine,
    /// Only checkpointed positions are recovery points.
    Saved,
    /// Only the start.
    Start,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Node {
    configuration: usize,
    /// The roles that have failed or rolled back, one bit for each role of the group.
    moved: u64,
    /// The claims as (role, step), sorted by role.
    claims: Vec<(usize, usize)>,
}

/// The next rollback step that a node requires.
enum Obligation {
    /// This role must undo its last event.
    Undo(usize),
    /// This role must undo this step, which it has claimed.
    Unsend(usize, usize),
    /// The claims contradict each other, so no run has this history.
    Impossible,
    /// Nothing: the node is a possible result.
    Done,
}

/// The backward exploration of one group, shared by its rows.
pub(super) struct Undo<'s> {
    space: &'s Space,
    granularities: Vec<Granularity>,
    /// Whether messages in the mailbox of a failed or moved role are lost.
    volatile: bool,
    numbers: HashMap<Node, usize>,
    nodes: Vec<Node>,
    /// By node, once it has been visited: whether it has no obligation left, and its successors.
    outcomes: Vec<Option<(bool, Vec<usize>)>>,
    /// By node, the number of the last row that visited it.
    visited: Vec<usize>,
    rows: usize,
}

/// For each role of the group, where it may have to resume.
pub(super) type ResumeStates = Vec<BTreeSet<StateId>>;

impl<'s> Undo<'s> {
    pub(super) fn new(space: &'s Space, granularities: Vec<Granularity>, volatile: bool) -> Self {
        Undo {
            space,
            granularities,
            volatile,
            numbers: HashMap::new(),
            nodes: Vec::new(),
            outcomes: Vec::new(),
            visited: Vec::new(),
            rows: 0,
        }
    }

    /// The row for a failure of `role` in `state`; `None` if the search exhausts `budget`.
    pub(super) fn row(&mut self, role: usize, state: StateId, budget: &mut usize) -> Option<ResumeStates> {
        self.rows += 1;
        let mut resumes = vec![BTreeSet::new(); self.granularities.len()];
        let mut open = Vec::new();
        for configuration in 0..self.space.len() {
            if self.space.state(configuration, role) == state {
                let node = Node { configuration, moved: 1 << role, claims: Vec::new() };
                self.reach(node, &mut open);
            }
        }
        while let Some(number) = open.pop() {
            *budget = budget.checked_sub(1)?;
            let (done, next) = match self.outcomes[number].take() {
                Some(outcome) => outcome,
                None => self.outcome(number),
            };
            for &node in &next {
                self.visit(node, &mut open);
            }
            if done {
                let node = &self.nodes[number];
                for role in (0..self.granularities.len()).filter(|&role| node.moved & (1 << role) != 0) {
                    resumes[role].insert(self.space.state(node.configuration, role));
                }
            }
            self.outcomes[number] = Some((done, next));
        }
        Some(resumes)
    }

    fn reach(&mut self, node: Node, open: &mut Vec<usize>) {
        let number = self.number(node);
        self.visit(number, open);
    }

    fn visit(&mut self, number: usize, open: &mut Vec<usize>) {
        if self.visited[number] != self.rows {
            self.visited[number] = self.rows;
            open.push(number);
        }
    }

    fn number(&mut self, node: Node) -> usize {
        if let Some(&known) = self.numbers.get(&node) {
            return known;
        }
        self.nodes.push(node.clone());
        self.outcomes.push(None);
        self.visited.push(0);
        self.numbers.insert(node, self.nodes.len() - 1);
        self.nodes.len() - 1
    }

    fn outcome(&mut self, number: usize) -> (bool, Vec<usize>) {
        let node = self.nodes[number].clone();
        let mut found = Vec::new();
        let obligation = self.obligation(&node);
        match obligation {
            Obligation::Undo(role) => self.undo_last(&node, role, &mut found),
            Obligation::Unsend(role, step) => self.undo_step(&node, role, step, &mut found),
            Obligation::Impossible => {}
            Obligation::Done => {
                for role in 0..self.granularities.len() {
                    if self.granularities[role] == Granularity::Saved && node.moved & (1 << role) != 0 {
                        self.undo_last(&node, role, &mut found);
                    }
                }
            }
        }
        let next = found.into_iter().map(|node| self.number(node)).collect();
        (matches!(obligation, Obligation::Done), next)
    }

    fn obligation(&self, node: &Node) -> Obligation {
        if let Some(&(role, _)) = node.claims.first() {
            return self.claim_obligation(node, role);
        }
        let is_moved = |role: usize| node.moved & (1 << role) != 0;
        for role in (0..self.granularities.len()).filter(|&role| is_moved(role)) {
            if self.granularities[role] == Granularity::Start && !self.space.at_start(node.configuration, role) {
                return Obligation::Undo(role);
            }
        }
        if self.volatile {
            for (channel, &(from, to)) in self.space.channels.iter().enumerate() {
                if is_moved(to) && self.space.is_filled(node.configuration, channel) {
                    return Obligation::Undo(from);
                }
            }
        }
        Obligation::Done
    }

    /// A claimed send can be undone once its receiver has undone the receive; until then the receiver goes first.
    fn claim_obligation(&self, node: &Node, first: usize) -> Obligation {
        let mut role = first;
        for _ in 0..=node.claims.len() {
            let Some(&(_, step)) = node.claims.iter().find(|(claimant, _)| *claimant == role) else {
                return Obligation::Undo(role);
            };
            let channel = self.space.steps[role][step].channel;
            if self.space.is_filled(node.configuration, channel) {
                return Obligation::Unsend(role, step);
            }
            role = self.space.channels[channel].1;
        }
        Obligation::Impossible
    }

    /// Adds a successor for each event that may have been the role's last. The event is undone or, if it is a send
    /// whose message has been received, claimed.
    fn undo_last(&self, node: &Node, role: usize, found: &mut Vec<Node>) {
        for arrival in &self.space.arrivals[node.configuration] {
            if arrival.role == role {
                found.push(node.back(role, arrival.before));
            }
        }
        if self.granularities[role] == Granularity::Start && self.space.at_start(node.configuration, role) {
            return;
        }
        for &step in self.space.sends_into(node.configuration, role) {
            if !self.space.is_filled(node.configuration, self.space.steps[role][step].channel) {
                let mut claiming = node.clone();
                claiming.moved |= 1 << role;
                claiming.claims.push((role, step));
                claiming.claims.sort_unstable();
                found.push(claiming);
            }
        }
    }

    fn undo_step(&self, node: &Node, role: usize, step: usize, found: &mut Vec<Node>) {
        for arrival in &self.space.arrivals[node.configuration] {
            if arrival.role == role && arrival.step == step {
                found.push(node.back(role, arrival.before));
            }
        }
    }
}

impl Node {
    /// The node after a role has undone an event.
    fn back(&self, role: usize, before: usize) -> Node {
        let claims = self.claims.iter().copied().filter(|(claimant, _)| *claimant != role).collect();
        Node { configuration: before, moved: self.moved | (1 << role), claims }
    }
}
