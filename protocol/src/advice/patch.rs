//! Suggests the `patch` blocks to put in a changed protocol, so that it equals an earlier one while the patch is off.

use std::collections::{BTreeMap, BTreeSet};

use super::alignment::{self, Difference, Side, braced};
use super::conversation::{Conversation, is_equivalent};
use crate::diagnostics::Span;
use crate::global::inline::{CallBudget, expand};
use crate::global::sizes::Sizing;
use crate::network::Network;
use crate::program::{Program, ProtocolId};
use crate::syntax::ast::Statement;

/// One `patch` block.
struct Place {
    /// The added statements. It is empty if there are none.
    span: Span,
    removed: Vec<String>,
    /// Opens a branch that consists of the patch. Without `removed`, there is only this text.
    head: Option<String>,
}

impl Program {
    /// The `patch` blocks, each after a comment with its place, with which this protocol equals `old` while the patch is off. `None` if
    /// they are equal already, or no such patch was found.
    pub fn suggest_patch(&self, old: &Network, protocol: Option<&str>) -> Option<String> {
        self.patch_for(old, protocol).map(|(text, _)| text)
    }

    /// Like [`Program::suggest_patch`], and also returns the text of each source with the patch.
    pub fn patch_for(&self, old: &Network, protocol: Option<&str>) -> Option<(String, Vec<String>)> {
        let id = self.choose(protocol).ok()?;
        let patches = self.patches_of(id);
        let off: BTreeSet<String> =
            patches.iter().filter(|name| old.patches.get(*name) != Some(&true)).cloned().collect();
        let mut sizes = self.typical_sizes(protocol).unwrap_or_else(|| self.sizes.clone());
        let families = self.families(protocol);
        for (name, size) in old.sizes() {
            let Some(family) = families.iter().find(|family| family.name == name) else { continue };
            sizes.extend(families.iter().filter(|it| it.size == family.size).map(|it| (it.name.clone(), size)));
        }
        let program = self.clone().with_patches_off(off.clone());
        let global = expand(&program, id, Sizing::exact(&sizes), &mut CallBudget::default()).ok()?;
        let new_role = global.roles.iter().map(|role| role.public.as_str()).find(|role| old.role(role).is_none());
        let dropped = self.dropped_roles(id, old, &mut sizes);
        let header = self.protocol(id).roles.last()?.span;
        let declarations: String = dropped.iter().flat_map(|role| [", ", role.as_str()]).collect();
        alignment::differences(&program, &global, Conversation { network: old }).find_map(|differences| {
            let places = self.places(differences)?;
            let first = places.iter().find(|it| it.head.is_none() || !it.removed.is_empty())?;
            let name = self.patch_name(new_role, first, &patches);
            let blocks: Vec<String> = places.iter().map(|place| self.block(place, &name)).collect();
            let mut edits: Vec<(Span, &String)> = places.iter().map(|it| it.span).zip(&blocks).collect();
            edits.push((Span { start: header.end, ..header }, &declarations));
            edits.sort_by_key(|(span, _)| *span);
            let mut texts: Vec<String> = self.sources().iter().map(|source| source.text.clone()).collect();
            for (span, text) in edits.iter().rev() {
                texts[span.file as usize].replace_range(span.start as usize..span.end as usize, text);
            }
            let compile = |off| self.with_texts(&texts)?.with_patches_off(off).compile_network(protocol, &sizes).ok();
            let restored = compile(off.iter().cloned().chain([name]).collect())?.renumbered(old);
            let is_same = |(role, old)| is_equivalent(role, old);
            if restored.roles.len() != old.roles.len() || !restored.roles.iter().zip(&old.roles).all(is_same) {
                return None;
            }
            compile(BTreeSet::new())?;
            let kept = dropped.iter().map(|role| format!("// keep `{role}` among the protocol's roles"));
            let shown =
                places.iter().zip(blocks).map(|(it, block)| format!("// {}\n{block}", self.place_text(it.span)));
            Some((kept.chain(shown).collect::<Vec<_>>().join("\n"), texts))
        })
    }

    /// The statement with this span, after those around it.
    pub(super) fn enclosing(&self, span: Span) -> Vec<&Statement> {
        let contains =
            |it: &&Statement| it.extent.file == span.file && (it.extent.start..it.extent.end).contains(&span.start);
        let protocols = self.modules.iter().flat_map(|module| &module.protocols);
        let outermost = protocols.flat_map(|protocol| &protocol.body).find(contains);
        std::iter::successors(outermost, |it| it.kind.blocks().iter().flatten().find(contains)).collect()
    }

