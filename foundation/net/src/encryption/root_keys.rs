//! Loads this process's root keys for encryption at rest, and wraps each store's data key with them. Also creates and rotates key files.
//!
//! A key file has one root key per line, in 64 hex digits. The first wraps data keys, and the others only unwrap them. A wrapped key is
//! text too: the root key's id, and the encrypted data key in hex.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use rekindle_files::{Links, UserFile};

use super::Cipher;
use crate::secret::{SecretError, read_private, variables};

/// In place of a fingerprint: the process does not encrypt.
pub const NO_KEY: &str = "none";
const FINGERPRINT_BYTES: usize = 16;
const WRAPPED_PLACE: &[u8] = b"data key";
const EXPECTED: &str = "encryption key: 64 hex digits per line, as `rekindle cluster key create` writes them";

static SOURCE: OnceLock<KeySource> = OnceLock::new();
static ROOT_KEYS: OnceLock<Result<Vec<Cipher>, KeyError>> = OnceLock::new();

#[derive(Debug)]
pub enum KeySource {
    /// An absolute path.
    File(PathBuf),
    /// A shell command that prints what a key file holds.
    Command(String),
}

/// The root key is missing, wrong or unreadable.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct KeyError(String);

impl From<KeyError> for io::Error {
    fn from(error: KeyError) -> Self {
        io::Error::other(error.0)
    }
}

/// Turns encryption on for every store that this process opens. Only the first call counts.
pub fn configure(source: KeySource) {
    drop(SOURCE.set(source));
}

pub fn is_enabled() -> bool {
    SOURCE.get().is_some()
}

/// The environment variable that gives a child process the same keys.
pub fn variable() -> Option<(&'static str, OsString)> {
    SOURCE.get().map(|source| match source {
        KeySource::File(path) => (variables::KEY_FILE, path.into()),
        KeySource::Command(command) => {
            (variables::KEY_COMMAND, in_directory(&std::env::current_dir().unwrap_or_default(), command))
        }
    })
}

/// A child process may run in another directory, where the command's relative paths would name other files.
fn in_directory(directory: &Path, command: &str) -> OsString {
    // Under `sudo -u`, the process may be in a directory that its user cannot enter.
    if !directory.is_absolute() || !directory.join(".").is_dir() {
        return command.into();
    }
    let parts: Vec<&[u8]> = directory.as_os_str().as_bytes().split(|byte| *byte == b'\'').collect();
    let quoted = parts.join(&br"'\''"[..]);
    OsString::from_vec([&b"cd '"[..], &quoted[..], &b"' || exit\n"[..], command.as_bytes()].concat())
}

/// The public names of this process's root keys. The first key wraps data keys, and the others are earlier ones.
pub fn fingerprints() -> Vec<String> {
    root_keys().unwrap_or_default().iter().map(Cipher::id).collect()
}

/// The fingerprint of the root key that this process uses, or [`NO_KEY`].
pub fn fingerprint() -> String {
    root_keys().unwrap_or_default().first().map_or_else(|| NO_KEY.to_owned(), Cipher::id)
}

/// Reads the root keys now, if encryption is on. Blocks.
pub fn load() -> Result<(), KeyError> {
    root_keys().map(drop)
}

fn root_keys() -> Result<&'static [Cipher], KeyError> {
    let Some(source) = SOURCE.get() else { return Ok(&[]) };
    let loaded = ROOT_KEYS.get_or_init(|| match source {
        KeySource::File(path) => read_file(path),
        KeySource::Command(command) => fetch(command),
    });
    loaded.as_deref().map_err(KeyError::clone)
}

fn read_file(path: &Path) -> Result<Vec<Cipher>, KeyError> {
    let malformed = || SecretError::Malformed { path: path.to_owned(), expected: EXPECTED };
    let keys = read_private(path, malformed).and_then(|text| parse(&text).ok_or_else(malformed));
    keys.map_err(|error| KeyError(error.to_string()))
}

fn fetch(command: &str) -> Result<Vec<Cipher>, KeyError> {
    let output = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| KeyError(format!("cannot run --key-command: {error}")))?;
    if !output.status.success() {
        return Err(KeyError(format!("--key-command failed with {}", output.status)));
    }
    parse(&output.stdout).ok_or_else(|| KeyError(format!("--key-command printed no {EXPECTED}")))
}

fn parse(text: &[u8]) -> Option<Vec<Cipher>> {
    let words = std::str::from_utf8(text).ok()?.split_whitespace();
    let keys: Option<Vec<Cipher>> = words.map(|word| Some(Cipher(blake3::Hash::from_hex(word).ok()?.into()))).collect();
    keys.filter(|keys| !keys.is_empty())
}

/// Writes a new file with a random root key, and returns the key's id.
pub fn create_key_file(path: &Path) -> io::Result<String> {
    let key = Cipher(rand::random());
    let mut file = rekindle_files::create_new(path)?;
    writeln!(file, "{}", hex::encode(key.0))?;
    file.sync_all()?;
    rekindle_files::sync_parent(path)?;
    Ok(key.id())
}

