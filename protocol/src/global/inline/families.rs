//! Expands the constructs that refer to role families: indices, multicasts, gathers, `foreach` and `par i in`.

use super::{Frame, Inlined, Inliner, MAX_ROLES};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Severity, Span};
use crate::global::sizes::Members;
use crate::global::{Feature, Group, MessageId, Node, NodeId, NodeKind, Role};
use crate::syntax::ast::{Block, Expression, Ident, Index, Protocol, Range, RoleReference, Size, Term};
use crate::syntax::names::Name;

/// A size parameter, or the index of an enclosing block.
pub(super) struct Variable {
    name: Name,
    value: i64,
    /// For the `i` of `par i in W` and `foreach i in W`: the size of `W`.
    lanes: Option<u16>,
}

impl Inliner<'_> {
    /// The size parameters of a protocol that is called with `roles`.
    pub(super) fn sizes(&self, protocol: &Protocol, roles: &[Members], span: Span) -> Inlined<Vec<Variable>> {
        let mut sizes: Vec<Variable> = Vec::new();
        for (role, members) in protocol.roles.iter().zip(roles).filter(|(_, members)| members.count > 0) {
            let value = i64::from(members.count);
            let wanted = match role.size {
                Some(Size::Fixed(size, _)) if !self.capped => size,
                Some(Size::Parameter(Ident { name, .. })) => {
                    let known = sizes.iter().find(|size| size.name == name).map(|size| size.value);
                    sizes.extend(known.is_none().then_some(Variable { name, value, lanes: None }));
                    known.unwrap_or(value)
                }
                _ => value,
            };
            if wanted != value {
                let name = self.program.names.text(role.public.name);
                let message = format!("`{name}` of the called protocol has {wanted} members, {value} are given");
                let finding = Diagnostic::new(Code::Index, span, message);
                return Err(
                    finding.hint(format!("give `{name}` a size parameter of its own, or pass {wanted} members"))
                );
            }
        }
        Ok(sizes)
    }

    /// The roles that a reference stands for; none for an empty range.
    pub(super) fn members(&mut self, frame: &Frame, role: &RoleReference) -> Inlined<Members> {
        let all = frame.members(role.name);
        let (first, last) = match role.index.as_deref() {
            None | Some(Index::All) => return Ok(all),
            // A `do` may pass a member of a family that exists only with a patch.
            Some(_) if all.count == 0 => return Ok(all),
            Some(Index::At(index)) => {
                let is_lane = |ident| frame.variable(ident).is_some_and(|variable| variable.lanes == Some(all.count));
                self.global.symmetric &= matches!(index.terms[..], [Term::Variable(ident)] if is_lane(ident));
                let index = self.value(frame, index)?;
                (index, index)
            }
            Some(Index::Between(first, last)) => {
                self.global.symmetric = false;
                (self.value(frame, first)?, self.value(frame, last)?)
            }
        };
        if first > last {
            return Ok(Members::default());
        }
        let place = |index: i64| {
            u16::try_from(index).ok().filter(|index| (1..=all.count).contains(index)).ok_or_else(|| {
                let (name, count) = (self.program.names.text(role.name.name), all.count);
                let message = format!("`{name}[{index}]` is out of range: `{name}` has size {count}");
                let finding = Diagnostic::new(Code::Index, role.span, message).label(self.values(frame));
                finding.hint("indices run from 1 to the size; narrow the range, or use a larger size")
            })
        };
        let (first, last) = (place(first)?, place(last)?);
        Ok(Members { first: all.first + first - 1, count: last - first + 1 })
    }

    /// Formats the variables in scope, as in `here N = 3, i = 3`.
    fn values(&self, frame: &Frame) -> String {
        let text = |variable: &Variable| format!("{} = {}", self.program.names.text(variable.name), variable.value);
        let values: Vec<String> = frame.variables.iter().map(text).collect();
        if values.is_empty() { String::new() } else { format!("here {}", values.join(", ")) }
    }

    fn value(&mut self, frame: &Frame, expression: &Expression) -> Inlined<i64> {
        self.charge(expression.terms.len(), expression.span)?;
        let mut stack: Vec<i64> = Vec::new();
        for term in &expression.terms {
            let value = match *term {
                Term::Number(number) => Some(number),
                Term::Variable(ident) => frame.variable(ident).map(|variable| variable.value),
                Term::Operator(operator) => stack.pop().zip(stack.pop()).and_then(|(right, left)| match operator {
                    b'+' => left.checked_add(right),
                    b'-' => left.checked_sub(right),
                    b'*' => left.checked_mul(right),
                    b'/' => left.checked_div_euclid(right),
                    _ => left.checked_rem_euclid(right),
                }),
            };
            stack.push(value.ok_or_else(|| {
                Diagnostic::new(Code::Index, expression.span, "this expression divides by zero or overflows")
                    .label(self.values(frame))
                    .hint("change the expression, or use another size")
            })?);
        }
        Ok(stack.pop().unwrap_or_default())
    }

    /// One message from each sender to each receiver.
    pub(super) fn transfer(
        &mut self,
        frame: &Frame,
        (from, quorum, to): (&RoleReference, Option<&Expression>, &RoleReference),
        (message, span): (MessageId, Span),
        out: &mut Vec<NodeId>,
    ) -> Inlined<()> {
        let (senders, receivers) = (self.members(frame, from)?, self.members(frame, to)?);
        let quorum = match quorum {
            Some(quorum) => self.quorum(frame, quorum, senders.count)?,
            None => None,
        };
        if let Some(both) = senders.roles().find(|sender| receivers.roles().contains(sender)) {
            let message = format!("`{}` sends to itself", self.global.roles[usize::from(both)].name);
            let finding = Diagnostic::new(Code::SelfMessage, to.span, message).label(self.values(frame));
            return Err(finding.hint("leave the sender out of the receivers, or use a larger size"));
        }
        let mut messages = |hub: Role, members: Members, gathers: bool| {
            for member in members.roles() {
                let (from, to) = if gathers { (member, hub) } else { (hub, member) };
                let number = self.number();
                let node = self.push(NodeKind::Message { from, to, message, number, crash: false }, span)?;
                if member == members.first && members.count > 1 {
                    self.global.groups.insert(node, Group { hub, members, quorum });
                }
                self.global.interactions.push(node);
                out.push(node);
            }
            Ok(())
        };
        if receivers.count == 1 {
            return messages(receivers.first, senders, true);
        }
        senders.roles().try_for_each(|sender| messages(sender, receivers, false))
    }

    /// Evaluates a quorum; `None` if all senders are needed.
    fn quorum(&mut self, frame: &Frame, quorum: &Expression, senders: u16) -> Inlined<Option<u16>> {
        self.feature(Feature::Quorum, quorum.span);
        // At a capped size, a gather is checked as a sequence and its quorum is ignored.
        if self.capped {
            return Ok(None);
        }
        let value = self.value(frame, quorum)?;
        let needed = u16::try_from(value).ok().filter(|needed| (1..=senders).contains(needed)).ok_or_else(|| {
            Diagnostic::new(Code::Index, quorum.span, format!("a quorum of {value} out of {senders} is impossible"))
                .label(self.values(frame))
                .hint("use a quorum from 1 to the number of senders, such as `N/2+1`, or a larger size")
        })?;
        Ok((needed < senders).then_some(needed))
    }

    /// A copy of `body` for each index.
    pub(super) fn copies(
        &mut self,
        frame: &mut Frame,
        (parallel, variable, range): (bool, Ident, &Range),
        (body, span): (&Block, Span),
    ) -> Inlined<Vec<Vec<NodeId>>> {
        self.feature(Feature::Family, span);
        let (first, last, lanes) = match range {
            Range::Family(family) => {
                let count = frame.members(*family).count;
                (1, i64::from(count), Some(count))
            }
            Range::Between(first, last) => (self.value(frame, first)?, self.value(frame, last)?, None),
        };
        self.global.symmetric &= lanes.is_some();
        if usize::try_from(last.saturating_sub(first)).is_ok_and(|more| more >= MAX_ROLES) {
            let message = format!("the range {first}..{last} has more than {MAX_ROLES} indices");
            return Err(Diagnostic::new(Code::TooLarge, span, message).hint("use a `rec` loop for many rounds"));
        }
        // A range that ends just before its start is the usual empty case, as in `i+1..N`.
        if first > last.saturating_add(1) {
            let finding = Diagnostic::new(Code::Index, span, "this range is empty, so its block is left out");
            let hint = "ranges only ascend; to go backwards, write `foreach i in 1..N` and use `N+1-i` as the index";
            let label = format!("here it is {first}..{last}");
            self.global.warnings.push(finding.severity(Severity::Warning).label(label).hint(hint));
        }
        let (mut copies, earlier_nodes) = (Vec::new(), self.global.nodes.len());
        for value in first..=last {
            self.charge(1 + body.len(), span)?;
            frame.variables.push(Variable { name: variable.name, value, lanes });
            copies.push(self.part(frame, body, span)?);
            frame.variables.pop();
        }
        // A `foreach` stays symmetric only if its copies share no channel, on which a role could count the members, and
        // none of them continues an outer loop.
        if !parallel && self.global.symmetric {
            let leaves =
                |node: &Node| matches!(node.kind, NodeKind::Continue { target } if (target as usize) < earlier_nodes);
            self.global.symmetric =
                self.global.have_disjoint_channels(&copies) && !self.global.nodes[earlier_nodes..].iter().any(leaves);
        }
        Ok(copies)
    }
}

impl Frame {
    /// The roles bound to a name. Name resolution has already run, so every role is known.
    pub(super) fn members(&self, role: Ident) -> Members {
        self.roles.get(&role.name).copied().unwrap_or_default()
    }

    fn variable(&self, ident: Ident) -> Option<&Variable> {
        self.variables.iter().find(|variable| variable.name == ident.name)
    }
}
