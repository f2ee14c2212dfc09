//! Reports a success that its role does not get, and compensates it if the agent asks for that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;

use crate::frames::{LateSuccess, Port, ToAgent, UndoOrder};
use crate::payload::Payload;

type Awaited = BTreeMap<u64, oneshot::Sender<UndoOrder>>;

static LAST_ID: AtomicU64 = AtomicU64::new(0);
static AWAITED: Mutex<Awaited> = Mutex::new(BTreeMap::new());

fn awaited() -> MutexGuard<'static, Awaited> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn next_id() -> u64 {
    LAST_ID.fetch_add(1, Ordering::Relaxed) + 1
}

/// `undo` calls the compensation under an execution, and returns its error.
pub(super) async fn report<F>(port: &Port, success: LateSuccess, result: Payload, undo: impl Fn(String) -> F)
where
    F: Future<Output = Option<String>>,
{
    let id = success.id;
    let ask = |header, payload| {
        let (sender, answer) = oneshot::channel();
        awaited().insert(id, sender);
        port.write_with(header, payload);
        answer
    };
    let mut answer = ask(ToAgent::Late(Box::new(success)), result);
    while let Ok(UndoOrder { after_ms: Some(delay_ms), execution, .. }) = answer.await {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let error = undo(execution).await;
        if error.is_none() {
            return port.write(ToAgent::Undid { id, error });
        }
        answer = ask(ToAgent::Undid { id, error }, Payload::default());
    }
}

/// Handles `undo`.
pub(crate) fn direct(order: UndoOrder) {
    if let Some(sender) = awaited().remove(&order.id) {
        let _ = sender.send(order);
    }
}