/// Puts a new root key before those in a file, and returns its id.
pub fn rotate_key_file(path: &Path) -> io::Result<String> {
    let _lock = rekindle_files::lock_for_edit(path)?;
    let (key, earlier) = (Cipher(rand::random()), read_file(path)?);
    let text: String = std::iter::once(&key).chain(&earlier).map(|key| hex::encode(key.0) + "\n").collect();
    rekindle_files::rewrite(path, &text, UserFile::Private)?;
    Ok(key.id())
}

/// The key of one store.
#[derive(Debug)]
pub struct DataKey {
    pub cipher: Cipher,
    /// Wrapped by the first root key. A store that holds another text replaces it, which completes a rotation.
    pub wrapped: String,
}

impl DataKey {
    pub(super) const WRAPPED_BYTES: usize = 160;

    /// A random key; `None` if encryption is off.
    pub fn create() -> Result<Option<Self>, KeyError> {
        Ok(root_keys()?.first().map(|root| Self::wrap(root, Cipher(rand::random()))))
    }

    /// Unwraps a stored key. An error completes a sentence that names the store.
    pub fn open(wrapped: &[u8]) -> Result<Self, KeyError> {
        Self::open_with(root_keys()?, wrapped)
    }

    /// The fingerprint of the root key that has wrapped a stored key.
    pub fn root_of(wrapped: &[u8]) -> Option<&str> {
        std::str::from_utf8(wrapped.get(..FINGERPRINT_BYTES)?).ok()
    }

    /// This key, wrapped by the root key with this fingerprint; `None` if this process lacks that.
    pub fn wrapped_by(&self, fingerprint: &str) -> Option<String> {
        let root = root_keys().ok()?.iter().find(|root| root.id() == fingerprint)?;
        Some(Self::wrap(root, self.cipher.clone()).wrapped)
    }

    /// The key that a file holds. If encryption is on, this creates or rewraps it; the caller must exclude other processes.
    pub fn of_file(path: &Path) -> io::Result<Option<Cipher>> {
        let stored = match rekindle_files::read(path, Self::WRAPPED_BYTES as u64, Links::Refused) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read?),
        };
        let key = match &stored {
            Some(stored) => Some(Self::open(stored)?),
            None => Self::create()?,
        };
        let Some(key) = key else { return Ok(None) };
        if stored.as_deref() != Some(key.wrapped.as_bytes()) {
            rekindle_files::replace(path, key.wrapped.as_bytes())?;
        }
        Ok(Some(key.cipher))
    }

    fn open_with(roots: &[Cipher], wrapped: &[u8]) -> Result<Self, KeyError> {
        let damaged = || KeyError("its data key is damaged".to_owned());
        let text = std::str::from_utf8(wrapped).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let text = text.filter(|text| text.len() == Self::WRAPPED_BYTES).ok_or_else(damaged)?;
        let (id, record) = text.split_at(FINGERPRINT_BYTES);
        let Some(position) = roots.iter().position(|root| root.id() == id) else {
            let given: Vec<String> = roots.iter().map(Cipher::id).collect();
            let given = if given.is_empty() { "no key".to_owned() } else { format!("only {}", given.join(", ")) };
            return Err(KeyError(format!(
                "it is encrypted with key {id}, and this process has {given}\n\
                 hint: pass that key with --key-file, --key-command or REKINDLE_KEY_FILE"
            )));
        };
        let record = hex::decode(record).map_err(|_| damaged())?;
        let key = roots[position].decrypt(WRAPPED_PLACE, &record).ok().and_then(|key| <[u8; 32]>::try_from(key).ok());
        let cipher = Cipher(key.ok_or_else(damaged)?);
        Ok(if position == 0 { DataKey { cipher, wrapped: text.to_owned() } } else { Self::wrap(&roots[0], cipher) })
    }

    fn wrap(root: &Cipher, cipher: Cipher) -> Self {
        let wrapped = format!("{}{}", root.id(), hex::encode(root.encrypt(WRAPPED_PLACE, &[&cipher.0[..]])));
        DataKey { cipher, wrapped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_command_does_not_need_a_directory_that_cannot_be_entered() {
        for directory in ["", "/dev/null/closed"] {
            assert_eq!(in_directory(Path::new(directory), "cat /etc/key"), "cat /etc/key");
        }
        assert_eq!(in_directory(Path::new("/"), "cat key"), "cd '/' || exit\ncat key");
    }

    #[test]
    fn a_rotation_rewraps_the_same_data_key() {
        let (old, new) = (Cipher([1; 32]), Cipher([2; 32]));
        let stored = DataKey::wrap(&old, Cipher([3; 32])).wrapped;
        let rotated = DataKey::open_with(&[new.clone(), old.clone()], stored.as_bytes()).expect("the old key is given");
        let again = DataKey::open_with(std::slice::from_ref(&new), rotated.wrapped.as_bytes()).expect("rewrapped");
        assert_eq!((again.cipher.0, again.wrapped), ([3; 32], rotated.wrapped));
        let error = DataKey::open_with(&[new], stored.as_bytes()).expect_err("a wrong key").to_string();
        assert!(error.contains(&format!("encrypted with key {}", old.id())), "{error}");
    }
}
