//! The cluster secret of an embedded cluster.

use std::path::Path;

use rekindle_net::secret::{ClusterSecret, SecretError};

/// The secret of a cluster that lives in a folder of its own; made with the first use of the folder.
pub fn of_folder(file: &Path) -> Result<ClusterSecret, SecretError> {
    let new = ClusterSecret::generate();
    match new.write(file) {
        Ok(()) => Ok(new),
        Err(SecretError::Exists { .. }) => ClusterSecret::read(file),
        Err(error) => Err(error),
    }
}
