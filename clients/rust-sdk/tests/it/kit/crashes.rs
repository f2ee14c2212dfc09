//! The faults that crashes find, and the correct programs in which they find none.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, ErrorKind, Payload, Result, RoleSettings, Workflow};

use super::{assert_fails, solo};

fn unique() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

#[tokio::test]
async fn a_value_from_outside_a_step_is_found() {
    let result = solo::<u32>(async |_: Context| Ok(unique()));
    assert_fails(result.crash_everywhere().run().await, ErrorKind::Nondeterminism, "at its start: the result is");
    let output = solo::<()>(async |ctx: Context| Ok(ctx.output(&unique()).await?));
    assert_fails(output.crash_everywhere().run().await, ErrorKind::Nondeterminism, "number 1 of `main`");
    let step =
        solo::<()>(async |ctx: Context| Ok(ctx.step(&format!("s{}", ctx.incarnation()), async || Ok(())).await?));
    assert_fails(step.crash_at("main", 1).run().await, ErrorKind::Nondeterminism, "on replay");
}

#[tokio::test]
async fn results_are_compared_exactly_except_for_the_order_of_keys() -> Result {
    let map = solo::<Payload>(async |_: Context| Ok([(0..50).map(|key| (key, key)).collect::<HashMap<_, _>>()]));
    assert_eq!(map.crash_everywhere().simulate().await?.crashes, 1);
    let large = solo::<Payload>(async |ctx: Context| Ok([u64::MAX - ctx.incarnation()]));
    assert_fails(large.crash_everywhere().run().await, ErrorKind::Nondeterminism, "the result is");
    Ok(())
}

#[tokio::test]
async fn a_checkpoint_that_lacks_state_is_found() -> Result {
    let forgetful = async |ctx: Context| {
        let mut sum = 0;
        for round in ctx.restored()?.unwrap_or(0)..3 {
            ctx.checkpoint(&round).await?;
            sum += ctx.step("one", async || Ok(1_u32)).idempotent().await?;
        }
        Ok(sum)
    };
    assert_eq!(
        solo::<u32>(forgetful).simulate().await?.events["main"],
        ["saved a checkpoint", "finished step `one`"].repeat(3)
    );
    assert_fails(
        solo::<u32>(forgetful).crash("main").run().await,
        ErrorKind::Nondeterminism,
        "is 2, but without a crash 3",
    );
    Ok(())
}

#[tokio::test]
async fn a_step_that_cannot_recover_is_inconclusive() -> Result {
    let mail = || solo::<()>(async |ctx: Context| Ok(ctx.step("mail", async || Ok(())).await?)).crash_everywhere();
    assert_eq!(mail().simulate().await?.inconclusive, 1);
    assert_fails(mail().strict().run().await, ErrorKind::Paused, "a crash interrupted step `mail`");
    assert_fails(mail().crash("mian").run().await, ErrorKind::Usage, "its roles with code are main");
    assert_fails(mail().crash_at("main", 9).run().await, ErrorKind::Usage, "has only 1 events");
    Ok(())
}

#[rekindle_sdk::step]
async fn wait(ms: u64) -> Result<u64> {
    tokio::time::sleep(Duration::from_millis(ms)).await;
    Ok(ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_race_of_steps_resolves_alike_in_all_runs() -> Result {
    let race = solo::<u64>(async |ctx: Context| {
        wait(2).await?;
        tokio::select! {
            biased;
            slow = ctx.run_as("slow", WAIT, 30).idempotent() => Ok(slow?),
            fast = ctx.run_as("fast", WAIT, 1).idempotent() => Ok(fast?),
        }
    });
    assert_eq!(race.crash_everywhere().simulate().await?.crashes, 5);
    Ok(())
}

#[tokio::test]
async fn a_child_is_crashed_too_and_may_be_nondeterministic() -> Result {
    const DRAW: Workflow<(), u32> = Workflow::new("dice.draw");
    let parent = || solo::<u32>(async |ctx: Context| Ok(DRAW.call(&ctx, &()).await?)).crash("dice.draw/draw");
    let dice = |settings| {
        let draw = App::without_protocol("draw").role_with("draw", async |_: Context| Ok(unique()), settings);
        App::without_protocol("dice").add_workflow(draw)
    };
    assert_fails(parent().run().await, ErrorKind::Usage, "`Test::child_app`");
    assert_fails(
        parent().child_app(dice(RoleSettings::default())).run().await,
        ErrorKind::Nondeterminism,
        "/draw` crashes",
    );
    assert_eq!(parent().child_app(dice(RoleSettings::default().nondeterministic())).simulate().await?.crashes, 1);
    let misspelt = Test::<u32>::new(dice(RoleSettings::default()), Workflow::new("dice.drew"), &());
    assert_fails(misspelt.run().await, ErrorKind::Usage, "one of dice.draw");
    Ok(())
}
