//! Patches, waits and timers. A role's second incarnation stands for edited code.

use std::time::Duration;

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, ErrorKind, Result, RoleFn, Workflow};

use super::assert_fails;

const HOUR: Duration = Duration::from_secs(3_600);

/// The kit replays the role at its first wait.
fn edited<O: rekindle_sdk::Decode>(function: impl RoleFn<()>) -> Test<O> {
    let app = App::without_protocol("app").max_restarts(1).workflow("main", function);
    Test::new(app, Workflow::new("app.main"), &()).replay(true)
}

async fn asks_twice(ctx: Context) -> Result<[bool; 4]> {
    let before = ctx.incarnation() > 1 && ctx.patched("fee")?;
    ctx.sleep(HOUR).await?;
    Ok([before, ctx.patched("fee")?, ctx.patched_each("fee")?, ctx.patched("fee")?])
}

#[tokio::test]
async fn a_patch_keeps_an_answer_of_false_unless_it_is_asked_each_time() -> Result {
    let report = edited::<[bool; 4]>(asks_twice).simulate().await?;
    assert_eq!(report.result, [false, false, true, true]);
    assert!(report.warnings.iter().any(|it| it.contains("mixes old and new code")), "{:?}", report.warnings);
    Ok(())
}

#[tokio::test]
async fn edited_code_must_return_to_an_open_wait_or_timer() {
    for (is_timer, name) in [(true, "timer"), (false, "approve")] {
        let role = move |ctx: Context| async move {
            match ctx.incarnation() {
                1 if is_timer => ctx.sleep(HOUR).await?,
                1 => _ = ctx.signal("approve").receive_within::<()>(HOUR).await?,
                _ => {}
            }
            Ok(ctx.step("pay", async || Ok(())).await?)
        };
        assert_fails(edited::<()>(role).run().await, ErrorKind::Nondeterminism, name);
    }
}

#[tokio::test]
async fn edited_code_need_not_return_to_a_dropped_timer() -> Result {
    let role = async |ctx: Context| {
        let quote = ctx.step("quote", async || Ok(5_u32));
        let cents = if ctx.incarnation() == 1 { ctx.timeout(2 * HOUR, quote).await? } else { quote.await? };
        ctx.signal("go").receive_within::<()>(HOUR).await?;
        Ok(ctx.step("pay", move || async move { Ok(cents) }).await?)
    };
    assert_eq!(edited::<u32>(role).run().await?, 5);
    Ok(())
}
