//! Lists a protocol's patches, and the combinations of them to check. A patch is a parameter of a protocol that selects one of two blocks.
//!
//! The source does not say which release added a patch, so the checks cover the combinations. Every new session has all patches on, and
//! the oldest has all off, so these two must be valid. Another combination may never occur, so its errors are only notes.

use std::collections::{BTreeSet, HashSet};

use super::{Program, ProtocolId};
use crate::diagnostics::{Diagnostic, Severity, listed};
use crate::syntax::ast::{Block, Ident, StatementKind};

/// With more patches, only the combinations with one patch on, or one off, are checked beside the two extremes.
const MAX_COMBINED: usize = 5;

/// The blocks of the patches that inlining takes.
#[derive(Clone, Debug)]
pub(super) enum Patching {
    /// The `else` blocks of these, and the first blocks of the others.
    Off(BTreeSet<String>),
    /// Both blocks, for pictures and generated code. The result cannot be checked or run.
    Both,
}

impl Program {
    /// Checks, compiles and projects with these patches off from now on. Unknown names are ignored.
    #[must_use]
    pub fn with_patches_off(self, off: BTreeSet<String>) -> Self {
        Program { patching: Patching::Off(off), ..self }
    }

    /// The patches of the protocol of that name, or of the only one that is not `aux`, including those in the protocols that it calls.
    pub fn patches(&self, protocol: Option<&str>) -> Vec<String> {
        self.choose(protocol).map_or_default(|id| self.patches_of(id))
    }

    /// The sets of patches that an older session may have off, smallest first.
    pub fn patch_combinations(&self, protocol: Option<&str>) -> Vec<BTreeSet<String>> {
        combinations(&self.patches(protocol)).into_iter().rev().collect()
    }

    pub(crate) fn patches_of(&self, id: ProtocolId) -> Vec<String> {
        let mut names = Vec::new();
        let mut protocols = Vec::from_iter(self.has_patches().then_some(id));
        let mut seen = HashSet::from([id]);
        while let Some(id) = protocols.pop() {
            let mut open: Vec<_> = self.protocol(id).body.iter().rev().collect();
            while let Some(statement) = open.pop() {
                match &statement.kind {
                    StatementKind::Patch { name, .. } => names.push(name.name),
                    StatementKind::Do { protocol, .. } => {
                        let called = self.scopes[id.module].protocol(id.module, &self.scopes, protocol);
                        protocols.extend(called.filter(|called| seen.insert(*called)));
                    }
                    _ => {}
                }
                open.extend(statement.kind.blocks().iter().flatten().rev());
            }
        }
        let mut known = HashSet::new();
        names.into_iter().filter(|name| known.insert(*name)).map(|name| self.names.text(name).to_owned()).collect()
    }

    pub(crate) fn has_patches(&self) -> bool {
        self.modules.iter().any(|module| module.has_patches)
    }

    pub(crate) fn is_on(&self, patch: &str) -> bool {
        !matches!(&self.patching, Patching::Off(off) if off.contains(patch))
    }

    /// Those of a patch's two blocks that inlining takes.
    pub(crate) fn taken<'a>(&self, name: Ident, blocks: &'a [Block]) -> &'a [Block] {
        match self.patching {
            Patching::Both => blocks,
            Patching::Off(_) if self.is_on(self.names.text(name.name)) => &blocks[..1],
            Patching::Off(_) => &blocks[1..],
        }
    }

    /// A copy that inlines both blocks of every patch.
    pub(crate) fn with_both_blocks(&self) -> Program {
        Program { patching: Patching::Both, roles_with_code: Vec::new(), ..self.clone() }
    }

    /// Runs a check for each combination in which some patch is off. Returns the notes, or the errors with all patches off.
    pub(crate) fn with_each_combination(
        &self,
        id: ProtocolId,
        mut check: impl FnMut(&Program) -> Result<(), Vec<Diagnostic>>,
    ) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
        let names = self.patches_of(id);
        let mut notes = Vec::new();
        for off in combinations(&names) {
            let patches = if off.len() == 1 { "patch" } else { "patches" };
            let condition = format!("with {patches} {} off", listed(off.iter().map(String::as_str)));
            let is_oldest = off.len() == names.len();
            let Err(mut findings) = check(&self.clone().with_patches_off(off)) else { continue };
            findings.retain(|finding| finding.severity == Severity::Error);
            for finding in &mut findings {
                finding.message = format!("{} ({condition})", finding.message);
            }
            if is_oldest {
                return Err(findings);
            }
            let hint =
                "no session can move with these answers, which matters only if a release had exactly the other patches";
            notes.extend(findings.into_iter().take(1).map(|finding| finding.severity(Severity::Note).hint(hint)));
        }
        Ok(notes)
    }
}

/// The non-empty sets of patches to turn off, largest first.
fn combinations(names: &[String]) -> Vec<BTreeSet<String>> {
    let all: BTreeSet<String> = names.iter().cloned().collect();
    let mut sets = Vec::new();
    if names.len() <= MAX_COMBINED {
        let members = |bits: usize| names.iter().enumerate().filter(move |(at, _)| (bits >> at) & 1 == 1);
        sets.extend((1..(1 << names.len())).map(|bits| members(bits).map(|(_, name)| name.clone()).collect()));
    } else {
        sets.extend(names.iter().map(|name| BTreeSet::from([name.clone()])));
        sets.extend(names.iter().map(|name| all.iter().filter(|other| *other != name).cloned().collect()));
        sets.push(all);
    }
    sets.sort_by_key(|set: &BTreeSet<String>| std::cmp::Reverse(set.len()));
    sets
}
