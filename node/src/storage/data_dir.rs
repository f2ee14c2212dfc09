//! Claims and opens a node's data directory, and checks that it belongs to this cluster and node.
//!
//! The `IDENTITY` file names the cluster and node, and is written last when a directory is first used. A directory with
//! it must have an intact database; one without it holds nothing that was ever acknowledged.
//!
//! In an encrypted directory, that file begins with the wrapped data key, and the database has another name. Replacing the file thus
//! switches to the encrypted database, or to another root key, in one step.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rekindle_files::Links;
use rekindle_model::ids::NodeId;
use rekindle_net::encryption::{self, DataKey, KeyError};

use crate::error::StartError;
use crate::storage::encrypted::EncryptedDisk;
use crate::storage::free_space::Limits;
use crate::storage::records::RecordDisk;
use crate::storage::renewal::RenewableDisk;
use crate::storage::rocks::{self, Mode, OpenError, RocksDisk};
use crate::storage::{Disk, Durability, Op, Table, copy, removal};

const IDENTITY: &str = "IDENTITY";
/// The size limit of the identity file, many times its real size.
const IDENTITY_BYTES: u64 = 4 << 10;
const DATABASE: &str = "db";
const ENCRYPTED_DATABASE: &str = "encrypted-db";
/// Begins the line with the wrapped data key.
const KEY_PREFIX: &str = "encrypted ";
/// No node starts in a directory that has this file.
const RETIRED: &str = "RETIRED";
const FORMAT: &str = "rekindle data 1";

/// The cluster name and node id that a directory belongs to; `None` if it was never used.
pub(crate) fn known(folder: &Path) -> Result<Option<(String, NodeId)>, StartError> {
    let Some(text) = read(folder)? else { return Ok(None) };
    match parse(split_key(&text).1).and_then(|(cluster, node)| Some((cluster.to_owned(), NodeId(node.parse().ok()?)))) {
        Some(known) => Ok(Some(known)),
        None => Err(unreadable(folder)),
    }
}

/// Creates the directory with access for this user only, before anything is written to it.
pub(crate) fn claim(folder: &Path) -> io::Result<()> {
    rekindle_files::ensure_private_dir(folder, &[IDENTITY, DATABASE, ENCRYPTED_DATABASE], Links::Followed)
}

/// Opens the database in a data directory, or creates one if the directory was never used.
pub(crate) fn open(folder: &Path, cluster: &str, id: NodeId, limits: Limits) -> Result<Arc<dyn Disk>, StartError> {
    let io = |source| StartError::DataDir { path: folder.to_owned(), source };
    claim(folder).map_err(io)?;
    if folder.join(RETIRED).try_exists().map_err(io)? {
        return Err(StartError::Retired { path: folder.to_owned(), marker: folder.join(RETIRED) });
    }
    let own = text(cluster, id);
    let known = read(folder)?;
    let Some(known) = known else { return create(folder, &own, limits) };
    let (wrapped, known) = split_key(&known);
    check(folder, known, &own)?;
    let key = wrapped.map(|key| DataKey::open(key.as_bytes())).transpose().map_err(|error| key_error(folder, error))?;
    let disk = open_database(folder, key.as_ref(), Mode::Existing, limits)?;
    if let Some(key) = &key {
        if wrapped != Some(key.wrapped.as_str()) {
            write_identity(folder, &own, Some(key)).map_err(io)?;
        }
        rocks::remove(&folder.join(DATABASE)).map_err(io)?;
    }
    Ok(disk)
}

/// Begins to use a directory that has no identity file.
fn create(folder: &Path, own: &str, limits: Limits) -> Result<Arc<dyn Disk>, StartError> {
    let io = |source| StartError::DataDir { path: folder.to_owned(), source };
    let key = DataKey::create().map_err(|error| key_error(folder, error))?;
    let (wanted, other) = if key.is_some() { (ENCRYPTED_DATABASE, DATABASE) } else { (DATABASE, ENCRYPTED_DATABASE) };
    let open_empty = |name: &str| -> Result<RocksDisk, StartError> {
        let disk = RocksDisk::open(&folder.join(name), Mode::Create, limits).map_err(|error| refused(folder, error))?;
        if is_empty(&disk).map_err(io)? {
            return Ok(disk);
        }
        let reason = format!("`{IDENTITY}` is missing, but the database is in use");
        Err(StartError::Corrupt { path: folder.to_owned(), reason })
    };
    if folder.join(other).try_exists().map_err(io)? {
        open_empty(other)?;
    }
    let disk = open_empty(wanted)?;
    write_identity(folder, own, key.as_ref()).map_err(io)?;
    with_layers(disk, folder, key.as_ref(), limits)
}

