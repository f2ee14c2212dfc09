//! Compares the statements of a protocol with the network of an earlier one, whose source is not kept.
//!
//! Each statement is either played in the old network or counted as added, and a message of the old network may be counted as removed.
//! The result has the fewest such differences that the search finds.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use super::conversation::{Conversation, Cursors, Message};
use crate::diagnostics::Span;
use crate::global::{Global, NodeId, NodeKind, Role};
use crate::image::RoleId;
use crate::program::Program;

/// Bounds the positions that are compared, each weighted by its roles.
const MAX_WORK: usize = 400_000;

/// Bounds the recursion, which takes a level for each statement on a path.
const MAX_DEPTH: usize = 250;

/// A difference at the statement with this span.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// The old protocol has this statement there. The number is that of the removed statements which follow it in the same place.
    Removed(Span, Side, usize, String),
    Added(Span),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Before,
    After,
}

/// Differences, each with the number of messages that it covers.
type Differences = Rc<BTreeSet<(Difference, usize)>>;

/// A point in the new protocol.
enum Point<'a> {
    Statement {
        span: Span,
        kind: Kind<'a>,
        size: usize,
        next: usize,
    },
    /// The end of a block, after the statement with this span. `None` at the end of the protocol.
    End {
        last: Span,
        next: Option<usize>,
    },
}

