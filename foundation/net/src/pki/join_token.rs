//! A join token: one file with everything that a new node needs to join its cluster.
//!
//! It holds the secret and a private key, so it is a file that only its owner can read, and never a command-line
//! argument, which every process could see.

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
    /// Builds a token from the secret and TLS files that a node is started with.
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

    /// Reads a token. Errors never quote the file's content.
    pub fn read(file: &Path) -> Result<Self, SecretError> {
        let malformed = || SecretError::Malformed {
            path: file.to_owned(),
            expected: "join token: `rekindle tls create` writes one",
        };
        serde_json::from_slice(&read_private(file, malformed)?).map_err(|_| malformed())
    }

    /// Writes the secret and certificates into a node's data directory. The returned file holds a lock that excludes
    /// other nodes.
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
    rekindle_files::rewrite(file, text, rekindle_files::UserFile::Output)
        .with_context(|| format!("cannot write {}", file.display()))
}
