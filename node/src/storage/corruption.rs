//! What is on disk and cannot be read.
//!
//! Invariant: a node that has met damage ends, whoever has read. One that went on would refuse its leader for ever, or keep from others
//! what another leader could give them.

use std::io;

use tokio::sync::watch;

/// The first read that failed. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Damage(watch::Sender<Option<String>>);

impl Damage {
    /// Passes on what came of a read.
    pub(crate) fn note<T>(&self, read: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &read {
            self.0.send_modify(|first| _ = first.get_or_insert_with(|| error.to_string()));
        }
        read
    }

    /// Returns, with the reason, when a read has failed.
    pub(crate) async fn met(&self) -> String {
        let mut first = self.0.subscribe();
        // The sender is here, so this ends in no other way.
        let error = first.wait_for(Option::is_some).await.ok().and_then(|first| first.clone()).unwrap_or_default();
        format!(
            "cannot read its data: {error}\n\
             hint: the other nodes continue while they have a quorum; keep a copy of the directory, and replace the \
             node with `rekindle cluster replace`"
        )
    }
}
