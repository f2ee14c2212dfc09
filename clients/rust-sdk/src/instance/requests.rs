//! Numbers the requests of an instance.

use super::progress::Progress;
use crate::frames::{Port, ToAgent};

pub(crate) struct Requests {
    pub(crate) port: Port,
    pub(crate) progress: Progress,
    last: u64,
}

impl Requests {
    pub(crate) fn new(port: Port, has_stable_keys: bool) -> Self {
        Requests { port, progress: Progress::new(has_stable_keys), last: 0 }
    }

    /// Sends a request and returns its number.
    pub(crate) fn send(&mut self, request: impl FnOnce(u64) -> ToAgent) -> u64 {
        let number = self.next_number();
        self.port.write(request(number));
        number
    }

    /// The number of a request that the caller is about to send.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.progress.note_call();
        self.last
    }
}
