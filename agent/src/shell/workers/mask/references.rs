//! Describes which secrets the asterisks in a stored value stand for, so that a worker with the same secrets gets the value back unchanged.
//!
//! The description is a list of `LENGTH.CHECK`, one for each spelling of a secret. Each stands for every run of so many asterisks, unless it
//! ends in `@` and the distances of its places from the value's end. `CHECK` has 16 bits of the spelling's hash: enough to notice a changed
//! secret, and too few to reveal a strong one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write;

use super::Pattern;

/// Where a pattern begins in a value.
pub(super) type Place<'a> = (usize, &'a Pattern);

pub(super) fn name_of(spelling: &str) -> String {
    format!("{}.{:.4}", spelling.len(), blake3::hash(spelling.as_bytes()).to_hex())
}

/// Describes the places of the secrets that `masked` hides in `original`.
pub(super) fn describe(places: &[Place<'_>], (original, masked): (&[u8], &[u8]), patterns: &[Pattern]) -> String {
    let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (start, pattern) in places {
        groups.entry((Reverse(pattern.text.len()), pattern.name.as_str())).or_default().push(original.len() - start);
    }
    let short = groups.keys().map(|(_, name)| *name).collect::<Vec<_>>().join(",");
    if restore(&short, masked, patterns).as_deref() == Some(original) {
        return short;
    }
    let with_places = |((_, name), distances): (&(_, &str), &Vec<usize>)| {
        distances.iter().fold((*name).to_owned(), |mut text, distance| {
            let _ = write!(text, "@{distance}");
            text
        })
    };
    groups.iter().map(with_places).collect::<Vec<_>>().join(",")
}

/// The value with its secrets. `None` if one of them is not among the patterns.
pub(super) fn restore(description: &str, masked: &[u8], patterns: &[Pattern]) -> Option<Vec<u8>> {
    let mut value = masked.to_vec();
    for entry in description.split(',') {
        let mut parts = entry.split('@');
        let name = parts.next()?;
        let secret = patterns.iter().find(|pattern| pattern.name == name)?.text.as_bytes();
        let starts: Vec<usize> = if entry == name {
            memchr::memmem::find_iter(&value, &vec![b'*'; secret.len()]).collect()
        } else {
            parts.map(|distance| value.len().checked_sub(distance.parse().ok()?)).collect::<Option<_>>()?
        };
        for start in starts {
            value.get_mut(start..start + secret.len())?.copy_from_slice(secret);
        }
    }
    Some(value)
}
