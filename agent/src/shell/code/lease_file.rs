//! Writes the expiry time of the agent's lease to a file, which the containers of workers mount.
//!
//! A container's processes belong to the Docker daemon, so the keeper cannot freeze them. The relay inside each container does that
//! when the time in this file has passed. If the file is written late, containers only stop too early.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rekindle_launch::cache::{Cache, Entry};
use tokio::sync::watch;

/// Holds 8 bytes in little-endian order: milliseconds on the boot clock.
pub(super) struct LeaseFile {
    path: PathBuf,
    _entry: Entry,
}

impl LeaseFile {
    /// Creates the file, and spawns a thread that updates it until the keeper is gone.
    pub(super) fn create(cache: &Cache, mut lease: watch::Receiver<Option<u64>>) -> io::Result<Self> {
        // Each run of the agent has its own file, so that a container of an earlier run never resumes.
        let entry = cache.entry(("leases", &format!("{:016x}", rand::random::<u64>())), |_| true, |_, _| Ok(()))?;
        let path = entry.path().join("lease");
        let file = File::create(&path)?;
        let publish = move |until: Option<u64>| file.write_all_at(&until.unwrap_or(u64::MAX).to_le_bytes(), 0);
        let until = *lease.borrow_and_update();
        publish(until)?;
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        std::thread::Builder::new().name("lease-file".to_owned()).spawn(move || {
            while runtime.block_on(lease.changed()).is_ok() {
                // The borrow ends first, because a stalled disk must not delay the next renewal.
                let until = *lease.borrow_and_update();
                if let Err(error) = publish(until) {
                    tracing::warn!(%error, "cannot extend the lease of containers");
                }
            }
        })?;
        Ok(LeaseFile { path, _entry: entry })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}
