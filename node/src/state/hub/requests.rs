//! Requests to agents that await a response.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::runtime::lock;

/// Requests of one kind, each with a number that its response repeats.
pub(super) struct PendingRequests<A>(Mutex<RequestTable<A>>);

struct RequestTable<A> {
    /// The number of the latest request.
    count: u64,
    by_number: HashMap<u64, oneshot::Sender<A>>,
}

impl<A> Default for PendingRequests<A> {
    fn default() -> Self {
        PendingRequests(Mutex::new(RequestTable { count: 0, by_number: HashMap::new() }))
    }
}

impl<A> PendingRequests<A> {
    /// Calls `ask` with a new request number, and waits up to `time_limit` for the response.
    pub(super) async fn ask(&self, time_limit: Duration, ask: impl FnOnce(u64)) -> Option<A> {
        let (answer, answered) = oneshot::channel();
        let number = {
            let mut asked = lock(&self.0);
            asked.count += 1;
            let number = asked.count;
            asked.by_number.insert(number, answer);
            number
        };
        let _guard = RemoveOnDrop { requests: self, number };
        ask(number);
        timeout(time_limit, answered).await.ok()?.ok()
    }

    /// Delivers the response to a request.
    pub(super) fn answered(&self, number: u64, answer: A) {
        let asked = lock(&self.0).by_number.remove(&number);
        // The requester may have timed out.
        drop(asked.map(|asked| asked.send(answer)));
    }
}

/// Removes a pending request, also if the caller was cancelled.
struct RemoveOnDrop<'a, A> {
    requests: &'a PendingRequests<A>,
    number: u64,
}

impl<A> Drop for RemoveOnDrop<'_, A> {
    fn drop(&mut self) {
        lock(&self.requests.0).by_number.remove(&self.number);
    }
}