enum Kind<'a> {
    Messages(Vec<Message<'a>>),
    /// The first point of each branch, and the differences if the whole branch is new.
    Choice(Vec<(usize, Differences)>),
    /// A loop or a `par`, with its label and its first point.
    Block(&'a str, usize),
    Continue(&'a str),
}

struct Aligner<'a> {
    program: &'a Program,
    global: &'a Global,
    old: Conversation<'a>,
    points: Vec<Point<'a>>,
    known: HashMap<(usize, Cursors), Option<Differences>>,
    work: usize,
}

pub(super) fn differences(program: &Program, global: &Global, old: Conversation<'_>) -> Option<Vec<Difference>> {
    let mut aligner = Aligner { program, global, old, points: Vec::new(), known: HashMap::new(), work: MAX_WORK };
    let first = aligner.block(&global.root, None)?;
    let found = aligner.align(first, old.start(), 0)?;
    Some(found.iter().map(|(difference, _)| difference.clone()).collect())
}

fn cost(differences: &Differences) -> usize {
    differences.iter().map(|(_, size)| size).sum()
}

fn with(rest: &Differences, difference: Difference, size: usize) -> Differences {
    Rc::new(rest.iter().cloned().chain([(difference, size)]).collect())
}

impl<'a> Aligner<'a> {
    /// Adds the points of a block that `next` follows, and returns the first.
    fn block(&mut self, nodes: &[NodeId], next: Option<usize>) -> Option<usize> {
        let (global, program) = (self.global, self.program);
        let label = |id: &NodeId| global.loops.get(id).map_or("", |name| program.names.text(*name));
        self.points.push(Point::End { last: global.node(*nodes.last()?).span, next });
        let mut next = self.points.len() - 1;
        for statement in self.statements(nodes).into_iter().rev() {
            let node = global.node(statement[0]);
            let kind = match &node.kind {
                NodeKind::Choice { blocks, .. } => {
                    let mut branches = Vec::new();
                    for block in blocks {
                        let added = |it: &[NodeId]| (Difference::Added(global.node(it[0]).span), self.size(it));
                        let all = Rc::new(self.statements(block).into_iter().map(added).collect());
                        branches.push((self.block(block, Some(next))?, all));
                    }
                    Kind::Choice(branches)
                }
                NodeKind::Rec { .. } | NodeKind::Par { .. } => {
                    let mut blocks = node.kind.blocks().iter().rev();
                    Kind::Block(
                        label(&statement[0]),
                        blocks.try_fold(next, |next, block| self.block(block, Some(next)))?,
                    )
                }
                NodeKind::Continue { target } => Kind::Continue(label(target)),
                _ => Kind::Messages(statement.iter().map(|id| self.message(*id)).collect::<Option<_>>()?),
            };
            self.points.push(Point::Statement { span: node.span, kind, size: self.size(statement), next });
            next = self.points.len() - 1;
        }
        Some(next)
    }

    /// Groups the messages that come from one statement.
    fn statements<'n>(&self, nodes: &'n [NodeId]) -> Vec<&'n [NodeId]> {
        let span = |id: &NodeId| Some(self.global.node(*id)).filter(|it| it.kind.blocks().is_empty()).map(|it| it.span);
        nodes.chunk_by(|one, next| span(one).is_some() && span(one) == span(next)).collect()
    }

    fn size(&self, statement: &[NodeId]) -> usize {
        let mut size = 0;
        self.global.walk(&statement[..1], &mut |_| size += 1);
        size
    }

    fn message(&self, id: NodeId) -> Option<Message<'a>> {
        let global = self.global;
        let NodeKind::Message { from, to, message, crash, .. } = global.node(id).kind else { return None };
        let role = |role: Role| self.old.network.role(global.public_name(role)).unwrap_or(RoleId(u16::MAX));
        let label = global.messages.label(message).map_or("", |label| self.program.names.text(label));
        Some(Message {
            from: role(from),
            to: role(to),
            label,
            payload: global.messages.payload(message),
            is_crash: crash,
        })
    }

    /// The differences from a point on.
    fn align(&mut self, point: usize, cursors: Cursors, depth: usize) -> Option<Differences> {
        let key = (point, cursors);
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        self.work = self.work.checked_sub(key.1.len()).filter(|_| depth < MAX_DEPTH)?;
        // A loop of the old protocol leads back here.
        self.known.insert(key.clone(), None);
        let mut best = self.kept(point, &key.1, depth + 1);
        if best.as_ref().is_none_or(|best| !best.is_empty()) {
            let others = [self.added(point, &key.1, depth + 1), self.removed(point, &key.1, depth + 1)];
            best = best.into_iter().chain(others.into_iter().flatten()).min_by_key(cost);
        }
        self.known.insert(key, best.clone());
        best
    }

    fn kept(&mut self, point: usize, cursors: &Cursors, depth: usize) -> Option<Differences> {
        match &self.points[point] {
            Point::End { next: None, .. } => self.old.has_ended(cursors).then(Differences::default),
            // A message that was before the loop must not be counted as removed inside it.
            Point::Statement { kind: Kind::Block(label, _), .. } if !self.old.is_at_head(cursors, label) => None,
            Point::End { next: Some(next), .. } | Point::Statement { kind: Kind::Block(_, next), .. } => {
                self.align(*next, cursors.clone(), depth)
            }
            Point::Statement { kind: Kind::Continue(label), .. } => {
                self.old.is_at_head(cursors, label).then(Differences::default)
            }
            Point::Statement { kind: Kind::Messages(messages), next, .. } => {
                let after = self.old.after(cursors, messages)?;
                self.align(*next, after, depth)
            }
            Point::Statement { kind: Kind::Choice(branches), .. } => {
                let branches = branches.clone();
                self.choice(&branches, cursors, depth)
            }
        }
    }

    /// A branch whose first statement the old protocol allows is an old one. Of the others, as many are new as the old choice is short of.
    fn choice(&mut self, branches: &[(usize, Differences)], cursors: &Cursors, depth: usize) -> Option<Differences> {
        let mut aligned: Vec<_> =
            branches.iter().map(|(first, all)| (self.align(*first, cursors.clone(), depth), all)).collect();
        aligned.sort_by_key(|(found, _)| found.as_ref().map_or(usize::MAX, cost));
        let old_branches =
            self.old.statements(cursors).iter().filter(|it| self.old.after(cursors, &it.1).is_some()).count();
        let mut differences = BTreeSet::new();
        for (rank, (found, all)) in aligned.into_iter().enumerate() {
            let is_old = |found: &Differences| rank < old_branches || all.is_disjoint(found);
            let found = found.filter(is_old).or_else(|| (rank > 0).then(|| Rc::clone(all)))?;
            differences.extend(found.iter().cloned());
        }
        Some(Rc::new(differences))
    }

    fn added(&mut self, point: usize, cursors: &Cursors, depth: usize) -> Option<Differences> {
        let Point::Statement { span, size, next, .. } = self.points[point] else { return None };
        Some(with(&self.align(next, cursors.clone(), depth)?, Difference::Added(span), size))
    }

    fn removed(&mut self, point: usize, cursors: &Cursors, depth: usize) -> Option<Differences> {
        let (span, side) = match self.points[point] {
            Point::Statement { span, .. } => (span, Side::Before),
            Point::End { last, .. } => (last, Side::After),
        };
        let mut options = Vec::new();
        for (text, messages) in self.old.statements(cursors) {
            let Some(after) = self.old.after(cursors, &messages).filter(|_| !self.begins_branch(&messages)) else {
                continue;
            };
            let Some(rest) = self.align(point, after, depth) else { continue };
            let is_here = |(it, _): &&(Difference, usize)| matches!(it, Difference::Removed(at, on, ..) if (*at, *on) == (span, side));
            let later = rest.iter().filter(is_here).count();
            options.push(with(&rest, Difference::Removed(span, side, later, text), 1));
        }
        options.into_iter().min_by_key(cost)
    }

    /// Whether a branch of the new protocol still begins with this statement, which therefore has not been removed.
    fn begins_branch(&self, statement: &[Message<'_>]) -> bool {
        let is_it = |point: usize| matches!(&self.points[point], Point::Statement { kind: Kind::Messages(own), .. } if own == statement);
        self.points.iter().any(|point| {
            matches!(point, Point::Statement { kind: Kind::Choice(branches), .. } if branches.iter().any(|it| is_it(it.0)))
        })
    }
}
