//! Workflows without a protocol. ../workflows.py specifies each.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::{App, Context, Result, RoleSettings, Web};

use crate::{doubts, edits, keys, ledger};

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let app = App::without_protocol("workflows-rust")
        .evict_after(Duration::from_millis(100))
        .workflow("double", |_: Context, number: i64| async move { Ok(2 * number) })
        .workflow("refund", refund)
        .workflow("named", named)
        .workflow("hook", hook)
        .workflow("reminder", reminder)
        .add_workflow(App::without_protocol("blocking").max_concurrent_per_key(1).role("blocking", blocking))
        .add_workflow(App::without_protocol("counter").role_with(
            "counter",
            counter,
            RoleSettings::default().checkpoint_every(1),
        ));
    edits::declare(keys::declare(ledger::declare(doubts::declare(app)))).run().await
}

async fn crash_once(marker: PathBuf) -> Result {
    if tokio::fs::File::create_new(marker).await.is_ok() {
        std::process::exit(1);
    }
    Ok(())
}

async fn refund(ctx: Context, directory: PathBuf) -> Result<(i64, bool, Option<i64>)> {
    ctx.label("kind", "refund")?;
    let callback = ctx.callback::<i64>()?;
    ctx.publish(&callback.url()?).await?;
    let amount: i64 = ctx.child("workflows-rust.double", &callback.receive().await?).call().await?;
    let approved = ctx.signal("approve").about(&amount).receive().await?;
    ctx.step("crash_once", move || crash_once(directory.join("crashed"))).idempotent().await?;
    Ok((amount, approved, ctx.signal("late").receive_within(Duration::from_millis(10)).await?))
}

async fn named(ctx: Context) -> Result<Vec<String>> {
    let before = ctx.session().to_owned();
    ctx.step("one", || async { Ok(0) }).idempotent().await?;
    let after = ctx.session().to_owned();
    ctx.step("two", || async { Ok(0) }).idempotent().await?;
    Ok(vec![before, after, ctx.callback::<i64>()?.url()?])
}

async fn counter(ctx: Context) -> Result<i64> {
    let mut total: i64 = ctx.restored()?.unwrap_or_default();
    loop {
        ctx.checkpoint(&total).await?;
        let add = tokio::select! {
            biased;
            add = ctx.signal("add").request::<i64>() => add?,
            stop = ctx.signal("stop").receive::<()>() => return Ok(stop.map(|()| total)?),
        };
        total += add.payload;
        add.reply(&total)?;
    }
}

async fn reminder(ctx: Context) -> Result<Vec<Option<i64>>> {
    let mut callback = ctx.web_callback(Web::default())?;
    ctx.publish(&callback.url()?).await?;
    let mut answers = Vec::new();
    for timeout_ms in [10, 10, 3_600_000] {
        answers.push(callback.wait(Duration::from_millis(timeout_ms)).await?);
    }
    ctx.signal("end").receive::<()>().await?;
    Ok(answers)
}

async fn hook(ctx: Context) -> Result<i64> {
    let callback = ctx.web_callback(Web::default().verify(|request| request.query == "signed"))?;
    ctx.publish(&callback.url()?).await?;
    Ok(callback.receive().await?)
}

async fn hold(directory: PathBuf) -> Result {
    let cancellation = rekindle_sdk::cancellation()?;
    let thread = tokio::task::spawn_blocking(move || {
        while !directory.join("release").exists() {
            std::fs::write(directory.join(if cancellation.is_cancelled() { "told" } else { "began" }), "")?;
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    });
    thread.await?
}

async fn blocking(ctx: Context, directory: PathBuf) -> Result {
    Ok(ctx.step("hold", move || hold(directory.clone())).cancel_grace(Duration::from_millis(100)).await?)
}
