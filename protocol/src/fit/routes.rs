//! Counts how often a message can occur on the paths of a role's state machine before and after one checkpoint. This shows whether a
//! changed protocol has moved the message across that checkpoint.

use std::collections::{HashMap, VecDeque};

use super::places::in_one_order;
use crate::image::Action;
use crate::network::{Cursor, Participant};

/// Bounds the cursors that are kept, each weighted by its lanes.
const MAX_WORK: usize = 8_000_000;

/// The checkpoint's vertex.
pub(super) const CHECKPOINT: usize = 0;

/// Each vertex is a cursor. The lanes of a fork advance in one order.
pub(super) struct Routes<'a> {
    pub(super) edges: Vec<Vec<(&'a Action, usize)>>,
    /// The vertices at which the role starts, and at which it is now.
    pub(super) start: usize,
    pub(super) end: usize,
    may_end: Vec<bool>,
}

/// The least and the greatest number of times. `max` is `u32::MAX` if a loop repeats the message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) min: u32,
    pub(super) max: u32,
}

/// The ranges of the paths from one vertex that do not pass the checkpoint. `None` if there is no such path.
#[derive(Default)]
pub(super) struct Ranges {
    pub(super) to_checkpoint: Option<Range>,
    pub(super) to_end: Option<Range>,
}

impl Range {
    pub(super) const ZERO: Range = Range { min: 0, max: 0 };

    pub(super) fn plus(self, other: Range) -> Range {
        Range { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    /// Makes `known` include this range. Returns whether it has changed.
    fn widen(self, known: &mut Option<Range>) -> bool {
        let wider = known.map_or(self, |it| Range { min: it.min.min(self.min), max: it.max.max(self.max) });
        known.replace(wider) != Some(wider)
    }
}

#[derive(Default)]
struct Vertices {
    numbers: HashMap<Cursor, usize>,
    /// Those without edges so far, in the order of their numbers.
    open: VecDeque<Cursor>,
}

impl Vertices {
    fn number(&mut self, cursor: Cursor) -> usize {
        let next = self.numbers.len();
        *self.numbers.entry(cursor).or_insert_with_key(|cursor| {
            self.open.push_back(cursor.clone());
            next
        })
    }
}

impl<'a> Routes<'a> {
    /// `None` if the graph is too large.
    pub(super) fn new(machine: &'a Participant, checkpoint: &Cursor, end: &Cursor) -> Option<Self> {
        let checkpoint = checkpoint.normalized(machine);
        let mut vertices = Vertices::default();
        vertices.number(checkpoint.clone());
        let start = vertices.number(Cursor::at(machine.initial));
        let end = vertices.number(end.normalized(machine));
        let mut routes = Routes { edges: Vec::new(), start, end, may_end: Vec::new() };
        let mut work = MAX_WORK;
        while let Some(cursor) = vertices.open.pop_front() {
            let mut edges = Vec::new();
            for transition in in_one_order(machine, &cursor, &checkpoint) {
                let mut next = cursor.clone();
                next.take(machine, transition);
                work = work.checked_sub(1 + next.lanes().len())?;
                edges.push((&transition.edge.action, vertices.number(next.normalized(machine))));
            }
            routes.edges.push(edges);
            routes.may_end.push(cursor.may_end(machine));
        }
        Some(routes)
    }

    /// By vertex: whether a path leads from it to the checkpoint.
    pub(super) fn ancestors(&self) -> Vec<bool> {
        let mut sources = vec![Vec::new(); self.edges.len()];
        for (source, edges) in self.edges.iter().enumerate() {
            for (_, next) in edges {
                sources[*next].push(source);
            }
        }
        let mut found = vec![false; self.edges.len()];
        let mut open = vec![CHECKPOINT];
        while let Some(vertex) = open.pop() {
            if !std::mem::replace(&mut found[vertex], true) {
                open.extend(&sources[vertex]);
            }
        }
        found
    }

    /// How many actions on the paths from a vertex `counts` accepts.
    pub(super) fn ranges(&self, from: usize, counts: impl Fn(&Action) -> bool) -> Ranges {
        // A path with more has taken one of them twice.
        let counted = self.edges.iter().flatten().filter(|(action, _)| counts(action)).count();
        let limit = u32::try_from(counted).unwrap_or(u32::MAX);
        let mut ranges = Ranges::default();
        let mut known = vec![None; self.edges.len()];
        known[from] = Some(Range::ZERO);
        let mut open = VecDeque::from([from]);
        while let Some(vertex) = open.pop_front() {
            let own = known[vertex].unwrap_or(Range::ZERO);
            if self.may_end[vertex] {
                own.widen(&mut ranges.to_end);
            }
            for &(action, next) in &self.edges[vertex] {
                let added = u32::from(counts(action));
                let mut range = own.plus(Range { min: added, max: added });
                if range.max > limit {
                    range.max = u32::MAX;
                }
                if next == CHECKPOINT {
                    range.widen(&mut ranges.to_checkpoint);
                } else if range.widen(&mut known[next]) {
                    open.push_back(next);
                }
            }
        }
        ranges
    }
}
