//! The effect of restarts, `resume` and `cancel` on a role that keeps failing.

use std::cell::Cell;

use rekindle_model::command::Action;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::Status;
use serde_json::{Value, json};

use super::run::{SESSION, for_seeds};
use super::sdk::{Body, Ctx};
use super::{number, patient};
use crate::world::spec_of;

thread_local! {
    /// State outside the session, which no replay restores.
    static CALLS: Cell<u64> = Cell::default();
    static IS_REPAIRED: Cell<bool> = Cell::default();
}

fn count_call() -> u64 {
    CALLS.replace(CALLS.get() + 1) + 1
}

const ATTEMPTS: &str = "global protocol Attempts(role boss, role worker) {
  go() from boss to worker;
  choice at worker { done() from worker to boss; } or on failure 3 { failed(Error) from worker to boss; }
}";

/// The input is the number of the call that succeeds, and whether the step is idempotent.
fn attempt(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "boss" {
            ctx.send("worker", "go", 0);
            return Ok(ctx.receive("worker").await.label.into());
        }
        ctx.receive("boss").await;
        ctx.try_steps(1, ctx.input[1] == true, || count_call() >= number(&ctx.input[0])).await?;
        ctx.send("boss", "done", 0);
        Ok(Value::Null)
    })
}

#[test]
fn on_failure_gives_only_an_idempotent_step_that_many_attempts() {
    for (input, result, calls) in [
        (json!([3, true]), "done", 3..=99),
        (json!([99, true]), "failed", 3..=98),
        (json!([2, false]), "failed", 0..=1),
    ] {
        for_seeds(&patient(spec_of(ATTEMPTS, &[], &[])), attempt, &input, |run| {
            run.kills_workers = false;
            CALLS.set(0);
            run.finish(|_| ());
            assert_eq!(run.result(), result);
            assert!(calls.contains(&CALLS.get()), "{} calls", CALLS.get());
        });
    }
}

const SOLO: &str = "global protocol Solo(role main, role log) { done() from main to log; }";

fn solo() -> RevisionSpec {
    RevisionSpec { max_restarts: 2, ..patient(spec_of(SOLO, &[], &["log"])) }
}

fn needs_repair(ctx: Ctx) -> Body {
    Box::pin(async move {
        ctx.try_steps(3, false, || IS_REPAIRED.get()).await?;
        ctx.send("log", "done", 0);
        Ok(Value::Null)
    })
}

#[test]
fn resume_repeats_a_failed_step_although_others_ended_after_it() {
    for_seeds(&solo(), needs_repair, &Value::Null, |run| {
        IS_REPAIRED.set(false);
        let reason = run.finish_or_pause(|_| ());
        // The last of the failures may be an injected kill.
        assert!(reason.as_ref().is_some_and(|it| it.contains("(failure 3 at the same place)")), "{reason:?}");
        IS_REPAIRED.set(true);
        // A fault may interrupt the repeated step, or hide from a replay that the other steps do not depend on it.
        let has_finished = (0..5).any(|_| {
            run.cluster.control(SESSION, Action::Resume).expect("resumed");
            run.finish_or_pause(|_| ()).is_none()
        });
        assert!(has_finished);
    });
}

/// Each instance waits once more than the last before it fails, and the session is evicted in that time.
fn fails_after_waiting(ctx: Ctx) -> Body {
    Box::pin(async move {
        for _ in 0..=CALLS.get() {
            ctx.sleep(2_000).await;
        }
        Err(format!("failure {}", count_call()))
    })
}

#[test]
fn eviction_keeps_the_count_of_failures() {
    for_seeds(&solo(), fails_after_waiting, &Value::Null, |run| {
        CALLS.set(0);
        let reason = run.finish_or_pause(|_| assert!(CALLS.get() < 40, "it is restarted for ever"));
        assert!(reason.is_some_and(|reason| reason.contains("(failure 3 at the same place)")));
    });
}

const CHAIN: &str = "global protocol Chain(role first, role second) { value(int) from first to second; }";

fn diverges(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "first" {
            ctx.send("second", "value", count_call());
        } else {
            ctx.receive("first").await;
            ctx.step().await;
        }
        ctx.sleep(u64::from(u32::MAX)).await;
        Ok(Value::Null)
    })
}

#[test]
fn cancel_ends_a_session_that_is_paused_because_its_replay_differs() {
    for_seeds(&patient(spec_of(CHAIN, &[], &[])), diverges, &Value::Null, |run| {
        let reason = run.finish_or_pause(|run| drop(run.cluster.control(SESSION, Action::Pause)));
        assert!(reason.is_some_and(|reason| reason.contains("its replay differs")));
        run.cluster.control(SESSION, Action::Cancel).expect("cancelled");
        run.finish(|_| ());
        assert_eq!(run.status(), Status::Cancelled);
    });
}
