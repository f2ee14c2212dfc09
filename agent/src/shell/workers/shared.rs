//! Passes frame bodies through memory that a worker shares with the agent. The agent does not copy such a body: the receiver maps the same
//! file, or the kernel passes its pages to the receiver's socket.
//!
//! Invariant: a worker overwrites a buffer only after `release`, and is told to reuse it only if no socket can still hold its pages and
//! every receiver has returned it.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rekindle_agent_core::ProcessId;
use rekindle_os::Mapping;
use tokio::sync::mpsc;

/// Each shared buffer uses a file descriptor. Bodies beyond this limit are copied.
const MAX_SHARED_BUFFERS: usize = 512;
/// The number of one worker's buffers that stay mapped between bodies.
const MAX_KEPT_REGIONS: usize = 32;
/// While a worker has not returned this many bodies, it gets further ones through its socket.
const MAX_LOANS: usize = 32;

/// Identifies a buffer by its worker and the number that the worker gave it.
pub(crate) type BufferId = (ProcessId, u64);
/// Tells a worker that it must never change the buffer with this number again.
pub(super) type Retire = Arc<dyn Fn(u64) + Send + Sync>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct SharedBodies {
    /// The file behind each shared body, keyed by the body's address.
    files: Mutex<HashMap<usize, Arc<File>>>,
    next_region: AtomicU64,
    released: mpsc::UnboundedSender<BufferId>,
}

impl SharedBodies {
    /// The receiver yields each buffer when its last user has dropped it, unless it is retired.
    pub(crate) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<BufferId>) {
        let (released, receiver) = mpsc::unbounded_channel();
        (Arc::new(SharedBodies { files: Mutex::default(), next_region: AtomicU64::new(1), released }), receiver)
    }

    /// The file that begins with this body.
    pub(super) fn file_of(&self, body: &Bytes) -> Option<Arc<File>> {
        lock(&self.files).get(&body.as_ptr().addr()).cloned()
    }
}

/// A buffer's file, for as long as it holds one body.
pub(super) struct File {
    pub(super) descriptor: OwnedFd,
    /// No other file ever has this number, so a receiver can keep its mapping for a later body.
    pub(super) number: u64,
    /// Some process may read the body indefinitely.
    is_retired: AtomicBool,
}

/// The agent's mapping of a buffer.
struct Region {
    number: u64,
    mapping: Mapping,
}

/// The buffers of one worker.
pub(super) struct Buffers {
    process: ProcessId,
    bodies: Arc<SharedBodies>,
    retire: Retire,
    /// Mapping a buffer again takes longer than its checksum. `None` unless the worker reports the buffers that it frees.
    kept: Option<HashMap<u64, Arc<Region>>>,
}

impl Buffers {
    pub(crate) fn new(process: ProcessId, bodies: Arc<SharedBodies>, retire: Retire) -> Self {
        Buffers { process, bodies, retire, kept: None }
    }

    /// From now on, a buffer's number stands for the same file until [`Buffers::free`].
    pub(super) fn keep_mappings(&mut self) {
        self.kept = Some(HashMap::new());
    }

    pub(super) fn free(&mut self, buffer: u64) {
        if let Some(kept) = &mut self.kept {
            kept.remove(&buffer);
        }
    }

    pub(super) fn adopt(&mut self, buffer: u64, descriptor: OwnedFd, length: usize) -> io::Result<Bytes> {
        let region = self.region(buffer, &descriptor, length)?;
        let file = Arc::new(File { descriptor, number: region.number, is_retired: AtomicBool::new(false) });
        let body = Bytes::from_owner(Body {
            id: (self.process, buffer),
            region,
            length,
            file: Arc::clone(&file),
            bodies: Arc::clone(&self.bodies),
            retire: Arc::clone(&self.retire),
        });
        if lock(&self.bodies.files).len() >= MAX_SHARED_BUFFERS {
            return Ok(Bytes::copy_from_slice(&body));
        }
        lock(&self.bodies.files).insert(body.as_ptr().addr(), file);
        Ok(body)
    }

    fn region(&mut self, buffer: u64, descriptor: &OwnedFd, length: usize) -> io::Result<Arc<Region>> {
        let region = match self.kept.as_mut().and_then(|kept| kept.remove(&buffer)) {
            // Two bodies must not have the same address.
            Some(region) if Arc::strong_count(&region) == 1 && length <= region.mapping.as_ref().len() => region,
            _ => Arc::new(Region {
                number: self.bodies.next_region.fetch_add(1, Ordering::Relaxed),
                mapping: Mapping::new(descriptor.as_fd(), length)?,
            }),
        };
        if let Some(kept) = self.kept.as_mut().filter(|kept| kept.len() < MAX_KEPT_REGIONS) {
            kept.insert(buffer, Arc::clone(&region));
        }
        Ok(region)
    }
}