    /// Joins the differences that are next to each other in the text. `None` if they overlap.
    fn places(&self, differences: Vec<Difference>) -> Option<Vec<Place>> {
        let mut pieces = Vec::new();
        for difference in differences {
            let (span, side, number, head, text) = match difference {
                Difference::Added(span) => (span, None, 0, None, String::new()),
                Difference::Removed(span, side, number, text) => (span, Some(side), number, None, text),
                Difference::Branch(span, side, number, head, text) => (span, Some(side), number, Some(head), text),
            };
            let extent = self.enclosing(span).last()?.extent;
            let at = side.map(|side| if side == Side::Before { extent.start } else { extent.end });
            let span = at.map_or(extent, |at| Span { start: at, end: at, ..extent });
            pieces.push((span, std::cmp::Reverse(number), head, Some(text).filter(|text| !text.is_empty())));
        }
        pieces.sort();
        let mut places: Vec<Place> = Vec::new();
        for (span, _, head, removed) in pieces {
            match places.last_mut().filter(|last| last.span.file == span.file) {
                Some(last) if last.span.end > span.start => return None,
                Some(last)
                    if last.head.is_none()
                        && head.is_none()
                        && self.text_at(Span { start: last.span.end, end: span.start, ..span }).trim().is_empty() =>
                {
                    last.span.end = if removed.is_some() { last.span.end } else { span.end };
                    last.removed.extend(removed);
                }
                _ => places.push(Place { span, removed: Vec::from_iter(removed), head }),
            }
        }
        Some(places)
    }

    /// That of a new role, or else the first word of the change.
    fn patch_name(&self, new_role: Option<&str>, first: &Place, taken: &[String]) -> String {
        let added = Some(self.text_at(first.span).trim()).filter(|text| !text.is_empty());
        let text = new_role.or(added).or(first.removed.first().map(String::as_str)).unwrap_or_default();
        let word =
            text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').next().unwrap_or_default();
        let word = if word.is_empty() { "change" } else { word };
        let stem = if new_role.or(added).is_some() { word.to_owned() } else { format!("no_{word}") };
        let numbered = (2..taken.len() + 2).map(|number| format!("{stem}{number}"));
        std::iter::once(stem.clone()).chain(numbered).find(|name| !taken.contains(name)).unwrap_or_default()
    }

    fn block(&self, place: &Place, name: &str) -> String {
        let mut lines = self.text_at(place.span).trim().lines();
        let first = lines.next();
        let indent = |line: &str| line.len() - line.trim_start_matches([' ', '\t']).len();
        let margin = lines.clone().filter(|line| !line.trim().is_empty()).map(indent).min().unwrap_or(0);
        let added = first.into_iter().chain(lines.map(|line| line.get(margin..).unwrap_or_default()));
        let text = braced(&format!("patch {name}"), &added.collect::<Vec<_>>().join("\n"));
        if place.removed.is_empty() {
            return place.head.clone().unwrap_or(text);
        }
        let text = braced(&format!("{text} else"), &place.removed.join("\n"));
        place.head.iter().fold(text, |text, head| braced(head, &text))
    }

    fn place_text(&self, span: Span) -> String {
        let line = |offset: u32| 1 + self.text_at(Span { start: 0, end: offset, ..span }).matches('\n').count();
        let (path, first, last) = (&self.sources()[span.file as usize].path, line(span.start), line(span.end));
        match last - first {
            _ if self.text_at(span).trim().is_empty() => format!("{path}, at line {first}"),
            0 => format!("{path}, instead of line {first}"),
            _ => format!("{path}, instead of lines {first} to {last}"),
        }
    }

    /// The declarations of the roles that only `old` has. Adds their sizes.
    fn dropped_roles(&self, id: ProtocolId, old: &Network, sizes: &mut BTreeMap<String, u16>) -> Vec<String> {
        let declared = &self.protocol(id).roles;
        let mut dropped = Vec::new();
        for name in old.declared() {
            let first = old.family(name).map_or(old.role(name), |family| family.members.first().copied());
            let role = first.map(|role| &old.roles[role.index()]).filter(|role| !role.is_retired());
            let Some(role) = role.filter(|_| declared.iter().all(|it| self.names.text(it.public.name) != name)) else {
                continue;
            };
            let size = old.sizes().remove_entry(name);
            let index = if size.is_some() { format!("[{}_SIZE]", name.to_uppercase()) } else { String::new() };
            dropped.push(format!("role {name}{index}{}", if role.on_demand { " on demand" } else { "" }));
            sizes.extend(size);
        }
        dropped
    }
}
