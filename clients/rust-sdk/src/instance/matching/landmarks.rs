//! Gives the places that a checkpoint refers to ids that survive comments and moved code.

use std::fs::File;
use std::panic::Location;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

const REMEMBERED_SITES: usize = 512;
/// Calls in one column that are at most so many lines apart are in one block.
const BLOCK_LINES: u32 = 2;

/// Identifies the executable.
pub(crate) static BUILD: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    // Without the file, all builds count as one, and places are compared by position.
    let _ = File::open("/proc/self/exe").and_then(|file| hasher.update_reader(file).map(drop));
    crate::payload::digest(hasher.finalize().as_bytes())
});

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
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Landmarks {
    /// In the order of their first use.
    known: Vec<Landmark>,
    /// The line in which the role has read `restored`.
    #[serde(skip)]
    pub(crate) anchor: Option<u32>,
    /// A place has fitted several of another build equally well.
    #[serde(skip)]
    pub(crate) is_ambiguous: bool,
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

    /// The id of a place, and whether it is new.
    pub(crate) fn identify(&mut self, kind: &str, location: &Location) -> (String, bool) {
        let (file, line, column) = (location.file(), location.line(), location.column());
        let is_here = |it: &&Landmark| (it.line, it.column) == (line, column) && it.file == file && it.kind == kind;
        if let Some(same) = self.known.iter().filter(|it| !it.is_stale).find(is_here) {
            return (same.id.clone(), false);
        }
        let offset = self.anchor.map(|anchor| i64::from(line) - i64::from(anchor));
        let here =
            |id| Landmark { id, kind: kind.to_owned(), file: file.to_owned(), line, column, offset, is_stale: false };
        if let Some(at) = self.recognise(kind, column, offset) {
            let moved = &mut self.known[at];
            *moved = here(moved.id.clone());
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
        self.is_ambiguous |= exact.is_none() && heads.len() > 1;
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
        assert!(!landmarks.is_ambiguous);
    }
}
