//! Finds the fields in which two JSON texts differ. The order of an object's keys is ignored. Numbers are compared as text, which keeps all
//! their digits.

use std::collections::BTreeMap;

use rekindle_model::printable::printable;
use serde_json::value::RawValue;

/// Below this depth, JSON is compared as text.
const MAX_DEPTH: usize = 64;

/// The place of a field in a value. Both texts are empty for the whole value.
#[derive(Clone, Default)]
pub(super) struct Path {
    /// Such as `.items[1].price`.
    pub(super) exact: String,
    /// The same without indices: `.items[].price`.
    pub(super) pattern: String,
    depth: usize,
}

impl Path {
    fn join(&self, exact: &str, pattern: &str) -> Path {
        Path { exact: self.exact.clone() + exact, pattern: self.pattern.clone() + pattern, depth: self.depth + 1 }
    }
}

/// A field with its text in each value that has it.
pub(super) struct Field<'a> {
    pub(super) path: Path,
    pub(super) before: Option<&'a [u8]>,
    pub(super) now: Option<&'a [u8]>,
}

/// A text that is not JSON is one field.
pub(super) fn fields<'a>(before: &'a [u8], now: &'a [u8]) -> Vec<Field<'a>> {
    let mut found = Vec::new();
    walk(Field { path: Path::default(), before: Some(before), now: Some(now) }, &mut found);
    found
}

fn walk<'a>(field: Field<'a>, found: &mut Vec<Field<'a>>) {
    if field.before == field.now {
        return;
    }
    match parts(&field) {
        Some(parts) => parts.into_iter().for_each(|part| walk(part, found)),
        None => found.push(field),
    }
}

/// The members of two objects, or the items of two arrays.
fn parts<'a>(field: &Field<'a>) -> Option<Vec<Field<'a>>> {
    if field.path.depth == MAX_DEPTH {
        return None;
    }
    let texts = [field.before?, field.now?];
    if let [Ok(before), Ok(now)] = texts.map(serde_json::from_slice::<BTreeMap<String, &'a RawValue>>) {
        let names = before.keys().chain(now.keys().filter(|name| !before.contains_key(*name)));
        let member = |name: &String| {
            let step = format!(".{}", printable(name));
            Field { path: field.path.join(&step, &step), before: text(before.get(name)), now: text(now.get(name)) }
        };
        return Some(names.map(member).collect());
    }
    let [Ok(before), Ok(now)] = texts.map(serde_json::from_slice::<Vec<&'a RawValue>>) else { return None };
    let item = |at: usize| Field {
        path: field.path.join(&format!("[{at}]"), "[]"),
        before: text(before.get(at)),
        now: text(now.get(at)),
    };
    Some((0..before.len().max(now.len())).map(item).collect())
}

fn text<'a>(value: Option<&&'a RawValue>) -> Option<&'a [u8]> {
    value.copied().map(|value| value.get().as_bytes())
}
