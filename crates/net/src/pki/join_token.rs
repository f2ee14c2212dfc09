//! A join token: one file with all that a further node needs to come to its cluster.
//!
//! It holds the secret and a key, so it is a file that only its owner reads, and never an argument that every process can see.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::secret::{SecretError, read_private};
use crate::transport::TlsFiles;
use anyhow::{Context, Result};
use rekindle_files::Links;
use serde::{Deserialize, Serialize};

/// Far more than a token needs.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The subdirectory of a node's data directory that holds the contents of its token.
const TRUST_DIRECTORY: &str = "trust";

#[derive(Serialize, Deserialize)]
pub struct JoinToken {
    /// Nodes of the cluster.
    pub endpoints: Vec<String>,
    secret: String,
    ca: String,
    certificate: String,
    key: String,
}

/// The equivalents of `--secret-file` and `--tls-dir`.
pub struct TrustPaths {
    pub secret_file: PathBuf,
    pub tls_dir: PathBuf,
}

impl JoinToken {
    /// Of what a node of the cluster is started with.
    pub fn pack(endpoints: Vec<String>, from: &TrustPaths) -> Result<Self> {
        let read = |file: &Path| {
            rekindle_files::read_text(file, MAX_FILE_BYTES, Links::Followed)
                .with_context(|| format!("cannot read {}", file.display()))
        };
        let TlsFiles { ca, certificate, key } = TlsFiles::in_directory(&from.tls_dir);
        let secret = read(&from.secret_file)?;
        Ok(JoinToken { endpoints, secret, ca: read(&ca)?, certificate: read(&certificate)?, key: read(&key)? })
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        replace(file, &serde_json::to_string(self)?)
    }

    /// An error repeats nothing of what is in the file.
    pub fn read(file: &Path) -> Result<Self, SecretError> {
        let malformed = || SecretError::Malformed {
            path: file.to_owned(),
            expected: "join token: `rekindle tls create` writes one",
        };
        serde_json::from_slice(&read_private(file, malformed)?).map_err(|_| malformed())
    }

    /// Puts secret and certificates into the data folder of a node. Nobody else does while the file that is returned is open.
    pub fn unpack(&self, data_dir: &Path) -> Result<(TrustPaths, File)> {
        let tls_dir = data_dir.join(TRUST_DIRECTORY);
        rekindle_files::ensure_private_dir(data_dir, &[TRUST_DIRECTORY], Links::Followed)
            .and_then(|()| rekindle_files::ensure_private_dir(&tls_dir, &[], Links::Refused))
            .with_context(|| format!("cannot use the directory {}", tls_dir.display()))?;
        let lock = rekindle_files::open_private(&tls_dir.join("lock"), File::options().write(true))?;
        lock.try_lock().with_context(|| format!("another node is running on {}", data_dir.display()))?;
        let (TlsFiles { ca, certificate, key }, secret_file) =
            (TlsFiles::in_directory(&tls_dir), tls_dir.join("secret"));
        for (file, text) in
            [(&ca, &self.ca), (&certificate, &self.certificate), (&key, &self.key), (&secret_file, &self.secret)]
        {
            replace(file, text)?;
        }
        Ok((TrustPaths { secret_file, tls_dir }, lock))
    }
}

fn replace(file: &Path, text: &str) -> Result<()> {
    rekindle_files::replace(file, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))
}
