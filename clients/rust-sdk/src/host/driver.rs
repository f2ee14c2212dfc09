//! Drives the task of a role instance. It hands over the agent's frames one at a time, each after the role has run until it blocks, so that
//! races resolve the same way on replay.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;

use super::attempts::Attempts;
use crate::frames::{Frame, FromAgent, ToAgent};
use crate::grants::places::Place;
use crate::instance::cancellation::Stage;
use crate::instance::matching::renames;
use crate::instance::{self, Instance};
use crate::logging::Replay;

/// Most waits are shorter, and then cost no `idle` frame.
const IDLE_DELAY: Duration = Duration::from_millis(100);
/// The agent holds a request without an equal record until the role is blocked.
const REPLAY_IDLE_DELAY: Duration = Duration::from_millis(1);
/// A role that keeps waking itself never blocks; it must still get its frames.
const MAX_POLLS: usize = 1000;
const FOREIGN_WAIT_WARNING: &str = "the role also waits for something that is not recorded, such as a Tokio timer; a waiting session \
    leaves its worker, and that timer then never fires; use `ctx.timeout` or `ctx.sleep`";

pub(super) enum Ending {
    Done,
    Failed(String),
    Aborted,
    /// Aborted, and no instance returns to its running steps.
    Abandoned,
    /// The connection has ended, or another one has reclaimed an attempt.
    Suspended,
}

/// A frame, and the place that it has used up.
pub(super) type Input = (Frame, Option<Place>);

/// An evicted session wakes only for what the agent has recorded.
fn warn_of_foreign_wait(instance: &Instance) {
    if instance.wakers.has_foreign_wait() {
        instance.warn_once(&mut instance.state(), FOREIGN_WAIT_WARNING);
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
    inbox: &mut mpsc::UnboundedReceiver<Input>,
    mut seen: u64,
    attempts: &mut Attempts,
) -> Ending {
    let life = renames::watch(instance.port.clone(), life);
    // Tokio's budget would make the role block at points that depend on timing.
    let mut life = pin!(unconstrained(instance::CURRENT.scope(instance.port.instance, life)));
    let wakeup = instance.wakers.wakeup();
    let mut replay = Replay::new(&instance.start);
    let mut directive = attempts.directive.subscribe();
    loop {
        if let Some(failure) = instance.state().failure.take() {
            return Ending::Failed(failure);
        }
        for _ in 0..MAX_POLLS {
            wakeup.woken.store(false, Ordering::SeqCst);
            if let Poll::Ready(result) = replay.scope(|| life.as_mut().poll(&mut instance.wakers.context())) {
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
        instance.report_dropped(&mut instance.state());
        instance.close_callbacks();
        let foreseen = instance.state().steps.foreseen.take();
        if let Some(result) = foreseen {
            // The role may compute between its steps, and shares its thread.
            tokio::task::yield_now().await;
            replay.note_frame(&result.kind);
            instance.handle(result);
            continue;
        }
        let mut may_report_idle = attempts.tasks.is_empty() && instance.state().waits_for_agent();
        let idle_delay = if instance.reports_idle_at_once() { REPLAY_IDLE_DELAY } else { IDLE_DELAY };
        let input = loop {
            tokio::select! {
                biased;
                _ = directive.changed() => return Ending::Suspended,
                input = inbox.recv() => match input.as_ref().map(|(frame, _)| &frame.kind) {
                    None => return Ending::Suspended,
                    Some(FromAgent::Abort { abandoned: true, stopping: false }) => return Ending::Abandoned,
                    Some(FromAgent::Abort { .. }) => return Ending::Aborted,
                    Some(FromAgent::Stopping { .. }) => instance.threads.advance(Stage::Stopping),
                    Some(_) => break input,
                },
                Some(_) = attempts.tasks.join_next() => break None,
                () = wakeup.notify.notified() => if wakeup.woken.load(Ordering::SeqCst) {
                    instance.state().requests.begin_turn(true);
                    tokio::task::coop::consume_budget().await;
                    break None;
                },
                () = become_idle(instance, idle_delay), if may_report_idle => {
                    may_report_idle = false;
                    warn_of_foreign_wait(instance);
                    instance.port.write(ToAgent::Idle { seen });
                }
            }
        };
        let Some((frame, place)) = input else { continue };
        if let FromAgent::Probe(answer) = frame.kind {
            let is_woken = wakeup.woken.load(Ordering::SeqCst);
            if is_woken {
                instance.state().requests.begin_turn(true);
            }
            let is_blocked = !is_woken && instance.is_blocked();
            if is_blocked && attempts.tasks.is_empty() {
                warn_of_foreign_wait(instance);
            }
            let _ = answer.send(is_blocked);
            continue;
        }
        seen += 1;
        replay.note_frame(&frame.kind);
        let run = if let FromAgent::Run(run) = &frame.kind { Some(run.clone()) } else { None };
        if let Some((attempt, run)) = instance.handle(frame).zip(run) {
            attempts.begin(attempt, run, place);
        }
    }
}
