//! Cancellations at every point, and replays at every wait.

use std::sync::mpsc;
use std::time::Duration;

use futures::StreamExt;
use rekindle_sdk::client::Status;
use rekindle_sdk::testing::{Outcome, Test};
use rekindle_sdk::{App, Context, ErrorKind, Result, Workflow};

use super::{assert_fails, solo};

#[tokio::test]
async fn the_check_gets_the_outcome_of_each_run() -> Result {
    let test = solo::<()>(async |ctx: Context| {
        ctx.step("book", async || Ok(())).idempotent().await?;
        ctx.sleep(Duration::from_secs(3_600)).await?;
        Ok(())
    });
    let (sender, statuses) = mpsc::channel();
    let check = move |outcome: &Outcome| sender.send(outcome.status).expect("the test still listens");
    let report = test.cancel_everywhere().check(check).simulate().await?;
    assert_eq!(statuses.try_iter().collect::<Vec<_>>(), [Status::Completed, Status::Cancelled, Status::Cancelled]);
    assert_eq!(report.cancellations[1].point.as_deref(), Some("role `main` waits for a timer (its request 2)"));
    Ok(())
}

#[tokio::test]
async fn a_replay_finds_a_call_that_differs() -> Result {
    let drifting =
        || solo::<()>(async |ctx: Context| Ok(ctx.step(&format!("s{}", ctx.incarnation()), async || Ok(())).await?));
    assert_fails(drifting().replay(true).run().await, ErrorKind::Nondeterminism, "on replay");
    drifting().replay(false).run().await?;
    Ok(())
}

#[tokio::test]
async fn a_large_fan_out_reaches_its_cleanup_after_a_stop() {
    let role = async |ctx: Context| {
        let stopped = ctx.sleep(Duration::from_secs(3_600)).await;
        let mails = futures::stream::iter(0..3_000).map(|_| ctx.step("mail", async || Ok(())).into_future());
        mails.buffer_unordered(10).count().await;
        ctx.cleanup(ctx.step("unlock", async || Ok(()))).await?;
        Ok(stopped?)
    };
    let app = App::without_protocol("app").workflow("main", role);
    let (sender, unlocks) = mpsc::channel();
    let test = Test::<()>::new(app, Workflow::new("app.main"), &()).cancel_after(Duration::from_secs(1));
    let outcome = test.mock("unlock", move |()| std::future::ready(sender.send(()).map_err(Into::into))).run().await;
    assert_fails(outcome, ErrorKind::Cancelled, "cancel_after");
    assert_eq!(unlocks.try_iter().count(), 1);
}

#[tokio::test]
async fn a_loop_that_keeps_asking_after_a_stop_is_ended() {
    let role = async |ctx: Context| -> Result {
        loop {
            drop(ctx.sleep(Duration::from_secs(3_600)).await);
        }
    };
    let app = App::without_protocol("app").workflow("main", role);
    let test = Test::<()>::new(app, Workflow::new("app.main"), &()).cancel_after(Duration::from_secs(1));
    assert_fails(test.run().await, ErrorKind::Cancelled, "cancel_after");
}
