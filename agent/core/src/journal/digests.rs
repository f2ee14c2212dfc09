//! Hashes messages and values, so that the journal can store only a digest and a replay can still be checked against it.

use std::collections::BTreeMap;

use rekindle_model::values::payload::{Payload, is_json};

/// This many bytes at each end of a payload are hashed. The bytes between them get a checksum, which is many times faster.
const END_BYTES: usize = 32 << 10;
/// JSON that is nested more deeply is compared as text.
const MAX_DEPTH: usize = 128;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

pub(crate) fn digest(payload: &Payload) -> u64 {
    hash_of(payload, true)
}

/// Without `covers_middle`, it ignores the middle of a large payload, as the journals of release 0.2.0 do.
fn hash_of(payload: &Payload, covers_middle: bool) -> u64 {
    let (head, rest) = payload.data.split_at(payload.data.len().min(END_BYTES));
    let (middle, tail) = rest.split_at(rest.len().saturating_sub(END_BYTES));
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(payload.data.len() as u64).to_le_bytes()).update(head).update(tail);
    if covers_middle && !middle.is_empty() {
        hasher.update(&crc32fast::hash(middle).to_le_bytes());
    }
    u64::from_le_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}

/// A digest of JSON that ignores the order in objects and arrays, because that of a map or a set differs between processes.
pub(crate) fn unordered(payload: &Payload) -> u64 {
    if !is_json(&payload.content_type) {
        return digest(payload);
    }
    // For each open bracket: the hash of its member's text before it, and the sum of the members that precede that one.
    let mut open = Vec::new();
    let (mut member, mut sum) = (0_u64, 0_u64);
    let (mut is_quoted, mut is_escaped) = (false, false);
    for &byte in &payload.data {
        let is_structure = !is_quoted && matches!(byte, b'{' | b'[' | b',' | b']' | b'}');
        is_quoted ^= byte == b'"' && !is_escaped;
        is_escaped = is_quoted && byte == b'\\' && !is_escaped;
        match byte {
            _ if !is_structure => member = (member.rotate_left(5) ^ u64::from(byte)).wrapping_mul(MULTIPLIER),
            b',' => sum = sum.wrapping_add(mix(std::mem::take(&mut member))),
            b'{' | b'[' if open.len() == MAX_DEPTH => return digest(payload),
            b'{' | b'[' => open.push((std::mem::take(&mut member), std::mem::take(&mut sum))),
            _ => {
                let content = mix(sum.wrapping_add(mix(member)) ^ u64::from(byte));
                (member, sum) = open.pop().unwrap_or_default();
                member = mix(member).wrapping_add(content);
            }
        }
    }
    member
}

/// The finaliser of `SplitMix64`. Without it, sums of similar members would collide.
fn mix(hash: u64) -> u64 {
    let hash = hash.wrapping_add(MULTIPLIER);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// The digest of a child's app, family sizes and input.
pub(crate) fn of_child(app: &str, sizes: &BTreeMap<String, u32>, input: &Payload) -> u64 {
    digest(&Payload::json(format!("{app} {sizes:?} {}", digest(input))))
}

/// Whether a payload with this `own` digest is the recorded one. The journal may be from feature level 5.
pub(crate) fn is_same(payload: &Payload, own: u64, recorded: u64) -> bool {
    own == recorded || hash_of(payload, false) == recorded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large(middle: u8) -> Payload {
        let mut data = vec![7; 200_000];
        data[100_000] = middle;
        Payload { content_type: String::new(), data: data.into() }
    }

    #[test]
    fn a_difference_in_the_middle_is_detected() {
        assert!(is_same(&large(1), digest(&large(1)), digest(&large(1))));
        assert!(!is_same(&large(2), digest(&large(2)), digest(&large(1))));
    }

    #[test]
    fn only_the_order_in_objects_and_arrays_is_ignored() {
        let of = |text: &str| unordered(&Payload::json(text));
        assert_eq!(of(r#"{"a":[1,{"x":2,"y":3}],"b":"\\"}"#), of(r#"{"b":"\\","a":[{"y":3,"x":2},1]}"#));
        let different = [
            r#"{"a":1,"b":2}"#,
            r#"{"a":2,"b":1}"#,
            r#"{"a":[1],"b":[2]}"#,
            r#"{"a":[2],"b":[1]}"#,
            r#""1,2""#,
            r#""2,1""#,
            r#"["\",1","2"]"#,
            r#"["\",2","1"]"#,
            "[[1,2],[3,4]]",
            "[[1,3],[2,4]]",
            "[1,1]",
            "[2,2]",
            "[1]",
            "[]",
            "{}",
            "12",
            "21",
        ];
        assert_eq!(std::collections::BTreeSet::from(different.map(of)).len(), different.len());
    }

    #[test]
    fn a_digest_of_level_5_still_matches() {
        let released =
            blake3::Hasher::new().update(&200_000_u64.to_le_bytes()).update(&vec![7; 2 * END_BYTES]).finalize();
        let released = u64::from_le_bytes(*released.as_bytes().first_chunk().expect("32 bytes"));
        assert_eq!(hash_of(&large(1), false), released);
        assert!(is_same(&large(1), digest(&large(1)), released));
    }
}