/// Encrypts a directory that was used without a key, if this process has one. [`open`] then removes the plain database.
/// Returns whether it did.
pub(crate) fn encrypt(folder: &Path, cluster: &str, id: NodeId, limits: Limits) -> Result<bool, StartError> {
    let io = |source| StartError::DataDir { path: folder.to_owned(), source };
    let own = text(cluster, id);
    if !encryption::is_enabled() || read(folder)?.as_ref() != Some(&own) {
        return Ok(false);
    }
    let key = DataKey::create().map_err(|error| key_error(folder, error))?;
    let plain = open(folder, cluster, id, limits)?;
    // Another process may have encrypted it before this one had the lock.
    if read(folder)?.as_ref() != Some(&own) {
        return Ok(false);
    }
    tracing::info!("encrypting the data directory");
    rocks::remove(&folder.join(ENCRYPTED_DATABASE)).map_err(io)?;
    let encrypted = open_database(folder, key.as_ref(), Mode::Create, limits)?;
    for table in Table::ALL {
        copy(plain.as_ref(), encrypted.as_ref(), table, (&b""[..], &[u8::MAX][..])).map_err(io)?;
    }
    encrypted.write(&[], Durability::Synced).map_err(io)?;
    write_identity(folder, &own, key.as_ref()).map(|()| true).map_err(io)
}

fn open_database(
    folder: &Path,
    key: Option<&DataKey>,
    mode: Mode,
    limits: Limits,
) -> Result<Arc<dyn Disk>, StartError> {
    let disk = RocksDisk::open(&database_path(folder, key), mode, limits).map_err(|error| refused(folder, error))?;
    with_layers(disk, folder, key, limits)
}

fn database_path(folder: &Path, key: Option<&DataKey>) -> PathBuf {
    folder.join(if key.is_some() { ENCRYPTED_DATABASE } else { DATABASE })
}

fn with_layers(
    disk: RocksDisk,
    folder: &Path,
    key: Option<&DataKey>,
    limits: Limits,
) -> Result<Arc<dyn Disk>, StartError> {
    let cipher = key.map(|key| key.cipher.clone());
    let wrap = move |disk: RocksDisk| -> io::Result<Arc<dyn Disk>> {
        let mut disk: Arc<dyn Disk> = Arc::new(disk);
        if let Some(cipher) = cipher.clone() {
            disk = Arc::new(EncryptedDisk { disk, cipher });
        }
        Ok(Arc::new(RecordDisk::open(disk)?))
    };
    let disk =
        wrap(disk).map_err(|error| StartError::Corrupt { path: folder.to_owned(), reason: error.to_string() })?;
    let open = move |path: &Path, mode| wrap(RocksDisk::open(path, mode, limits).map_err(io::Error::other)?);
    let disk = RenewableDisk::new(disk, database_path(folder, key), Box::new(open), limits.low + limits.reserve);
    Ok(Arc::new(disk.map_err(|source| StartError::DataDir { path: folder.to_owned(), source })?))
}

/// Creates a node's data directory. `write` may write to the disk directly; the operations that it returns are then
/// applied atomically.
///
/// If this is interrupted, no node starts on the resulting directory.
pub(crate) fn fill(
    folder: &Path,
    cluster: &str,
    id: NodeId,
    write: impl FnOnce(&dyn Disk) -> io::Result<Vec<Op>>,
) -> Result<(), StartError> {
    let io = |source| StartError::DataDir { path: folder.to_owned(), source };
    check_unused(folder)?;
    let key = DataKey::create().map_err(|error| key_error(folder, error))?;
    claim(folder).map_err(io)?;
    let limits = Limits::of(rekindle_files::volume(folder).map_err(io)?.total, None);
    let disk = open_database(folder, key.as_ref(), Mode::Create, limits)?;
    // This marker makes the database non-empty, so no node adopts it while the identity file is missing.
    let begun = Bytes::from_static(b"unfinished");
    let end = Bytes::from_static(b"unfinished\0");
    disk.write(&[Op::Put { table: Table::Meta, key: begun.clone(), value: Bytes::new() }], Durability::Synced)
        .map_err(io)?;
    let whole = Op::DeleteRange { table: Table::Meta, from: begun, to: end };
    let last = write(disk.as_ref()).map_err(io)?.into_iter().chain([whole]).collect::<Vec<_>>();
    disk.write(&last, Durability::Synced).map_err(io)?;
    drop(disk);
    write_identity(folder, &text(cluster, id), key.as_ref()).map_err(io)
}

