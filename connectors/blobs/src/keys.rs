//! Creates and loads the data keys with which blobs are encrypted. Each is stored in `keys/`, wrapped (encrypted) by a root key, and is
//! wrapped again when the agents' root key changes.
//!
//! A wrapping is called `KEY-CLUSTER-RANDOM`. One that an earlier release wrote, `KEY-RANDOM`, names no cluster.
//!
//! Invariants
//! * a cluster writes blobs only with a data key of its own, which is durable before a blob uses it;
//! * a cluster removes only its own wrappings, and only once all of its agents use a later root key;
//! * an agent removes only wrappings that it had listed before it wrote a new one, so one remains however agents race.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_net::encryption::{self, Cipher, DataKey};
use tokio::io::AsyncReadExt;
use tokio::sync::{OnceCell, watch};
use tokio::time::timeout;

use super::{Blobs, cluster_directory, describe};

const KEYS: &str = "keys";
/// Far above the size of a wrapped key.
const MAX_KEY_BYTES: u64 = 1 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Another agent may have added a data key, or may have failed to wrap one.
const RECHECK_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct Keys {
    /// The data keys that this process has unwrapped, by id.
    unwrapped: tokio::sync::Mutex<BTreeMap<String, Cipher>>,
    for_writing: OnceCell<Cipher>,
    /// The fingerprints of the root keys that the cluster's agents use. An empty one stands for agents whose key is unknown.
    in_use: watch::Sender<BTreeSet<String>>,
    /// Why the wrappings are not up to date.
    problem: Mutex<String>,
}

/// A file of the `keys/` directory.
struct Wrapping {
    name: String,
    text: Vec<u8>,
}

impl Wrapping {
    fn key(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    fn cluster(&self) -> Option<&str> {
        Some(self.name.split_once('-')?.1.split_once('-')?.0)
    }

    fn is_by(&self, root: &str) -> bool {
        DataKey::root_of(&self.text) == Some(root)
    }
}

/// The error for a data key that none of this process's root keys unwraps.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Locked(String);

impl Blobs {
    /// Records the fingerprints of the root keys that the cluster's agents use, as the leader reports them.
    pub fn set_keys_in_use(&self, fingerprints: Vec<String>) {
        let mut now = BTreeSet::from_iter(fingerprints);
        // A leader of an earlier release reports none.
        now.extend(now.is_empty().then(String::new));
        self.0.keys.in_use.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
    }

