//! Reports a step that succeeded after its role had stopped waiting, and compensates it if the agent asks for that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;
use tokio::time::sleep;

use crate::frames::{LateSuccess, Port, ToAgent, UndoOrder};
use crate::grants::grant::Grant;
use crate::grants::lease::Lease;
use crate::payload::Payload;

/// After so many searches for the session's agent, the step stays in doubt.
const REROUTE_ROUNDS: u32 = 240;
const REROUTE_INTERVAL: Duration = Duration::from_millis(250);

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
pub(super) async fn report<F>(
    port: &Port,
    grant: Option<&Grant>,
    mut success: LateSuccess,
    result: Payload,
    undo: impl Fn(String) -> F,
) where
    F: Future<Output = Option<String>>,
{
    let Some(grant) = grant else {
        offer(port, None, &success, &result, &undo).await;
        return;
    };
    let (lease, port) = grant.owner();
    if lease.is_valid() {
        offer(&port, Some(&lease), &success, &result, &undo).await;
        return;
    }
    // Another worker may already rely on the effect. Only an agent that knows of a timeout can tell.
    if success.abandoned {
        return;
    }
    success.rerouted = true;
    for _ in 0..REROUTE_ROUNDS {
        for (lease, outbox) in grant.connections.open() {
            if offer(&outbox.to(port.instance), Some(&lease), &success, &result, &undo).await {
                return;
            }
            success.id = next_id();
        }
        sleep(REROUTE_INTERVAL).await;
    }
}

/// Returns false if the agent cannot judge the success now.
async fn offer<F>(
    port: &Port,
    lease: Option<&Lease>,
    success: &LateSuccess,
    result: &Payload,
    undo: &impl Fn(String) -> F,
) -> bool
where
    F: Future<Output = Option<String>>,
{
    let id = success.id;
    let mut question = (ToAgent::Late(success.clone().into()), result.clone());
    let obey = async {
        loop {
            let (sender, answer) = oneshot::channel();
            awaited().insert(id, sender);
            port.write_with(question.0, question.1);
            let Ok(UndoOrder { after_ms, execution, retry, .. }) = answer.await else { return true };
            let Some(delay_ms) = after_ms else { return !retry };
            sleep(Duration::from_millis(delay_ms)).await;
            if lease.is_some_and(|lease| !lease.is_valid()) {
                return true;
            }
            let error = undo(execution).await;
            if error.is_none() {
                port.write(ToAgent::Undid { id, error });
                return true;
            }
            question = (ToAgent::Undid { id, error }, Payload::default());
        }
    };
    // The agent has stored the success before its first order, and compensates it elsewhere if the connection ends.
    let is_judged = tokio::select! {
        biased;
        () = port.closed() => true,
        is_judged = obey => is_judged,
    };
    awaited().remove(&id);
    is_judged
}

/// Handles `undo`.
pub(crate) fn direct(order: UndoOrder) {
    if let Some(sender) = awaited().remove(&order.id) {
        let _ = sender.send(order);
    }
}