/// Keeps nodes from starting in a directory whose state continues in `successor`.
pub(crate) fn retire(folder: &Path, successor: &Path) -> io::Result<()> {
    let text =
        format!("The cluster was rebuilt from this directory into {}.\n", std::path::absolute(successor)?.display());
    rekindle_files::replace(&folder.join(RETIRED), text.as_bytes())
}

/// Refuses a directory that holds data of a node.
pub(crate) fn check_unused(folder: &Path) -> Result<(), StartError> {
    let has =
        |name| folder.join(name).try_exists().map_err(|source| StartError::DataDir { path: folder.to_owned(), source });
    if has(IDENTITY)? || has(DATABASE)? || has(ENCRYPTED_DATABASE)? {
        return Err(StartError::InUse { path: folder.to_owned() });
    }
    Ok(())
}

/// Rejects an invalid cluster name.
pub(crate) fn check_cluster(name: &str) -> Result<(), StartError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() || name.len() > 64 || !name.bytes().all(plain) {
        let reason = format!("`{name}` is not a valid cluster name: use 1 to 64 letters, digits, `.`, `_`, `-`");
        return Err(StartError::Config(reason));
    }
    Ok(())
}

fn read(folder: &Path) -> Result<Option<String>, StartError> {
    match rekindle_files::read_text(&folder.join(IDENTITY), IDENTITY_BYTES, Links::Refused) {
        Ok(known) => Ok(Some(known)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(String::new())),
        Err(source) => Err(StartError::DataDir { path: folder.to_owned(), source }),
    }
}

/// Splits the identity file into its wrapped key, if it has one, and the rest.
fn split_key(text: &str) -> (Option<&str>, &str) {
    let parts = text.strip_prefix(KEY_PREFIX).and_then(|rest| rest.split_once('\n'));
    parts.map_or((None, text), |(key, rest)| (Some(key), rest))
}

fn key_error(folder: &Path, reason: KeyError) -> StartError {
    StartError::Key { path: folder.to_owned(), reason }
}

fn text(cluster: &str, id: NodeId) -> String {
    format!("{FORMAT}\ncluster {cluster}\nnode {id}\n")
}

fn check(folder: &Path, known: &str, own: &str) -> Result<(), StartError> {
    if known == own {
        return Ok(());
    }
    let Some((cluster, node)) = parse(known) else { return Err(unreadable(folder)) };
    Err(StartError::Foreign { path: folder.to_owned(), cluster: cluster.to_owned(), node: node.to_owned() })
}

/// Parses the identity file into cluster name and node id.
fn parse(text: &str) -> Option<(&str, &str)> {
    let mut lines = text.lines();
    lines.next().filter(|format| *format == FORMAT)?;
    Some((lines.next()?.strip_prefix("cluster ")?, lines.next()?.strip_prefix("node ")?))
}

fn unreadable(folder: &Path) -> StartError {
    let reason = format!("`{IDENTITY}` cannot be read by this release");
    StartError::Corrupt { path: folder.to_owned(), reason }
}

fn refused(folder: &Path, error: OpenError) -> StartError {
    let path = folder.to_owned();
    match error {
        OpenError::Locked(_) => StartError::Locked { path },
        OpenError::Corrupt(reason) => StartError::Corrupt { path, reason },
        OpenError::Io(reason) => StartError::DataDir { path, source: io::Error::other(reason) },
    }
}

fn is_empty(disk: &dyn Disk) -> io::Result<bool> {
    for table in [Table::Meta, Table::Log, Table::Snapshot] {
        if disk.last(table)?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Writes the identity file atomically and durably.
fn write_identity(folder: &Path, own: &str, key: Option<&DataKey>) -> io::Result<()> {
    let first_line = key.map_or_default(|key| format!("{KEY_PREFIX}{}\n", key.wrapped));
    rekindle_files::replace(&folder.join(IDENTITY), (first_line + own).as_bytes())
}

/// Completes when the data directory has been deleted. Open files can still be written and synced after that, but are
/// lost when the process exits.
pub(crate) async fn removed(folder: &Path) {
    removal::removed(folder, IDENTITY).await;
}
