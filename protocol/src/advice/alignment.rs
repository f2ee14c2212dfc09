//! Finds the statements that a protocol adds to or removes from an earlier one, of which only the compiled form (its network) is kept. The
//! suggested `patch` blocks are made from these differences.
//!
//! Each statement is either played in the old network or counted as added, and a message or a branch of the old network may be counted as removed.
//! The result has the fewest such differences that the search finds.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use super::conversation::{Conversation, Cursors, Lane, Message, Statement};
use crate::diagnostics::Span;
use crate::global::{Global, NodeId, NodeKind, Role};
use crate::image::RoleId;
use crate::program::Program;
use crate::syntax::ast::StatementKind;

/// Bounds the positions that are compared, each weighted by its roles.
const MAX_WORK: usize = 400_000;

/// Bounds the recursion, which takes a level for each statement on a path.
const MAX_DEPTH: usize = 250;

/// A difference at the statement with this span.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// The old protocol has this statement there. Of the differences in one place, that with the highest number is first.
    Removed(Span, Side, usize, String),
    /// Like `Removed`: the text that opens a branch, and the old statements in it. It has none if the new statements follow.
    Branch(Span, Side, usize, String, String),
    Added(Span),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Before,
    After,
}

/// Differences, each with the number of messages that it covers.
type Differences = Rc<BTreeSet<(Difference, usize)>>;

/// Where the old protocol is, and the loop whose round has played none of its messages yet.
type Position<'a> = (Cursors, Option<&'a str>);

/// A statement of the new protocol, or the end of a block after that statement.
struct Point<'a> {
    span: Span,
    lane: Lane<'a>,
    kind: Kind<'a>,
    size: usize,
    /// `None` at the end of the protocol.
    next: Option<usize>,
}

enum Kind<'a> {
    Messages(Vec<Message<'a>>),
    /// The role that chooses, the first point of each branch, and the differences if the whole branch is new.
    Choice(RoleId, Vec<(usize, Differences)>),
    /// A loop or a `par`, with its label and its first point.
    Block(&'a str, usize),
    Continue(&'a str),
    End,
}

/// What a search may count as removed. A network does not tell a choice from the orders of a `par`, so the smaller ones are tried first.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Removable {
    Messages,
    Branches,
    Choices,
}

/// Where a removed branch may end: at this point, with no differences after it but those of the other branches.
struct Join<'a> {
    point: usize,
    lane: Lane<'a>,
    known: Differences,
}

struct Aligner<'a> {
    program: &'a Program,
    global: &'a Global,
    old: Conversation<'a>,
    removable: Removable,
    /// What could be inside a branch or after it, such as a removed message, is put inside.
    prefers_blocks: bool,
    points: Vec<Point<'a>>,
    known: HashMap<(usize, Position<'a>), Option<Differences>>,
    work: usize,
}

/// Alternative lists of differences. The caller has to find one that is right.
pub(super) fn differences<'a>(
    program: &'a Program,
    global: &'a Global,
    old: Conversation<'a>,
) -> impl Iterator<Item = Vec<Difference>> {
    let searches = [Removable::Messages, Removable::Branches, Removable::Choices].map(|it| [(it, false), (it, true)]);
    searches.into_iter().flatten().filter_map(move |(removable, prefers_blocks)| {
        let (points, known) = (Vec::new(), HashMap::new());
        let mut aligner = Aligner { program, global, old, removable, prefers_blocks, points, known, work: MAX_WORK };
        let first = aligner.block(&global.root, None, None)?;
        Some(aligner.align(first, (old.start(), None), 0)?.iter().map(|(difference, _)| difference.clone()).collect())
    })
}

pub(super) fn braced(head: &str, body: &str) -> String {
    let lines: Vec<String> = body.lines().map(|line| format!("  {line}\n")).collect();
    format!("{head} {{\n{}}}", lines.concat())
}

fn cost(differences: &Differences) -> usize {
    differences.iter().map(|(_, size)| size).sum()
}

fn with(rest: &Differences, difference: Difference, size: usize) -> Differences {
    Rc::new(rest.iter().cloned().chain([(difference, size)]).collect())
}

