//! Finds the pseudo-messages that stand for a crash: nothing is sent, and the receiver detects that the sender has
//! crashed permanently.
//!
//! An empty message labelled `crash` is such a pseudo-message if it begins a branch of a choice at its sender, or if it
//! follows another one from the same sender, in which case a further role detects the crash.

use std::collections::BTreeSet;

use super::{Feature, Global, NodeId, NodeKind, Role};
use crate::program::Program;

/// The label of messages that stand for a crash.
pub(crate) const CRASH: &str = "crash";

/// Marks the messages that stand for a crash.
pub(super) fn mark(program: &Program, global: &mut Global) {
    let mut marker = Marker { program, global, found: Vec::new() };
    marker.sequence(&global.root, None, &BTreeSet::new());
    let found = marker.found;
    if let Some(first) = found.first() {
        let span = global.node(*first).span;
        global.features.push((Feature::Crash, span));
    }
    for id in found {
        if let NodeKind::Message { crash, .. } = &mut global.nodes[id as usize].kind {
            *crash = true;
        }
    }
}

struct Marker<'a> {
    program: &'a Program,
    global: &'a Global,
    found: Vec<NodeId>,
}

impl Marker<'_> {
    /// `chooser` is set if the sequence is a branch of that role's choice. `crashed` holds the roles that crashed
    /// earlier.
    fn sequence(&mut self, nodes: &[NodeId], chooser: Option<Role>, crashed: &BTreeSet<Role>) {
        let global = self.global;
        let mut leading = chooser;
        let mut crashed = crashed.clone();
        for &id in nodes {
            match &global.node(id).kind {
                NodeKind::Message { from, message, .. } => {
                    let label = global.messages.label(*message).map(|label| self.program.names.text(label));
                    let named = label == Some(CRASH) && global.messages.payload(*message).is_empty();
                    if named && (leading == Some(*from) || crashed.contains(from)) {
                        crashed.insert(*from);
                        self.found.push(id);
                        continue;
                    }
                }
                NodeKind::Choice { at, blocks } => {
                    let chooser = if global.patches.contains_key(&id) { leading } else { Some(*at) };
                    for block in blocks {
                        self.sequence(block, chooser, &crashed);
                    }
                }
                NodeKind::Par { blocks } => blocks.iter().for_each(|block| self.sequence(block, None, &crashed)),
                NodeKind::Rec { body } => self.sequence(body, None, &crashed),
                NodeKind::Connect { .. }
                | NodeKind::Disconnect { .. }
                | NodeKind::Wrap { .. }
                | NodeKind::Continue { .. } => {}
            }
            leading = None;
        }
    }
}
