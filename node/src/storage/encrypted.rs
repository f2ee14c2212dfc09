//! Wraps the node's key-value storage, a `Disk`, to encrypt every value. Its keys stay readable, and hold only indexes, numbers and hashes.
//!
//! A value is bound to its table and key. Its plaintext ends with a byte that tells whether it is compressed. An empty value stays empty.

use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use rekindle_net::encryption::Cipher;

use super::{Disk, Durability, FrozenTable, Op, Span, Table, Visit};

const UNCOMPRESSED: u8 = 0;
const DEFLATED: u8 = 1;
/// The database cannot compress ciphertext. A smaller record of the history gains too little on its own to pay for the compressor's setup.
const MIN_COMPRESSED_BYTES: usize = 4 << 10;

pub(super) struct EncryptedDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) cipher: Cipher,
}

fn place(table: Table, key: &[u8]) -> Vec<u8> {
    let table = match table {
        Table::Meta => b"m",
        Table::Log => b"l",
        Table::Snapshot => b"s",
    };
    [&table[..], key].concat()
}

fn encrypt(cipher: &Cipher, table: Table, key: &[u8], value: &[u8]) -> io::Result<Bytes> {
    if value.is_empty() {
        return Ok(Bytes::new());
    }
    if table != Table::Meta || value.len() < MIN_COMPRESSED_BYTES {
        return Ok(cipher.encrypt(&place(table, key), &[value, &[UNCOMPRESSED][..]]).into());
    }
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(value)?;
    let deflated = encoder.finish()?;
    Ok(cipher.encrypt(&place(table, key), &[&deflated[..], &[DEFLATED][..]]).into())
}

fn decrypt(cipher: &Cipher, table: Table, key: &[u8], record: &[u8]) -> io::Result<Vec<u8>> {
    if record.is_empty() {
        return Ok(Vec::new());
    }
    let mut data = cipher.decrypt(&place(table, key), record)?;
    if data.pop() != Some(DEFLATED) {
        return Ok(data);
    }
    let mut value = Vec::new();
    DeflateDecoder::new(&data[..]).read_to_end(&mut value)?;
    Ok(value)
}

/// Passes the plaintext of the pairs that `scan` finds to `visit`.
fn scan_decrypted(
    cipher: &Cipher,
    table: Table,
    visit: Visit<'_>,
    scan: impl FnOnce(Visit<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut outcome = Ok(());
    scan(&mut |key: &[u8], record: &[u8]| match decrypt(cipher, table, key, record) {
        Ok(value) => visit(key, &value),
        Err(error) => {
            outcome = Err(error);
            ControlFlow::Break(())
        }
    })?;
    outcome
}

impl Disk for EncryptedDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let mut encrypted = Vec::with_capacity(ops.len());
        for op in ops {
            encrypted.push(match op {
                Op::Put { table, key, value } => {
                    Op::Put { table: *table, key: key.clone(), value: encrypt(&self.cipher, *table, key, value)? }
                }
                Op::Delete { .. } | Op::DeleteRange { .. } => op.clone(),
            });
        }
        self.disk.write(&encrypted, durability)
    }

    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        let mut encrypted = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            encrypted.push((key.clone(), encrypt(&self.cipher, table, key, value)?));
        }
        self.disk.ingest(table, &encrypted)
    }

    fn reclaim(&self, table: Table, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.disk.reclaim(table, from, to)
    }

    fn scrub(&self, spans: &[Span]) -> io::Result<bool> {
        self.disk.scrub(spans)
    }

    fn hash_key(&self) -> Option<[u8; 32]> {
        Some(self.cipher.derive("rekindle hashes in keys"))
    }

    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        let frozen = Arc::clone(&self.disk).freeze(table)?;
        Ok(Box::new(EncryptedTable { frozen, cipher: self.cipher.clone(), table }))
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.disk.get(table, key)?.map(|record| decrypt(&self.cipher, table, key, &record)).transpose()
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        scan_decrypted(&self.cipher, table, visit, |visit| self.disk.scan(table, from, to, visit))
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let Some((key, record)) = self.disk.last(table)? else { return Ok(None) };
        let value = decrypt(&self.cipher, table, &key, &record)?;
        Ok(Some((key, value)))
    }
}

struct EncryptedTable {
    frozen: Box<dyn FrozenTable>,
    cipher: Cipher,
    table: Table,
}

impl FrozenTable for EncryptedTable {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.frozen.get(key)?.map(|record| decrypt(&self.cipher, self.table, key, &record)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        scan_decrypted(&self.cipher, self.table, visit, |visit| self.frozen.scan(from, to, visit))
    }
}