impl<'a> Aligner<'a> {
    /// Adds the points of a block that `next` follows, and returns the first.
    fn block(&mut self, nodes: &[NodeId], next: Option<usize>, outer: Lane<'a>) -> Option<usize> {
        let (global, program) = (self.global, self.program);
        let label = |id: NodeId| match program.enclosing(global.node(id).span).last().map(|it| &it.kind) {
            Some(StatementKind::Rec { variable, .. }) => program.names.text(variable.name),
            _ => global.loops.get(&id).map_or("", |name| program.names.text(*name)),
        };
        let last = std::slice::from_ref(nodes.last()?);
        let (span, lane) = (global.node(last[0]).span, outer.or_else(|| self.lane(last)));
        self.points.push(Point { span, lane, kind: Kind::End, size: 0, next });
        let mut next = self.points.len() - 1;
        for statement in self.statements(nodes).into_iter().rev() {
            let (node, lane) = (global.node(statement[0]), outer.or_else(|| self.lane(statement)));
            let kind = match &node.kind {
                NodeKind::Choice { at, blocks } => {
                    let mut branches = Vec::new();
                    for block in blocks {
                        let added = |it: &[NodeId]| (Difference::Added(global.node(it[0]).span), self.size(it));
                        let all = Rc::new(self.statements(block).into_iter().map(added).collect());
                        branches.push((self.block(block, Some(next), lane)?, all));
                    }
                    Kind::Choice(self.role(*at), branches)
                }
                NodeKind::Rec { .. } | NodeKind::Par { .. } => {
                    let mut blocks = node.kind.blocks().iter().rev();
                    let first = blocks.try_fold(next, |next, block| self.block(block, Some(next), lane))?;
                    Kind::Block(label(statement[0]), first)
                }
                NodeKind::Continue { target } => Kind::Continue(label(*target)),
                _ => Kind::Messages(statement.iter().map(|id| self.message(*id)).collect::<Option<_>>()?),
            };
            self.points.push(Point { span: node.span, lane, kind, size: self.size(statement), next: Some(next) });
            next = self.points.len() - 1;
        }
        Some(next)
    }

