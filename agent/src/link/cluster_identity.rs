//! Stores the identity and the members of the cluster that an agent belongs to: the first one that granted it a lease.
//!
//! Another one may answer at the same endpoints, for example one that was restored from a snapshot. That cluster knows
//! less than this agent, or nothing, and would make it discard its data. The agent therefore sends its cluster's
//! identity, and any other cluster rejects it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rekindle_files::{Links, blocking};
use rekindle_rpc::normalise;
use tokio::task::JoinHandle;

const IDENTITY_FILE: &str = "cluster";
/// Far above the file's actual size.
const MAX_IDENTITY_BYTES: u64 = 1 << 10;

/// Holds the members' endpoints, one on each line.
const MEMBERS_FILE: &str = "members";
const MAX_MEMBERS_BYTES: u64 = 1 << 20;

/// The identity and the members of an agent's cluster, kept in its data directory.
#[derive(Debug, Default)]
pub(crate) struct ClusterIdentity {
    /// The file in which the identity is stored for the next process.
    file: Option<PathBuf>,
    /// Empty until the first lease is granted.
    cluster: Vec<u8>,
    members: Vec<String>,
    /// The latest write of `members`, which waits for the one before it.
    writing: Option<JoinHandle<()>>,
}

impl ClusterIdentity {
    /// Loads the identity from the data directory, if there is one.
    pub(crate) fn open(folder: Option<&Path>) -> io::Result<Self> {
        let Some(file) = folder.map(|folder| folder.join(IDENTITY_FILE)) else { return Ok(Self::default()) };
        let cluster = match rekindle_files::read_text(&file, MAX_IDENTITY_BYTES, Links::Refused) {
            Ok(text) => hex::decode(text.trim()).ok().ok_or_else(|| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{} does not contain a cluster identity; remove it", file.display()),
                )
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        // The list only supplements --endpoints, so an unreadable one does not keep the agent from starting.
        let members = rekindle_files::read_text(&file.with_file_name(MEMBERS_FILE), MAX_MEMBERS_BYTES, Links::Refused);
        let members = members.ok().filter(|_| !cluster.is_empty()).unwrap_or_default();
        let members = members.lines().filter_map(|line| normalise(line).ok()).collect();
        Ok(ClusterIdentity { file: Some(file), cluster, members, writing: None })
    }

    /// The members that the cluster reported last, to this process or an earlier one.
    pub(crate) fn members(&self) -> &[String] {
        &self.members
    }

    /// Remembers the members. The write runs in the background: a slow disk must not delay the renewal of the lease.
    pub(crate) fn set_members(&mut self, members: Vec<String>) {
        if members == self.members {
            return;
        }
        let text = members.join("\n") + "\n";
        self.members = members;
        let Some(file) = self.file.as_ref().map(|file| file.with_file_name(MEMBERS_FILE)) else { return };
        let previous = self.writing.take();
        self.writing = Some(tokio::spawn(async move {
            if let Some(previous) = previous {
                drop(previous.await);
            }
            if let Err(error) = blocking(move || rekindle_files::replace(&file, text.as_bytes())).await {
                tracing::warn!(%error, "cannot save the cluster's members: after a restart this agent knows only --endpoints");
            }
        }));
    }

    pub(crate) fn cluster(&self) -> &[u8] {
        &self.cluster
    }

    /// Records the first cluster that grants a lease. A cluster that was created by a release without identities has
    /// none.
    pub(crate) async fn adopt(&mut self, cluster: &[u8]) {
        if !self.cluster.is_empty() || cluster.is_empty() {
            return;
        }
        cluster.clone_into(&mut self.cluster);
        let text = hex::encode(cluster);
        let Some(file) = self.file.clone() else { return };
        if let Err(error) = blocking(move || rekindle_files::replace(&file, text.as_bytes())).await {
            tracing::warn!(%error, "cannot save the identity of this agent's cluster");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_cluster_is_remembered() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = || ClusterIdentity::open(Some(folder.path()));
        let mut identity = open().expect("an empty folder");
        assert!(identity.cluster().is_empty());
        identity.adopt(&[]).await;
        identity.adopt(&[0, 0xa5]).await;
        identity.adopt(&[7]).await;
        assert_eq!(open().expect("it is written down").cluster(), [0, 0xa5]);
        std::fs::write(folder.path().join(IDENTITY_FILE), "no").expect("written");
        assert!(open().expect_err("no cluster").to_string().contains("remove it"));
    }
}
