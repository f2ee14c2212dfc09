//! Expands the `patch` statements of a protocol during inlining, into the blocks that apply with each patch on or off.

use super::{Frame, Inlined, Inliner};
use crate::diagnostics::Span;
use crate::global::{NodeId, NodeKind, Patch};
use crate::network::Trigger;
use crate::syntax::ast::{Block, Ident, RoleReference, StatementKind};

/// The blocks of a choice, with the `{` and the trigger of each.
type Written<'a> = (&'a [Block], &'a [Span], &'a [Option<(Trigger, Span)>]);

impl Inliner<'_> {
    pub(super) fn patch(
        &mut self,
        frame: &mut Frame,
        name: Ident,
        (blocks, span): (&[Block], Span),
        out: &mut Vec<NodeId>,
    ) -> Inlined<()> {
        let mut blocks = self.branches(frame, self.program.taken(name, blocks), span)?;
        if let [only] = &mut blocks[..] {
            out.append(only);
            return Ok(());
        }
        let at = self.global.roles_in(&blocks.concat()).first().copied().unwrap_or_default();
        let node = self.push(NodeKind::Choice { at, blocks }, span)?;
        self.global.patches.insert(node, Patch { name: name.name, is_branch: false });
        out.push(node);
        Ok(())
    }

    /// Inlines a choice without the branches that patches have emptied. That is how a patch adds or removes a branch.
    pub(super) fn patched_choice(
        &mut self,
        frame: &Frame,
        chooser: (&RoleReference, Span),
        (blocks, opens, triggers): Written<'_>,
        branches: Vec<Vec<NodeId>>,
        out: &mut Vec<NodeId>,
    ) -> Inlined<()> {
        let (mut kept, mut kept_opens, mut kept_triggers) = (Vec::new(), Vec::new(), Vec::new());
        for (at, branch) in branches.into_iter().enumerate() {
            if branch.is_empty() && blocks[at].iter().any(|it| matches!(it.kind, StatementKind::Patch { .. })) {
                continue;
            }
            if let [only] = branch[..]
                && let Some(patch) = self.global.patches.get_mut(&only)
            {
                patch.is_branch = true;
            }
            kept.push(branch);
            kept_opens.push(opens[at]);
            kept_triggers.push(triggers[at].clone());
        }
        self.choice(frame, chooser, &kept_opens, &kept_triggers, kept, out)
    }
}