    fn lane(&self, statement: &[NodeId]) -> Lane<'a> {
        let (global, program) = (self.global, self.program);
        let variable = program.enclosing(global.node(statement[0]).span).iter().rev().skip(1).find_map(|it| {
            if let StatementKind::Each { variable, .. } = it.kind { Some(variable.name) } else { None }
        })?;
        let mut names = global.roles_in(statement).into_iter().map(|role| global.public_name(role));
        Some((program.names.text(variable), names.find_map(|name| name.get(name.find('[')?..))?))
    }

    fn role(&self, role: Role) -> RoleId {
        self.old.network.role(self.global.public_name(role)).unwrap_or(RoleId(u16::MAX))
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
        let label = global.messages.label(message).map_or("", |label| self.program.names.text(label));
        let (from, to, payload) = (self.role(from), self.role(to), global.messages.payload(message));
        Some(Message { from, to, label, payload, is_crash: crash })
    }

    /// The differences from a point on.
    fn align(&mut self, point: usize, at: Position<'a>, depth: usize) -> Option<Differences> {
        let key = (point, at);
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        self.work = self.work.checked_sub(key.1.0.len()).filter(|_| depth < MAX_DEPTH)?;
        // A loop of the old protocol leads back here.
        self.known.insert(key.clone(), None);
        let mut best = self.kept(point, &key.1, depth + 1);
        if best.as_ref().is_none_or(|best| !best.is_empty()) {
            let mut options = [best, self.added(point, &key.1, depth + 1), self.removed(point, &key.1.0, depth + 1)];
            if self.prefers_blocks && matches!(self.points[point].kind, Kind::End) {
                options.reverse();
            }
            best = options.into_iter().flatten().min_by_key(cost);
        }
        self.known.insert(key, best.clone());
        best
    }

    fn kept(&mut self, point: usize, at: &Position<'a>, depth: usize) -> Option<Differences> {
        let (&Point { lane, next, .. }, (cursors, idle)) = (&self.points[point], at);
        let (chooser, found) = match self.points[point].kind {
            Kind::End if next.is_none() => return self.old.has_ended(cursors).then(Differences::default),
            Kind::End => return self.align(next?, at.clone(), depth),
            // A message that was before the loop must not be counted as removed inside it.
            Kind::Block(label, _) | Kind::Continue(label) if !self.old.is_at_head(cursors, label, lane) => return None,
            Kind::Block(label, first) => return self.align(first, (cursors.clone(), Some(label)), depth),
            Kind::Continue(label) => return (*idle != Some(label)).then(Differences::default),
            Kind::Messages(ref messages) => {
                let (sender, after) = (messages[0].from, self.old.after(cursors, messages)?);
                (sender, self.align(next?, (after, None), depth)?)
            }
            Kind::Choice(chooser, ref branches) => {
                let branches = branches.clone();
                (chooser, self.choice(&branches, (at, lane), depth)?)
            }
        };
        self.with_removed_branches(found, (point, chooser), at, depth)
    }

    /// A branch whose first statement the old protocol allows is an old one. Of the others, as many are new as the old choice is short of.
    fn choice(
        &mut self,
        branches: &[(usize, Differences)],
        (at, lane): (&Position<'a>, Lane<'a>),
        depth: usize,
    ) -> Option<Differences> {
        let mut aligned: Vec<_> =
            branches.iter().map(|(first, all)| (self.align(*first, at.clone(), depth), all)).collect();
        aligned.sort_by_key(|(found, _)| found.as_ref().map_or(usize::MAX, cost));
        let old_branches = self.old.statements(&at.0, lane).len();
        let mut differences = BTreeSet::new();
        for (rank, (found, all)) in aligned.into_iter().enumerate() {
            let is_old = |found: &Differences| rank < old_branches || all.is_disjoint(found);
            let found = found.filter(is_old).or_else(|| (rank > 0).then(|| Rc::clone(all)))?;
            differences.extend(found.iter().cloned());
        }
        Some(Rc::new(differences))
    }

    /// Adds the chooser's other branches in the old protocol. If their choice is gone, the next statements become its first branch.
    fn with_removed_branches(
        &mut self,
        mut found: Differences,
        (point, chooser): (usize, RoleId),
        (cursors, idle): &Position<'a>,
        depth: usize,
    ) -> Option<Differences> {
        let Point { span, lane, .. } = self.points[point];
        let is_gone = !matches!(self.points[point].kind, Kind::Choice(..));
        if self.removable < if is_gone { Removable::Choices } else { Removable::Branches } {
            return Some(found);
        }
        let mut firsts = self.old.statements(cursors, lane);
        firsts.retain(|it| it.messages[0].from == chooser);
        if is_gone && firsts.iter().any(|it| self.begins_branch(&it.messages)) {
            return Some(found);
        }
        let is_removed =
            |text: &str| found.iter().any(|it| matches!(&it.0, Difference::Removed(.., own) if own == text));
        firsts.retain(|it| !self.begins_with(point, &it.messages, *idle) && !is_removed(&it.text));
        let labels = self.program.enclosing(span).into_iter().filter_map(|it| {
            if let StatementKind::Rec { variable, .. } = it.kind { Some(variable.name) } else { None }
        });
        let loops: Vec<&str> = labels.map(|label| self.program.names.text(label)).collect();
        let later = std::iter::successors(Some(point), |at| self.points[*at].next);
        let mut lasts: Vec<usize> =
            later.take_while(|at| self.points[*at].size > 0 && (is_gone || *at == point)).collect();
        if self.prefers_blocks {
            lasts.reverse();
        }
        let (last, texts) = lasts.into_iter().find_map(|last| {
            let join = Join { point: self.points[last].next?, lane, known: Rc::clone(&found) };
            let texts: Option<Vec<_>> = firsts.iter().map(|it| self.old_text(it, (&join, &loops), depth)).collect();
            Some((self.points[last].span, texts?))
        })?;
        for (rank, (first, text)) in firsts.iter().zip(texts).enumerate() {
            let mut head = first.separator.clone();
            if is_gone && rank == 0 {
                let opening = format!("choice at {} {{", first.sender);
                found = with(&found, Difference::Branch(span, Side::Before, 0, opening, String::new()), 0);
                head.insert_str(0, "} ");
            }
            found = with(&found, Difference::Branch(last, Side::After, usize::MAX - rank, head, text), 1);
        }
        Some(found)
    }

    /// Writes the old protocol from a statement on, until it joins the new one or continues one of the loops around it.
    fn old_text(
        &mut self,
        first: &Statement<'a>,
        (join, loops): (&Join<'a>, &[&'a str]),
        depth: usize,
    ) -> Option<String> {
        self.work = self.work.checked_sub(first.after.len()).filter(|_| depth < MAX_DEPTH)?;
        let is_known = |it: &(Difference, usize)| join.known.contains(it) || matches!(it.0, Difference::Branch(..));
        if self
            .align(join.point, (first.after.clone(), None), depth + 1)
            .is_some_and(|found| found.iter().all(is_known))
        {
            return Some(first.text.clone());
        }
        let heads = self.old.heads(&first.after, join.lane);
        if let Some(label) = heads.iter().find(|label| loops.contains(label)) {
            return Some(format!("{}\ncontinue {label};", first.text));
        }
        let (loops, statements) = ([loops, &heads[..]].concat(), self.old.statements(&first.after, join.lane));
        let mut senders: Vec<_> = statements.chunk_by(|one, next| one.sender == next.sender).collect();
        // A statement that does not depend on a choice must precede it.
        senders.sort_by_key(|own| own.len());
        let rest = senders.into_iter().find_map(|own| {
            let text = self.old_text(&own[0], (join, &loops), depth + 1)?;
            let text = if own.len() > 1 { braced(&format!("choice at {}", own[0].sender), &text) } else { text };
            own[1..].iter().try_fold(text, |text, it| {
                Some(braced(&format!("{text} {}", it.separator), &self.old_text(it, (join, &loops), depth + 1)?))
            })
        })?;
        let rest = heads.iter().fold(rest, |body, label| braced(&format!("rec {label}"), &body));
        Some(format!("{}\n{rest}", first.text))
    }

    fn added(&mut self, point: usize, at: &Position<'a>, depth: usize) -> Option<Differences> {
        let Point { span, size, next, .. } = self.points[point];
        Some(with(&self.align(next.filter(|_| size > 0)?, at.clone(), depth)?, Difference::Added(span), size))
    }

    fn removed(&mut self, point: usize, cursors: &Cursors, depth: usize) -> Option<Differences> {
        let Point { span, lane, .. } = self.points[point];
        let side = if matches!(self.points[point].kind, Kind::End) { Side::After } else { Side::Before };
        let mut statements = self.old.statements(cursors, lane);
        statements.retain(|it| !self.begins_branch(&it.messages));
        let options = statements.into_iter().filter_map(|Statement { text, after, .. }| {
            let rest = self.align(point, (after, None), depth)?;
            let here = rest.iter().filter_map(|(it, _)| match it {
                Difference::Removed(at, on, _, text) if (*at, *on) == (span, side) => Some(text),
                _ => None,
            });
            // A later lane has the same differences.
            if lane.is_some() && here.clone().any(|known| *known == text) {
                return Some(Rc::clone(&rest));
            }
            Some(with(&rest, Difference::Removed(span, side, 1 + here.count(), text), 1))
        });
        options.min_by_key(cost)
    }

    /// Whether a branch of the new protocol still begins with this statement, which therefore has not been removed.
    fn begins_branch(&self, statement: &[Message<'a>]) -> bool {
        let is_it = |at: usize| matches!(&self.points[at].kind, Kind::Messages(own) if own.starts_with(statement));
        self.points
            .iter()
            .any(|it| matches!(&it.kind, Kind::Choice(_, branches) if branches.iter().any(|it| is_it(it.0))))
    }

    /// Whether the new protocol can go on from a point with this statement of the old one.
    fn begins_with(&self, point: usize, statement: &[Message<'a>], idle: Option<&str>) -> bool {
        match &self.points[point].kind {
            Kind::Messages(own) => own.starts_with(statement),
            Kind::Choice(_, branches) => branches.iter().any(|(first, _)| self.begins_with(*first, statement, idle)),
            Kind::Block(_, first) => self.begins_with(*first, statement, idle),
            Kind::Continue(label) => idle != Some(*label) && self.old.begins_loop(label, &statement[0]),
            Kind::End => false,
        }
    }
}
