//! The task of an instance. It hands over one frame at a time, each after the role has run until it blocks, so that races
//! resolve the same way on replay.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;

use crate::frames::{Frame, FromAgent, ToAgent};
use crate::instance::cancellation::Stage;
use crate::instance::{self, Instance};

/// Most waits are shorter, and then cost no `idle` frame.
const IDLE_DELAY: Duration = Duration::from_millis(100);
/// The agent holds a request without an equal record until the role is blocked.
const REPLAY_IDLE_DELAY: Duration = Duration::from_millis(1);
/// A role that keeps waking itself never blocks; it must still get its frames.
const MAX_POLLS: usize = 1000;

pub(super) enum Ending {
    Done,
    Failed(String),
    Aborted,
    /// Aborted, and no instance returns to its running steps.
    Abandoned,
}

#[derive(Default)]
struct Wakeup {
    woken: AtomicBool,
    notify: Notify,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        self.notify.notify_one();
    }
}

async fn become_idle(instance: &Instance, delay: Duration) {
    tokio::time::sleep(delay).await;
    instance.wait_for_stragglers().await;
}

/// Runs `life` to its end. `seen` counts the frames that the instance has received so far.
pub(super) async fn drive(
    instance: &Instance,
    life: impl Future<Output = Result<(), String>>,
    inbox: &mut mpsc::UnboundedReceiver<Frame>,
    mut seen: u64,
    attempts: &mut JoinSet<()>,
) -> Ending {
    // Tokio's budget would make the role block at points that depend on timing.
    let mut life = pin!(unconstrained(instance::CURRENT.scope(instance.port.instance, life)));
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(Arc::clone(&wakeup));
    loop {
        for _ in 0..MAX_POLLS {
            wakeup.woken.store(false, Ordering::SeqCst);
            if let Poll::Ready(result) = life.as_mut().poll(&mut Context::from_waker(&waker)) {
                return result.map_or_else(Ending::Failed, |()| Ending::Done);
            }
            if !wakeup.woken.load(Ordering::SeqCst) {
                break;
            }
        }
        if let Some(difference) = instance.state().memos.difference.clone() {
            return Ending::Failed(difference);
        }
        instance.send_checkpoint(&mut instance.state());
        instance.close_callbacks();
        let mut may_report_idle = attempts.is_empty() && instance.state().waits_for_agent();
        let idle_delay = if instance.reports_idle_at_once() { REPLAY_IDLE_DELAY } else { IDLE_DELAY };
        let frame = loop {
            tokio::select! {
                biased;
                frame = inbox.recv() => match frame {
                    Some(Frame { kind: FromAgent::Abort { abandoned: true, stopping: false }, .. }) => {
                        return Ending::Abandoned;
                    }
                    None | Some(Frame { kind: FromAgent::Abort { .. }, .. }) => return Ending::Aborted,
                    Some(Frame { kind: FromAgent::Stopping { .. }, .. }) => instance.threads.advance(Stage::Stopping),
                    frame => break frame,
                },
                Some(_) = attempts.join_next() => break None,
                () = wakeup.notify.notified() => if wakeup.woken.load(Ordering::SeqCst) {
                    instance.state().requests.begin_turn(true);
                    tokio::task::coop::consume_budget().await;
                    break None;
                },
                () = become_idle(instance, idle_delay), if may_report_idle => {
                    may_report_idle = false;
                    instance.port.write(ToAgent::Idle { seen });
                }
            }
        };
        seen += u64::from(frame.is_some());
        if let Some(attempt) = frame.and_then(|frame| instance.handle(frame)) {
            attempts.spawn(attempt.run());
        }
    }
}