    /// Why this agent's root key may not unwrap all of the cluster's data keys yet; empty if it does.
    pub fn key_problem(&self) -> String {
        self.0.keys.problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Keeps the cluster's data keys wrapped by the root keys that its agents use, until this future is dropped.
    pub async fn follow_keys(self) {
        let (mut in_use, mut pause) = (self.0.keys.in_use.subscribe(), RECHECK_INTERVAL);
        loop {
            let fingerprints = in_use.borrow_and_update().clone();
            if let Some(cluster) = self.0.cluster.get() {
                let problem = self.rewrap(cluster, &fingerprints).await.err().map(|error| describe(&error));
                if let Some(error) = problem.as_ref().filter(|it| **it != self.key_problem()) {
                    tracing::warn!(error, "cannot rewrap the blob store's keys; will retry");
                }
                pause = if problem.is_some() { RETRY_INTERVAL } else { RECHECK_INTERVAL };
                *self.0.keys.problem.lock().unwrap_or_else(PoisonError::into_inner) = problem.unwrap_or_default();
            }
            drop(timeout(pause, in_use.changed()).await);
        }
    }

    /// Wraps the data keys of the cluster with this identity by the first root key too. Removes nothing.
    pub async fn add_wrappings(&self, cluster: &[u8]) -> io::Result<()> {
        self.rewrap(&cluster_directory(cluster), &BTreeSet::new()).await
    }

    async fn rewrap(&self, cluster: &str, in_use: &BTreeSet<String>) -> io::Result<()> {
        let roots = encryption::fingerprints();
        let Some((current, earlier)) = roots.split_first() else { return Ok(()) };
        let is_rotated = in_use.len() == 1 && in_use.contains(current);
        let stored = self.wrappings().await?;
        // Any cluster may have blobs under a key that names none.
        let needed = stored.iter().filter(|it| it.cluster().is_none_or(|owner| owner == cluster));
        let keys: BTreeMap<&str, DataKey> =
            needed.filter_map(|it| Some((it.key(), DataKey::open(&it.text).ok()?))).collect();
        let locked = stored.iter().find(|it| it.cluster() == Some(cluster) && !keys.contains_key(it.key()));
        let locked = locked.and_then(|it| DataKey::open(&it.text).err());
        for (id, key) in keys {
            let own: Vec<&Wrapping> =
                stored.iter().filter(|it| it.key() == id && it.cluster() == Some(cluster)).collect();
            if is_rotated && own.iter().any(|it| earlier.iter().any(|root| root != current && it.is_by(root))) {
                self.store_wrapping(cluster, &key, current).await?;
                // A root key that this agent lacks may be a later one.
                for obsolete in own.iter().filter(|it| roots.iter().any(|root| it.is_by(root))) {
                    self.0.backend.remove(&format!("{KEYS}/{}", obsolete.name)).await?;
                }
                continue;
            }
            for root in roots.iter().filter(|root| *root == current || in_use.contains(*root)) {
                if !own.iter().any(|it| it.is_by(root) && DataKey::open(&it.text).is_ok()) {
                    self.store_wrapping(cluster, &key, root).await?;
                }
            }
        }
        locked.map_or(Ok(()), |error| Err(io::Error::other(format!("a data key cannot be unwrapped: {error}"))))
    }

    /// The data key with this id. Any cluster's wrapping will do.
    pub(super) async fn key(&self, id: &str) -> io::Result<Cipher> {
        let mut keys = self.0.keys.unwrapped.lock().await;
        if let Some(cipher) = keys.get(id) {
            return Ok(cipher.clone());
        }
        let mut failure =
            io::Error::other(format!("the blob is encrypted, and the store lacks its `{KEYS}/` directory"));
        // A missing key must not look like a missing blob.
        let stored = self.wrappings().await.map_err(|error| io::Error::other(describe(&error)))?;
        for wrapping in stored.iter().filter(|it| it.key() == id) {
            match DataKey::open(&wrapping.text) {
                Ok(key) => return Ok(keys.entry(id.to_owned()).or_insert(key.cipher).clone()),
                Err(error) => failure = io::Error::other(Locked(error.to_string())),
            }
        }
        Err(failure)
    }

    pub(super) async fn key_for_writing(&self) -> io::Result<Cipher> {
        self.0.keys.for_writing.get_or_try_init(|| self.own_key()).await.cloned()
    }

    /// A data key that no other cluster has, which is created if there is none.
    async fn own_key(&self) -> io::Result<Cipher> {
        let (cluster, stored) = (self.cluster_path(), self.wrappings().await?);
        let is_shared = |id: &str| stored.iter().any(|it| it.key() == id && it.cluster() != Some(cluster));
        if let Some(key) = stored.iter().filter(|it| !is_shared(it.key())).find_map(|it| DataKey::open(&it.text).ok()) {
            return Ok(key.cipher);
        }
        let key = DataKey::create()?.ok_or_else(|| io::Error::other("encryption is off"))?;
        let in_use = self.0.keys.in_use.borrow().clone();
        for (position, root) in encryption::fingerprints().iter().enumerate() {
            if position == 0 || in_use.contains(root) || in_use.contains("") {
                self.store_wrapping(cluster, &key, root).await?;
            }
        }
        Ok(key.cipher)
    }

    /// Every complete wrapping, of all clusters.
    async fn wrappings(&self) -> io::Result<Vec<Wrapping>> {
        let (mut stored, mut seen) = (Vec::new(), BTreeSet::new());
        loop {
            let mut is_complete = true;
            for name in self.0.backend.list(KEYS).await? {
                if name.contains('.') || !seen.insert(name.clone()) {
                    continue;
                }
                match self.0.backend.read(&format!("{KEYS}/{name}")).await {
                    // Another agent has replaced it, so the listing may lack its successor.
                    Err(error) if error.kind() == ErrorKind::NotFound => is_complete = false,
                    from => {
                        let mut text = Vec::new();
                        from?.take(MAX_KEY_BYTES).read_to_end(&mut text).await?;
                        stored.push(Wrapping { name, text });
                    }
                }
            }
            if is_complete {
                return Ok(stored);
            }
        }
    }

    async fn store_wrapping(&self, cluster: &str, key: &DataKey, root: &str) -> io::Result<()> {
        let text = key.wrapped_by(root).ok_or_else(|| io::Error::other(format!("this process lacks key {root}")))?;
        let path = format!("{KEYS}/{}-{cluster}-{:016x}", key.cipher.id(), rand::random::<u64>());
        self.0.backend.write_text(&path, text).await
    }
}
