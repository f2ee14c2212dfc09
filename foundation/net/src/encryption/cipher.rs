//! Encrypts records and streams with AES-256-GCM.
//!
//! A record is its ciphertext, the tag and a random salt. The salt derives a key for this record alone, so no nonce repeats under a key,
//! however many records a store writes and whatever state it is restored to.

use std::{fmt, io};

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const SALT_BYTES: usize = 24;
const OVERHEAD_BYTES: usize = SALT_BYTES + ring::aead::MAX_TAG_LEN;
/// The most plaintext in one frame.
pub const FRAME_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Cipher(pub(super) [u8; 32]);

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher(not shown)")
    }
}

impl Cipher {
    /// Encrypts the concatenation of `parts`. The record decrypts only at the same `place`.
    ///
    /// # Panics
    /// Above 64 GiB.
    pub fn encrypt(&self, place: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = rand::random();
        let mut record = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + OVERHEAD_BYTES);
        for part in parts {
            record.extend_from_slice(part);
        }
        let (key, nonce) = self.for_record(&salt);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(place), &mut record).expect("a record is small");
        record.extend_from_slice(tag.as_ref());
        record.extend_from_slice(&salt);
        record
    }

    /// Fails if the record has changed, or belongs to another place.
    pub fn decrypt(&self, place: &[u8], record: &[u8]) -> io::Result<Vec<u8>> {
        let (encrypted, salt) = record.split_last_chunk::<SALT_BYTES>().ok_or_else(damaged)?;
        let (key, nonce) = self.for_record(salt);
        let mut data = encrypted.to_vec();
        let length = key.open_in_place(nonce, Aad::from(place), &mut data).map_err(|_| damaged())?.len();
        data.truncate(length);
        Ok(data)
    }

    /// An independent key for another purpose.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        blake3::derive_key(purpose, &self.0)
    }

    /// A public name for this key, in 16 hex digits.
    pub fn id(&self) -> String {
        blake3::Hash::from(self.derive("rekindle key id")).to_hex().chars().take(16).collect()
    }

    fn for_record(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, blake3::keyed_hash(&self.0, salt).as_bytes()).expect("32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an encrypted record is damaged")
}

/// A stream of records, each after its length in 4 bytes. The content's own checksum must detect a missing end.
#[derive(Clone, Debug)]
pub struct Frames {
    cipher: Cipher,
    name: String,
    count: u64,
}

impl Frames {
    pub fn new(cipher: Cipher, name: &str) -> Self {
        Frames { cipher, name: name.to_owned(), count: 0 }
    }

    /// The next frame, for at most [`FRAME_BYTES`].
    pub fn encrypt(&mut self, data: &[u8]) -> Vec<u8> {
        let place = self.next_place();
        let record = self.cipher.encrypt(&place, &[data]);
        [&u32::try_from(record.len()).unwrap_or(u32::MAX).to_le_bytes()[..], &record[..]].concat()
    }

    /// The length of the record that follows the first 4 bytes of a frame.
    pub fn length(prefix: &[u8]) -> io::Result<u64> {
        let length = u32::from_le_bytes(prefix.try_into().map_err(|_| damaged())?);
        if length as usize > FRAME_BYTES + OVERHEAD_BYTES { Err(damaged()) } else { Ok(length.into()) }
    }

    /// Decrypts the record of the next frame.
    pub fn decrypt(&mut self, record: &[u8]) -> io::Result<Vec<u8>> {
        let place = self.next_place();
        self.cipher.decrypt(&place, record)
    }

    fn next_place(&mut self) -> Vec<u8> {
        self.count += 1;
        [&self.count.to_le_bytes()[..], self.name.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_decrypts_only_unchanged_at_its_place_and_with_its_key() {
        let cipher = Cipher([1; 32]);
        let record = cipher.encrypt(b"here", &[b"ab", b"c"]);
        assert_eq!(cipher.decrypt(b"here", &record).expect("intact"), b"abc");
        assert_ne!(cipher.encrypt(b"here", &[b"abc"])[..3 + 16], record[..3 + 16]);
        assert!(cipher.decrypt(b"there", &record).is_err());
        assert!(Cipher([2; 32]).decrypt(b"here", &record).is_err());
        for at in 0..record.len() {
            let mut changed = record.clone();
            changed[at] ^= 1;
            assert!(cipher.decrypt(b"here", &changed).is_err());
            assert!(cipher.decrypt(b"here", &record[..at]).is_err());
        }
    }

    #[test]
    fn frames_cannot_be_reordered_or_moved_to_another_stream() {
        let stream = |name| Frames::new(Cipher([1; 32]), name);
        let mut writer = stream("a");
        let (first, second) = (writer.encrypt(b"1"), writer.encrypt(b"2"));
        assert_eq!(stream("a").decrypt(&first[4..]).expect("in order"), b"1");
        assert!(stream("a").decrypt(&second[4..]).is_err());
        assert!(stream("b").decrypt(&first[4..]).is_err());
    }
}
