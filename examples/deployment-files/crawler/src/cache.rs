//! A fetcher's on-disk cache of responses.
//!
//! A fetcher that restarts after a crash gets the same jobs as before and must send the same pages: the parsers have processed them, and
//! the agent rejects a replayed message that differs. Fetching again cannot guarantee that, since pages change and servers fail. So each
//! response, including a failure, is stored *before* it is sent, and a replay reads it from here. The key is session, role and address:
//! nothing is shared with other crawls.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rekindle_examples::file::write_atomically;
use rekindle_examples::setting;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Longest part of a file name: file systems allow 255 bytes.
const NAME_LIMIT: usize = 200;

/// The responses that one fetcher has received in one session.
#[derive(Debug)]
pub(crate) struct Cache {
    folder: PathBuf,
}

impl Cache {
    /// The cache of a role, below the directory `CRAWL_CACHE` or the system's temporary directory.
    pub(crate) fn new(session: &str, role: &str) -> Self {
        let root =
            setting::text("CRAWL_CACHE").map_or_else(|| std::env::temp_dir().join("rekindle-crawler"), PathBuf::from);
        Self::within(&root, session, role)
    }

    fn within(root: &Path, session: &str, role: &str) -> Self {
        Self { folder: root.join(escaped(session)).join(escaped(role)) }
    }

    /// Returns the response cached under `key`. If there is none, calls `ask` and caches its result.
    pub(crate) fn remember<T, F>(&self, key: &str, ask: F) -> anyhow::Result<T>
    where
        T: Serialize + DeserializeOwned,
        F: FnOnce() -> anyhow::Result<T>,
    {
        let file = self.file(key);
        if let Some(answer) = std::fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok()) {
            return Ok(answer);
        }
        let answer = ask()?;
        create(file.parent().unwrap_or(&self.folder))
            .and_then(|()| write_atomically(&file, serde_json::to_string(&answer)?.as_bytes()))
            .with_context(|| format!("writing to the cache {}", file.display()))?;
        Ok(answer)
    }

    /// Deletes the cache, and leaves no empty directory behind.
    pub(crate) fn clear(self) -> anyhow::Result<()> {
        match std::fs::remove_dir_all(&self.folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("clearing the cache {}", self.folder.display()))
            }
            _ => {
                // The session's directory is removed with its last role, and the root with its last session. `remove_dir` fails unless the
                // directory is empty.
                for folder in self.folder.ancestors().skip(1).take(2) {
                    let _ = std::fs::remove_dir(folder);
                }
                Ok(())
            }
        }
    }

    /// The file for a key: the escaped key, split into directories if it is long.
    fn file(&self, key: &str) -> PathBuf {
        let name = escaped(key);
        let mut path = self.folder.clone();
        let mut rest = name.as_str();
        while let Some((head, tail)) = rest.split_at_checked(NAME_LIMIT) {
            path.push(head);
            rest = tail;
        }
        // No directory has this suffix, since an escaped name has no dot.
        path.push(format!("{rest}.json"));
        path
    }
}

/// Creates a directory. It retries, because a session that is ending may remove the root concurrently.
fn create(folder: &Path) -> std::io::Result<()> {
    let mut attempts = 0..10;
    loop {
        match std::fs::create_dir_all(folder) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && attempts.next().is_some() => {}
            result => return result,
        }
    }
}

/// The text as a file name: everything but letters and digits as `%` and two hexadecimal digits.
fn escaped(text: &str) -> String {
    text.bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("%{byte:02x}") })
        .collect()
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn asks_once_for_each_key() {
        let root = tempfile::tempdir().expect("a folder");
        let cache = Cache::within(root.path(), "s-1", "F1");
        let long = format!("/{}", "x".repeat(3 * NAME_LIMIT));
        for (number, key) in ["/", "/a", "/a/", "/%61", "/a?b=../..", &long[1..], &long].into_iter().enumerate() {
            assert_eq!(cache.remember(key, || Ok(number)).expect("asked"), number, "{key}");
            let again = Cache::within(root.path(), "s-1", "F1");
            assert_eq!(again.remember::<usize, _>(key, || bail!("asked again")).expect("remembered"), number, "{key}");
        }
    }

    #[test]
    fn sessions_and_roles_have_separate_caches() {
        let root = tempfile::tempdir().expect("a folder");
        for (number, (session, role)) in [("s-1", "F1"), ("s-1", "F2"), ("s-2", "F1")].into_iter().enumerate() {
            let cache = Cache::within(root.path(), session, role);
            assert_eq!(cache.remember("/", || Ok(number)).expect("asked"), number);
        }
    }

    #[test]
    fn an_error_is_not_cached() {
        let root = tempfile::tempdir().expect("a folder");
        let cache = Cache::within(root.path(), "s-1", "F1");
        assert!(cache.remember::<u32, _>("/", || bail!("no answer")).is_err());
        assert_eq!(cache.remember("/", || Ok(7)).expect("asked"), 7);
    }

    #[test]
    fn nothing_is_left_once_every_role_has_cleared_its_cache() {
        let root = tempfile::tempdir().expect("a folder");
        let caches = [("s-1", "F1"), ("s-1", "F2"), ("s-2", "F1")];
        let caches = caches.map(|(session, role)| Cache::within(root.path(), session, role));
        for cache in &caches {
            cache.remember("/", || Ok(1)).expect("asked");
        }
        let [first, second, other] = caches;
        first.clear().expect("cleared");
        assert_eq!(second.remember("/", || Ok(2)).expect("remembered"), 1);
        second.clear().expect("cleared");
        assert_eq!(std::fs::read_dir(root.path()).expect("a folder").count(), 1);
        other.clear().expect("cleared");
        assert!(!root.path().exists());
        Cache::within(root.path(), "s-1", "F1").clear().expect("nothing to clear");
    }
}
