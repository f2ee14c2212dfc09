//! Reads, reloads and replaces the secrets in a secret file. It has one, or the old and the new one during a rotation.
//!
//! A call carries all of them and is accepted if any one is known, so processes whose files share a secret can reach each other.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rekindle_files::UserFile;

use super::{ClusterSecret, SecretError, digits, file};

/// The most secrets in a file or on a call.
pub(super) const MAX_SECRETS: usize = 2;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Keyring {
    path: PathBuf,
    /// Oldest first, and never empty.
    secrets: RwLock<Arc<[ClusterSecret]>>,
}

impl Keyring {
    pub(super) fn read(path: &Path) -> Result<Self, SecretError> {
        Ok(Keyring { path: path.to_owned(), secrets: RwLock::new(read_all(path)?.into()) })
    }

    pub(super) fn secrets(&self) -> Arc<[ClusterSecret]> {
        Arc::clone(&self.secrets.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) async fn follow(self: Arc<Self>) {
        let mut last_error = None;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let keyring = Arc::clone(&self);
            let Ok(outcome) = tokio::task::spawn_blocking(move || keyring.reload()).await else { return };
            let error = outcome.err();
            if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
                tracing::warn!(error, "cannot reload the secret file; the previous secrets stay in use");
            }
            last_error = error;
        }
    }

    fn reload(&self) -> Result<(), String> {
        let (old, new) = (self.secrets(), read_all(&self.path).map_err(|error| error.to_string())?);
        let is_known = |secret: &ClusterSecret| old.iter().any(|known| known.is(secret.digits()));
        // A wrong file would cut this process off from the cluster.
        if !new.iter().any(is_known) {
            return Err(format!("{} has none of the secrets in use; restart to switch to it", self.path.display()));
        }
        if new.len() != old.len() || !new.iter().all(is_known) {
            tracing::info!(secrets = new.len(), "reloaded the secret file");
            *self.secrets.write().unwrap_or_else(PoisonError::into_inner) = new.into();
        }
        Ok(())
    }
}

/// The secrets in a file, oldest first. There is at least one.
pub fn read_all(path: &Path) -> Result<Vec<ClusterSecret>, SecretError> {
    let malformed = || SecretError::Malformed {
        path: path.to_owned(),
        expected: "cluster secret: create one with `rekindle cluster secret FILE`",
    };
    let text = file::read(path, malformed)?;
    let lines = text.split(u8::is_ascii_whitespace).filter(|line| !line.is_empty());
    let secrets: Option<Vec<_>> = lines.map(digits).collect();
    secrets.filter(|secrets| (1..=MAX_SECRETS).contains(&secrets.len())).ok_or_else(malformed)
}

/// Atomically replaces the secrets in a file. It keeps its owner and mode, so that a service under another user can still read it.
pub fn replace_all(path: &Path, secrets: &[ClusterSecret]) -> Result<(), SecretError> {
    let text: String = secrets.iter().map(|secret| format!("{}\n", String::from_utf8_lossy(secret.digits()))).collect();
    rekindle_files::rewrite(path, &text, UserFile::Private)
        .map_err(|source| SecretError::Io { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use tonic::Request;
    use tonic::service::Interceptor;

    use super::*;
    use crate::secret::{Credential, Guard};

    fn reaches(from: &ClusterSecret, to: &ClusterSecret) -> bool {
        let request = Credential::new(Some(from)).call(Request::new(())).expect("a request");
        Guard::new(Some(to.clone())).check(&request).is_ok()
    }

    #[test]
    fn rotation_accepts_both_secrets_and_ignores_an_unrelated_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        let [old, new, wrong] = [(); 3].map(|()| ClusterSecret::generate());
        old.write(&path).expect("written");
        let rotating = ClusterSecret::read(&path).expect("a secret");
        let reload = |secrets: &[&ClusterSecret]| {
            replace_all(&path, &secrets.iter().copied().cloned().collect::<Vec<_>>()).expect("replaced");
            let is_taken = rotating.1.as_ref().expect("a keyring").reload().is_ok();
            (is_taken, [&old, &new, &wrong].map(|peer| (reaches(&rotating, peer), reaches(peer, &rotating))))
        };
        let (yes, no) = ((true, true), (false, false));
        assert_eq!(reload(&[&wrong]), (false, [yes, no, no]));
        assert_eq!(reload(&[]), (false, [yes, no, no]));
        assert_eq!(reload(&[&old, &new, &wrong]), (false, [yes, no, no]));
        assert_eq!(reload(&[&old, &new]), (true, [yes, yes, no]));
        assert_eq!(reload(&[&new]), (true, [no, yes, no]));
    }
}
