//! Check 6: in each role's projection, no statement follows one that may not terminate.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::diagnostics::{Diagnostic, listed};
use crate::global::{Global, NodeId, NodeKind};
use crate::local::project::Presence;
use crate::local::reachability::unreachable;
use crate::program::Program;

/// Statements that some role can never reach, each with the preceding statement and the affected roles.
#[derive(Default)]
pub(super) struct Sequences<'a> {
    found: BTreeMap<NodeId, (NodeId, Vec<&'a str>)>,
}

impl<'a> Sequences<'a> {
    /// Inspects the projection onto one role.
    pub(super) fn inspect(&mut self, global: &'a Global, presence: &Presence<'_>) {
        for (node, before) in unreachable(global, presence) {
            let role = global.role_name(presence.role());
            self.found.entry(node).or_insert((before, Vec::new())).1.push(role);
        }
    }

    /// Reports statements that follow a `continue`, or a loop or choice that may still repeat.
    pub(super) fn findings(self, program: &Program, global: &Global) -> Vec<Diagnostic> {
        let mut findings: Vec<Diagnostic> = self
            .found
            .into_iter()
            .map(|(node, (before, roles))| finding(program, global, node, before, &roles))
            .collect();
        findings.sort_by_key(|finding| finding.span);
        findings
    }
}

fn finding(program: &Program, global: &Global, node: NodeId, before: NodeId, roles: &[&str]) -> Diagnostic {
    let after = match global.node(before).kind {
        NodeKind::Continue { .. } if program.is_call(global.node(before).span) => "a call that never returns",
        NodeKind::Continue { .. } => "`continue`",
        NodeKind::Choice { .. } => "a choice that may go round its loop",
        _ => "a loop that does not end",
    };
    Diagnostic::new(Code::Unreachable, global.node(node).span, format!("this follows {after}"))
        .label(format!("not a proper sequence for {}", listed(roles.iter().copied())))
        .hint("put it into the branches that leave the loop, or leave it out")
}
