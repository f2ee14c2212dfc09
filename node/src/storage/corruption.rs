//! Records the first failed read of the disk and signals it, so that the node exits.
//!
//! Invariant: a node exits after any failed read, whichever component made it. Otherwise it would reject its leader
//! forever or, as leader, withhold entries that another leader could supply.

use std::io;

use tokio::sync::watch;

/// Whether an error means that stored bytes have changed.
pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// The first read that failed. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Damage(watch::Sender<Option<String>>);

impl Damage {
    /// Returns the result of a read, and records it if it is the first error. An interrupted read can be repeated.
    pub(crate) fn note<T>(&self, read: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &read
            && error.kind() != io::ErrorKind::Interrupted
        {
            self.0.send_modify(|first| _ = first.get_or_insert_with(|| error.to_string()));
        }
        read
    }

    /// Completes with the reason once a read has failed.
    pub(crate) async fn met(&self) -> String {
        let mut first = self.0.subscribe();
        // `self` holds the sender, so the channel cannot close.
        let error = first.wait_for(Option::is_some).await.ok().and_then(|first| first.clone()).unwrap_or_default();
        format!(
            "cannot read its data: {error}\n\
             hint: the other nodes continue while they have a quorum; keep a copy of the directory, and replace the \
             node with `rekindle cluster replace`"
        )
    }
}
