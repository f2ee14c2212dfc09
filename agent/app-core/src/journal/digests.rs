//! The digests by which a replayed message is compared with the recorded one.

use std::collections::BTreeMap;

use rekindle_statemachine::apps::payload::Payload;

/// This many bytes at each end of a payload are hashed. The bytes between them get a checksum, which is many times faster.
const END_BYTES: usize = 32 << 10;

/// The digest of a payload. Without `covers_middle`, as at feature level 5, it ignores the middle of a large payload.
pub(crate) fn digest(payload: &Payload, covers_middle: bool) -> u64 {
    let (head, rest) = payload.data.split_at(payload.data.len().min(END_BYTES));
    let (middle, tail) = rest.split_at(rest.len().saturating_sub(END_BYTES));
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(payload.data.len() as u64).to_le_bytes()).update(head).update(tail);
    if covers_middle && !middle.is_empty() {
        hasher.update(&crc32fast::hash(middle).to_le_bytes());
    }
    u64::from_le_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}

/// The digest of a child's app, family sizes and input.
pub(crate) fn of_child(app: &str, sizes: &BTreeMap<String, u32>, input: &Payload) -> u64 {
    digest(&Payload::json(format!("{app} {sizes:?} {}", digest(input, true))), true)
}

/// Whether a payload with this `own` digest is the recorded one. The journal may be from feature level 5.
pub(crate) fn is_same(payload: &Payload, own: u64, recorded: u64) -> bool {
    own == recorded || digest(payload, false) == recorded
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
        assert!(is_same(&large(1), digest(&large(1), true), digest(&large(1), true)));
        assert!(!is_same(&large(2), digest(&large(2), true), digest(&large(1), true)));
    }

    #[test]
    fn a_digest_of_level_5_still_matches() {
        let released =
            blake3::Hasher::new().update(&200_000_u64.to_le_bytes()).update(&vec![7; 2 * END_BYTES]).finalize();
        let released = u64::from_le_bytes(*released.as_bytes().first_chunk().expect("32 bytes"));
        assert_eq!(digest(&large(1), false), released);
        assert!(is_same(&large(1), digest(&large(1), true), released));
    }
}