struct Body {
    id: BufferId,
    region: Arc<Region>,
    length: usize,
    file: Arc<File>,
    bodies: Arc<SharedBodies>,
    retire: Retire,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.region.mapping.as_ref()[..self.length]
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        lock(&self.bodies.files).remove(&self.as_ref().as_ptr().addr());
        if self.file.is_retired.load(Ordering::Acquire) {
            (self.retire)(self.id.1);
        } else {
            // The send fails only if the engine is gone, and its workers with it.
            let _ = self.bodies.released.send(self.id);
        }
    }
}

/// The bodies whose files one worker has been given, and has not returned.
#[derive(Default)]
pub(super) struct Loans {
    is_enabled: AtomicBool,
    next: AtomicU64,
    open: Mutex<HashMap<u64, Loan>>,
}

struct Loan {
    body: Bytes,
    file: Arc<File>,
    reuse: bool,
}

impl Loans {
    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns the loan's number, or `None` if the worker has to get a copy.
    pub(super) fn begin(&self, body: &Bytes, file: &Arc<File>) -> Option<u64> {
        let mut open = lock(&self.open);
        if !self.is_enabled.load(Ordering::Relaxed) || open.len() >= MAX_LOANS {
            return None;
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        open.insert(number, Loan { body: body.clone(), file: Arc::clone(file), reuse: false });
        Some(number)
    }

    /// Returns the body, or `None` if there is no such loan.
    pub(super) fn end(&self, number: u64, reuse: bool) -> Option<Bytes> {
        let mut loan = lock(&self.open).remove(&number)?;
        loan.reuse = reuse;
        Some(loan.body.clone())
    }
}

impl Drop for Loan {
    /// This also retires the buffers of a worker that has died, because a child may have inherited its mappings.
    fn drop(&mut self) {
        if !self.reuse {
            self.file.is_retired.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, SealFlags};

    use super::*;

    struct Sender {
        buffers: Buffers,
        released: mpsc::UnboundedReceiver<BufferId>,
        retired: mpsc::UnboundedReceiver<u64>,
    }

    impl Sender {
        fn new() -> Self {
            let (bodies, released) = SharedBodies::new();
            let (retire, retired) = mpsc::unbounded_channel::<u64>();
            let retire: Retire = Arc::new(move |buffer| retire.send(buffer).unwrap_or_default());
            Sender { buffers: Buffers::new(ProcessId(1), bodies, retire), released, retired }
        }

        fn send(&mut self, memory: &OwnedFd, content: &[u8]) -> (Bytes, Arc<File>) {
            rustix::io::pwrite(memory, content, 0).expect("writable");
            let body = self.buffers.adopt(7, memory.try_clone().expect("a descriptor"), content.len()).expect("mapped");
            assert_eq!(&body[..], content);
            let file = self.buffers.bodies.file_of(&body).expect("shared");
            (body, file)
        }
    }

    fn memory() -> OwnedFd {
        let file = rustix::fs::memfd_create("test", MemfdFlags::ALLOW_SEALING).expect("a memfd");
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK).expect("sealed");
        file
    }

    fn receiver() -> Loans {
        let loans = Loans::default();
        loans.enable();
        loans
    }

    #[test]
    fn a_buffer_is_released_after_its_last_receiver() {
        let mut sender = Sender::new();
        let (body, file) = sender.send(&memory(), b"abc");
        let loans = [receiver(), receiver()].map(|loans| (loans.begin(&body, &file).expect("lent"), loans));
        drop(body);
        for (number, loans) in loans {
            assert!(sender.released.is_empty());
            assert!(loans.end(number, true).is_some());
        }
        assert_eq!((sender.released.len(), sender.retired.len()), (1, 0));
    }

    #[test]
    fn a_receiver_that_forks_or_dies_retires_the_buffer() {
        for has_forked in [true, false] {
            let (mut sender, loans) = (Sender::new(), receiver());
            let (body, file) = sender.send(&memory(), b"abc");
            let number = loans.begin(&body, &file).expect("lent");
            if has_forked {
                loans.end(number, false);
            }
            drop((body, loans));
            assert_eq!((sender.released.len(), sender.retired.len()), (0, 1));
        }
    }

    #[test]
    fn loans_are_negotiated_and_bounded() {
        let (body, file) = Sender::new().send(&memory(), b"abc");
        assert_eq!(Loans::default().begin(&body, &file), None);
        let loans = receiver();
        assert_eq!((0..1000).filter_map(|_| loans.begin(&body, &file)).count(), MAX_LOANS);
    }

    #[test]
    fn a_mapping_is_kept_until_it_is_outgrown_or_freed() {
        let (mut sender, first) = (Sender::new(), memory());
        sender.buffers.keep_mappings();
        let numbers = ["abc", "de", "fghi"].map(|content| sender.send(&first, content.as_bytes()).1.number);
        assert_eq!(numbers, [1, 1, 2]);
        sender.buffers.free(7);
        assert_eq!(sender.send(&memory(), b"j").1.number, 3);
    }
}
