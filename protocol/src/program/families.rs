//! Check 1 for role families: only families have indices, and expressions name sizes and indices that are in scope.

use std::collections::HashMap;

use super::Program;
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span, listed};
use crate::syntax::ast::{
    Block, Expression, Ident, Index, Protocol, Range, RoleArgument, RoleReference, Size, StatementKind, Term,
};
use crate::syntax::names::Name;

pub(super) fn check(program: &Program, module: usize, protocol: &Protocol, findings: &mut Vec<Diagnostic>) {
    let is_family = protocol.roles.iter().map(|role| (role.name.name, role.size.is_some())).collect();
    let mut variables = Vec::new();
    for role in &protocol.roles {
        if let Some(Size::Parameter(size)) = role.size
            && !variables.contains(&size.name)
        {
            variables.push(size.name);
        }
    }
    Checker { program, module, is_family, variables, findings }.block(&protocol.body);
}

struct Checker<'a> {
    program: &'a Program,
    module: usize,
    /// Whether each declared role is a family. Unknown roles are reported elsewhere.
    is_family: HashMap<Name, bool>,
    /// Sizes, then the indices of the enclosing blocks.
    variables: Vec<Name>,
    findings: &'a mut Vec<Diagnostic>,
}

impl<'a> Checker<'a> {
    fn text(&self, ident: Ident) -> &'a str {
        self.program.names.text(ident.name)
    }

    fn report(&mut self, span: Span, message: String, hint: String) {
        self.findings.push(Diagnostic::new(Code::Index, span, message).hint(hint));
    }

    fn block(&mut self, block: &Block) {
        for statement in block {
            match &statement.kind {
                StatementKind::Message { from, quorum, to, .. } => self.message(from, quorum.as_ref(), to),
                StatementKind::Connect { from, to, .. }
                | StatementKind::Wrap { from, to }
                | StatementKind::Disconnect { left: from, right: to } => {
                    for role in [*from, *to] {
                        if self.is_family.get(&role.name) == Some(&true) {
                            let message = format!("the family `{}` cannot have explicit connections", self.text(role));
                            self.report(role.span, message, "leave the statement out, and `explicit`".to_owned());
                        }
                    }
                }
                StatementKind::Choice { at, blocks, .. } => {
                    self.single(at, "only one role can choose");
                    for block in blocks {
                        self.block(block);
                    }
                }
                StatementKind::Par { blocks } | StatementKind::Patch { blocks, .. } => {
                    for block in blocks {
                        self.block(block);
                    }
                }
                StatementKind::Rec { body, .. } => self.block(body),
                StatementKind::Each { variable, range, body, .. } => self.each(*variable, range, body),
                StatementKind::Do { protocol, roles, .. } => {
                    let scopes = &self.program.scopes;
                    if let Some(id) = scopes[self.module].protocol(self.module, scopes, protocol) {
                        self.call(self.program.protocol(id), roles);
                    }
                }
                StatementKind::Continue { .. } => {}
            }
        }
    }

    fn message(&mut self, from: &RoleReference, quorum: Option<&Expression>, to: &[RoleReference]) {
        self.reference(from);
        for receiver in to {
            self.reference(receiver);
        }
        let Some(quorum) = quorum else { return };
        self.expression(quorum);
        if !from.is_several() || to.iter().any(RoleReference::is_several) {
            let message = "a quorum needs several senders and a single receiver".to_owned();
            self.report(quorum.span, message, "write it like `from 2 of W[*] to A`".to_owned());
        }
    }

    fn each(&mut self, variable: Ident, range: &Range, body: &Block) {
        match range {
            Range::Family(family) if self.is_family.get(&family.name) != Some(&true) => {
                let hint = "name a role that is declared with a size, or write a range such as `1..N`".to_owned();
                self.report(family.span, format!("`{}` is not a family", self.text(*family)), hint);
            }
            Range::Family(_) => {}
            Range::Between(first, last) => [first, last].into_iter().for_each(|end| self.expression(end)),
        }
        if self.variables.contains(&variable.name) {
            let message = format!("`{}` is declared twice", self.text(variable));
            let finding = Diagnostic::new(Code::DeclaredTwice, variable.span, message);
            self.findings.push(finding.hint("give the index another name"));
        }
        self.variables.push(variable.name);
        self.block(body);
        self.variables.pop();
    }

    fn call(&mut self, called: &Protocol, arguments: &[RoleArgument]) {
        for (at, argument) in arguments.iter().enumerate() {
            let Some(place) = called.place(at, argument) else { continue };
            let (role, wanted) = (&argument.role, self.text(called.roles[place].public));
            if called.roles[place].size.is_none() {
                self.single(role, &format!("`{wanted}` of the called protocol is one role"));
            } else if role.is_several() {
                self.reference(role);
            } else if role.index.is_some() || self.is_family.get(&role.name.name) == Some(&false) {
                let message = format!("`{wanted}` of the called protocol is a family");
                self.report(role.span, message, "pass a family, such as `W[*]`".to_owned());
            }
        }
    }

    fn single(&mut self, role: &RoleReference, reason: &str) {
        if role.is_several() {
            let name = self.text(role.name);
            let hint = format!("name one member, such as `{name}[i]` inside `par i in {name} {{ … }}`");
            return self.report(role.span, reason.to_owned(), hint);
        }
        self.reference(role);
    }

    fn reference(&mut self, role: &RoleReference) {
        let name = self.text(role.name);
        match (self.is_family.get(&role.name.name), role.index.as_deref()) {
            (Some(true), None) => {
                let hint = format!("write `{name}[*]` for all members, or `{name}[1]` for one");
                self.report(role.span, format!("`{name}` is a family and needs an index"), hint);
            }
            (Some(false), Some(_)) => {
                let hint = format!("leave the index out, or declare `role {name}[N]`");
                self.report(role.span, format!("`{name}` is not a family"), hint);
            }
            (_, Some(Index::At(index))) => self.expression(index),
            (_, Some(Index::Between(first, last))) => [first, last].into_iter().for_each(|end| self.expression(end)),
            _ => {}
        }
    }

    fn expression(&mut self, expression: &Expression) {
        for term in &expression.terms {
            let Term::Variable(variable) = *term else { continue };
            if !self.variables.contains(&variable.name) {
                let name = self.text(variable);
                let mut hint = format!("introduce it with `foreach {name} in …` or `par {name} in …`");
                if !self.variables.is_empty() {
                    let known = listed(self.variables.iter().map(|known| self.program.names.text(*known)));
                    hint = format!("{hint}, or use {known}");
                }
                self.report(variable.span, format!("no size or index `{name}` here"), hint);
            }
        }
    }
}
