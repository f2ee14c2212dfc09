//! Reads the cluster secret of an embedded cluster from its file, and creates it on first use.

use std::path::Path;

use rekindle_net::secret::{ClusterSecret, SecretError};

/// Reads the secret of a cluster that has its own directory, creating it on first use.
pub fn read_or_create(file: &Path) -> Result<ClusterSecret, SecretError> {
    let new = ClusterSecret::generate();
    match new.write(file) {
        Ok(()) => Ok(new),
        Err(SecretError::Exists { .. }) => ClusterSecret::read(file),
        Err(error) => Err(error),
    }
}
