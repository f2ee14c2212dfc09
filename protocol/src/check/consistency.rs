//! Check 4, consistent external choice: a role that learns of a choice learns it from the same peer in every branch.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::diagnostics::Diagnostic;
use crate::global::{Global, NodeId, NodeKind, Role};

/// For each role, the role whose message first enabled it, and that message's node.
type EnabledBy = BTreeMap<Role, (Role, NodeId)>;

/// Reports roles that learn of a choice from different peers.
pub(super) fn check(global: &Global) -> Vec<Diagnostic> {
    let mut checker = Checker { global, dead: Vec::new(), findings: Vec::new() };
    let mut enabled_by: EnabledBy = global.role_ids().map(|role| (role, (role, 0))).collect();
    checker.sequence(&global.root, &mut enabled_by);
    checker.findings
}

struct Checker<'a> {
    global: &'a Global,
    /// The roles that have crashed on the path to this point, and receive nothing more.
    dead: Vec<Role>,
    findings: Vec<Diagnostic>,
}

impl Checker<'_> {
    fn sequence(&mut self, nodes: &[NodeId], enabled_by: &mut EnabledBy) {
        let global = self.global;
        let dead = self.dead.len();
        for &node in nodes {
            match &global.node(node).kind {
                NodeKind::Message { to, .. } if self.dead.contains(to) => {}
                NodeKind::Message { from, to, .. } | NodeKind::Connect { from, to, .. } => {
                    if matches!(global.node(node).kind, NodeKind::Message { crash: true, .. }) {
                        self.dead.push(*from);
                    }
                    enabled_by.entry(*to).or_insert((*from, node));
                }
                NodeKind::Choice { at, blocks } => self.choice(*at, blocks, enabled_by),
                NodeKind::Par { blocks } => self.par(blocks, enabled_by),
                NodeKind::Rec { body } => self.sequence(body, enabled_by),
                NodeKind::Wrap { .. } | NodeKind::Disconnect { .. } | NodeKind::Continue { .. } => {}
            }
        }
        self.dead.truncate(dead);
    }

    /// Any part of a `par` may be the first to inform a role, so parts are treated like branches.
    fn par(&mut self, blocks: &[Vec<NodeId>], enabled_by: &mut EnabledBy) {
        let before = enabled_by.clone();
        for block in blocks {
            let mut part = before.clone();
            self.sequence(block, &mut part);
            for (role, (by, node)) in part {
                let (first, _) = *enabled_by.entry(role).or_insert((by, node));
                if first != by && !before.contains_key(&role) {
                    self.report(role, first, by, node);
                }
            }
        }
    }

    fn choice(&mut self, at: Role, blocks: &[Vec<NodeId>], enabled_by: &mut EnabledBy) {
        let mut all = EnabledBy::new();
        let mut reported = Vec::new();
        for block in blocks {
            let mut branch = EnabledBy::from([(at, (at, 0))]);
            self.sequence(block, &mut branch);
            for (role, (by, node)) in branch {
                let (first, _) = *all.entry(role).or_insert((by, node));
                if first != by && !reported.contains(&role) {
                    reported.push(role);
                    self.report(role, first, by, node);
                }
            }
        }
        for (role, by) in all {
            enabled_by.entry(role).or_insert(by);
        }
    }

    fn report(&mut self, role: Role, first: Role, other: Role, node: NodeId) {
        let text = |role| self.global.role_name(role);
        let (role, first, other) = (text(role), text(first), text(other));
        let message = format!("role `{role}` cannot tell these branches apart");
        let label = format!("`{role}` learns of the choice from `{other}` here, and from `{first}` in another branch");
        self.findings.push(
            Diagnostic::new(Code::InconsistentChoice, self.global.node(node).span, message)
                .label(label)
                .hint(format!("let `{role}` receive first from `{first}` in every branch, or check with `--complete`")),
        );
    }
}
