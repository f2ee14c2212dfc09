//! Bodies in memory that a worker shares with the agent. The agent neither copies nor reads such a body: the kernel passes its pages
//! to the receiver's socket, and the receiver reads them into memory of its own.
//!
//! Invariant: a worker overwrites a buffer only after `release`, and is told to reuse it only if no socket can still hold its pages.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rekindle_app_core::ProcessId;
use rekindle_os::Mapping;
use tokio::sync::mpsc;

/// Each shared buffer uses a file descriptor. Bodies beyond this limit are copied.
const MAX_SHARED_BUFFERS: usize = 512;

/// Identifies a buffer by its worker and the number that the worker gave it.
pub(super) type BufferId = (ProcessId, u64);

pub(super) struct SharedBodies {
    /// The file behind each shared body, keyed by the body's address.
    files: Mutex<HashMap<usize, Arc<OwnedFd>>>,
    released: mpsc::UnboundedSender<BufferId>,
}

impl SharedBodies {
    /// The receiver yields each buffer when its last user has dropped it.
    pub(super) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<BufferId>) {
        let (released, receiver) = mpsc::unbounded_channel();
        (Arc::new(SharedBodies { files: Mutex::default(), released }), receiver)
    }

    fn files(&self) -> MutexGuard<'_, HashMap<usize, Arc<OwnedFd>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn adopt(self: &Arc<Self>, id: BufferId, file: OwnedFd, length: usize) -> io::Result<Bytes> {
        let mapping = Mapping::new(file.as_fd(), length)?;
        let body = Bytes::from_owner(Buffer { id, mapping, bodies: Arc::clone(self) });
        if self.files().len() >= MAX_SHARED_BUFFERS {
            return Ok(Bytes::copy_from_slice(&body));
        }
        self.files().insert(body.as_ptr().addr(), Arc::new(file));
        Ok(body)
    }

    /// The file that begins with this body.
    pub(super) fn file_of(&self, body: &Bytes) -> Option<Arc<OwnedFd>> {
        self.files().get(&body.as_ptr().addr()).cloned()
    }
}

struct Buffer {
    id: BufferId,
    mapping: Mapping,
    bodies: Arc<SharedBodies>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self.mapping.as_ref()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.bodies.files().remove(&self.as_ref().as_ptr().addr());
        // The send fails only if the engine is gone, and its workers with it.
        let _ = self.bodies.released.send(self.id);
    }
}
