//! Proposes the concurrent cancellations of one caller together, so that they can share a log entry.
//!
//! Each is still a call of its own, with its authorization, its line in the audit log and its request id. A lone one is not delayed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use rekindle_model::command::{Action, Command};
use rekindle_model::ids::RequestId;
use rekindle_model::reply::EntryReply;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use tokio::sync::oneshot;

use crate::access::authorization::Caller;
use crate::leader::handle::{ADMISSION_TIMEOUT, ClusterHandle};
use crate::runtime::lock;

type Answer = Result<EntryReply, RequestError>;
type Call = ((Option<RequestId>, EntryCommand), oneshot::Sender<Answer>);

/// A call with a longer reason is proposed alone, because an entry that is too large would fail the others too.
const MAX_REASON_BYTES: usize = 16 << 10;

/// By the callers' keys in the admission queue.
#[derive(Default)]
pub(crate) struct Cancellations(Mutex<BTreeMap<Arc<str>, Weak<Lane>>>);

#[derive(Default)]
struct Lane {
    waiting: Mutex<Vec<Call>>,
    /// Its holder proposes all calls that wait. It is deliberately held across `.await`.
    turn: tokio::sync::Mutex<()>,
}

pub(crate) fn is_cancellation(command: &Command) -> bool {
    match command {
        Command::Operate(_, command) => is_cancellation(command),
        command => {
            matches!(command, Command::Control { action: Action::Cancel, reason, .. } if reason.len() <= MAX_REASON_BYTES)
        }
    }
}

impl Cancellations {
    pub(crate) async fn submit(
        &self,
        cluster: &ClusterHandle,
        caller: &Caller,
        request: Option<RequestId>,
        command: EntryCommand,
    ) -> Answer {
        let key = caller.queue_key();
        let lane = self.lane(&key);
        let (sender, mut answer) = oneshot::channel();
        lock(&lane.waiting).push(((request, command), sender));
        let _turn = tokio::select! {
            biased;
            answer = &mut answer => return answer.unwrap_or_else(|_| Err(abandoned())),
            turn = lane.turn.lock() => turn,
        };
        let calls = std::mem::take(&mut *lock(&lane.waiting));
        let (commands, senders): (Vec<_>, Vec<_>) = calls.into_iter().filter(|(_, it)| !it.is_closed()).unzip();
        if !commands.is_empty() {
            let answers = match cluster.consensus.submit_queued(&key, ADMISSION_TIMEOUT, commands).await {
                Ok(answers) => answers.await,
                Err(error) => vec![Err(error); senders.len()],
            };
            for (sender, answer) in senders.into_iter().zip(answers) {
                drop(sender.send(answer));
            }
        }
        answer.await.unwrap_or_else(|_| Err(abandoned()))
    }

    fn lane(&self, key: &Arc<str>) -> Arc<Lane> {
        let mut lanes = lock(&self.0);
        lanes.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            lanes.retain(|_, lane| lane.strong_count() > 0);
            let lane = Arc::default();
            lanes.insert(Arc::clone(key), Arc::downgrade(&lane));
            lane
        })
    }
}

/// The client retries with the same request id.
fn abandoned() -> RequestError {
    RequestError::OutcomeUnknown { message: "the call that proposed this cancellation has ended".to_owned() }
}
