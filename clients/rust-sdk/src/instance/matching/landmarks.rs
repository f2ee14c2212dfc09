//! Identifies the source lines that a checkpoint refers to, in a way that survives added comments and moved code.

use std::panic::Location;

use serde::{Deserialize, Serialize};

const REMEMBERED_SITES: usize = 512;
/// Calls in one column that are at most so many lines apart are in one block.
const BLOCK_LINES: u32 = 2;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Landmark {
    id: String,
    /// The call that is made there.
    kind: String,
    file: String,
    line: u32,
    column: u32,
    /// The lines since the role read `restored`. Until it does, a restored role passes the same places in the same order.
    offset: Option<i64>,
    /// The position is that in another build.
    is_stale: bool,
    /// The change of the offset since that build, once a call has been matched with it.
    #[serde(skip)]
    shift: Option<i64>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Landmarks {
    /// In the order of their first use.
    known: Vec<Landmark>,
    /// The line in which the role has read `restored`. That of a typed role is in the SDK, and does not move with the role.
    #[serde(skip)]
    pub(crate) anchor: Option<u32>,
    /// The indices of the places that were matched with a call although another one may be right.
    #[serde(skip)]
    guesses: Vec<usize>,
    /// The ids of the places that were matched by their column alone, although a renamed variable would explain the call too.
    #[serde(skip)]
    contested: Vec<String>,
    /// The anchor does not move with the role, so an edit above the role hides a renamed variable's offset.
    #[serde(skip)]
    pub(crate) has_fixed_anchor: bool,
}

impl Landmarks {
    pub(crate) fn note_rebuild(&mut self) {
        for landmark in &mut self.known {
            landmark.is_stale = true;
        }
    }

    /// The ids of the places of other builds that no call has been matched with.
    pub(crate) fn missing(&self, kind: &str) -> impl Iterator<Item = &String> {
        self.known.iter().filter(move |it| it.is_stale && it.kind == kind).map(|it| &it.id)
    }

    /// Whether a guess may be wrong. It is right if all places in its column have moved by the same number of lines.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.guesses.iter().map(|at| &self.known[*at]).any(|guess| {
            self.known.iter().any(|it| it.kind == guess.kind && it.column == guess.column && it.shift != guess.shift)
        })
    }

    /// Whether the call that got this id may be an edited line of another place.
    pub(crate) fn is_contested(&self, id: &str) -> bool {
        self.contested.iter().any(|it| it == id)
    }

    /// The id of a place, and whether it is new.
    pub(crate) fn identify(&mut self, kind: &str, location: &Location) -> (String, bool) {
        let (file, line, column) = (location.file(), location.line(), location.column());
        let is_here = |it: &&Landmark| (it.line, it.column) == (line, column) && it.file == file && it.kind == kind;
        if let Some(same) = self.known.iter().filter(|it| !it.is_stale).find(is_here) {
            return (same.id.clone(), false);
        }
        let offset = self.anchor.map(|anchor| i64::from(line) - i64::from(anchor));
        let here = |id| Landmark {
            id,
            kind: kind.to_owned(),
            file: file.to_owned(),
            line,
            column,
            offset,
            is_stale: false,
            shift: None,
        };
        if let Some(at) = self.recognise(kind, column, offset) {
            let moved = &mut self.known[at];
            let shift = Some(offset.unwrap_or(0) - moved.offset.unwrap_or(0));
            *moved = Landmark { shift, ..here(moved.id.clone()) };
            return (moved.id.clone(), false);
        }
        // The checkpoints of release 0.4 and earlier know a place only by its position.
        let mut id = location.to_string();
        while self.known.iter().any(|it| it.id == id && it.kind == kind) {
            id.push('\'');
        }
        if self.known.len() < REMEMBERED_SITES {
            self.known.push(here(id.clone()));
        }
        (id, true)
    }

    /// Finds a place among those of other builds. Comments and moved code keep its column, and a renamed variable keeps its offset.
    fn recognise(&mut self, kind: &str, column: u32, offset: Option<i64>) -> Option<usize> {
        let mut stale = self.known.iter().enumerate().filter(|(_, it)| it.is_stale && it.kind == kind);
        let same_offset = stale.clone().find(|(_, it)| it.offset == offset).map(|(at, _)| at);
        if offset.is_none() {
            return same_offset.or_else(|| Some(stale.find(|(_, it)| it.column == column)?.0));
        }
        let aligned: Vec<_> = stale.filter(|(_, it)| it.column == column).collect();
        let blocks = aligned.chunk_by(|(_, one), (_, next)| one.line.abs_diff(next.line) <= BLOCK_LINES);
        let heads: Vec<_> = blocks.map(|block| block[0]).collect();
        let exact = heads.iter().find(|(_, it)| it.offset == offset);
        if let (None, Some(&(first, _))) = (exact, heads.first()) {
            // An earlier call may have moved to the very line of a later one, and taken its place.
            let is_overtaken =
                self.known[first..].iter().any(|it| it.shift.is_some() && it.kind == kind && it.column == column);
            self.guesses.extend((heads.len() > 1 || is_overtaken).then_some(first));
            if same_offset.is_some() || self.has_fixed_anchor {
                self.contested.push(self.known[first].id.clone());
            }
        }
        exact.or(heads.first()).map(|(at, _)| *at).or(same_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn draw(landmarks: &mut Landmarks) -> String {
        landmarks.identify("draw", Location::caller()).0
    }

    #[test]
    fn a_rebuilt_role_finds_its_places_and_skips_a_guarded_one() {
        let landmarks = &mut Landmarks::default();
        let early = draw(landmarks);
        landmarks.anchor = Some(line!());
        let guarded = draw(landmarks);
        let one = draw(landmarks);
        let two = draw(landmarks);
        let first = [early, one, two];

        landmarks.note_rebuild();
        landmarks.anchor = None;
        let renamed = draw(landmarks);
        landmarks.anchor = Some(line!());
        // These two lines give the first draw
        // the offset of the second.
        let one = draw(landmarks);
        let two = draw(landmarks);
        assert_eq!([renamed, one, two], first);
        assert_eq!(landmarks.missing("draw").collect::<Vec<_>>(), [&guarded]);
        assert!(!landmarks.is_ambiguous());
    }

    #[test]
    fn places_that_move_together_are_found_or_reported_but_never_swapped() {
        let role = |landmarks: &mut Landmarks, added_lines: u32| {
            landmarks.note_rebuild();
            landmarks.anchor = Some(100 - added_lines);
            let one = draw(landmarks);
            // Three added lines give the first draw
            // the offset of the second.
            let two = draw(landmarks);
            [one, two]
        };
        for added_lines in 0..6 {
            let landmarks = &mut Landmarks::default();
            let is_same = role(landmarks, 0) == role(landmarks, added_lines);
            assert_eq!(landmarks.is_ambiguous(), added_lines == 3);
            assert!(is_same || landmarks.is_ambiguous());
        }
    }
}
