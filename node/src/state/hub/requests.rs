//! Questions to agents that are not answered yet.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

/// Questions of one kind, each with a number that its answer repeats.
pub(super) struct Questions<A>(Mutex<Asked<A>>);

struct Asked<A> {
    /// How many there ever were.
    count: u64,
    by_number: HashMap<u64, oneshot::Sender<A>>,
}

impl<A> Default for Questions<A> {
    fn default() -> Self {
        Questions(Mutex::new(Asked { count: 0, by_number: HashMap::new() }))
    }
}

impl<A> Questions<A> {
    /// Asks with a new number, and waits for the answer no longer than this.
    pub(super) async fn ask(&self, patience: Duration, ask: impl FnOnce(u64)) -> Option<A> {
        let (answer, answered) = oneshot::channel();
        let number = {
            let mut asked = self.asked();
            asked.count += 1;
            let number = asked.count;
            asked.by_number.insert(number, answer);
            number
        };
        let _forgets = Forgets { questions: self, number };
        ask(number);
        timeout(patience, answered).await.ok()?.ok()
    }

    /// The answer to a question came.
    pub(super) fn answered(&self, number: u64, answer: A) {
        let asked = self.asked().by_number.remove(&number);
        // Who asked may wait no longer.
        drop(asked.map(|asked| asked.send(answer)));
    }

    fn asked(&self) -> MutexGuard<'_, Asked<A>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Forgets a question, also if whoever asked has gone.
struct Forgets<'a, A> {
    questions: &'a Questions<A>,
    number: u64,
}

impl<A> Drop for Forgets<'_, A> {
    fn drop(&mut self) {
        self.questions.asked().by_number.remove(&self.number);
    }
}
