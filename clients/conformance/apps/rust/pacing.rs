//! Test workflows whose steps choose their own retry delay, and whose children inherit their parent's priority. See `apps/pacing.py`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use rekindle_sdk::{App, Context, Error, Result, Retry, idempotency_key, labels};

use crate::job::Job;

const LEAF: &str = "pacing-rust.leaf";

async fn fetch(job: Job) -> Result<String> {
    job.record(&format!("{} {}", idempotency_key()?, SystemTime::UNIX_EPOCH.elapsed()?.as_millis()))?;
    let delays_ms: Vec<u64> = serde_json::from_value(job.value.clone())?;
    for (number, delay_ms) in delays_ms.into_iter().enumerate() {
        if job.first_time(&format!("refusal-{number}")) {
            // `anyhow` hides the error's type.
            return Err(anyhow::Error::new(Error::retry_in(Duration::from_millis(delay_ms), "rate limit")).into());
        }
    }
    Ok("fetched".to_owned())
}

async fn throttled(ctx: Context, job: Job) -> Result<String> {
    let mut step = ctx.step("fetch", job.with(fetch));
    if job.scenario == "policy" {
        let hour = Duration::from_hours(1);
        step = step.retry(Retry::default().on(|_| false).attempts(2).initial(hour).max(hour));
    }
    Ok(step.await.unwrap_or_else(|error| error.to_string()))
}

async fn refunded(ctx: Context, job: Job) -> Result {
    let refund = |job: Job| async { fetch(job).await.map(drop) };
    ctx.step("charge", job.with(|job| async { Ok(job) })).compensate(refund).await?;
    Err(Error::terminal("declined").into())
}

async fn leaf(ctx: Context) -> Result<i32> {
    Ok(ctx.priority()?)
}

async fn labelled(ctx: Context) -> Result<Vec<BTreeMap<String, String>>> {
    let of_step = ctx.step("read", || async { Ok(labels()?) }).await?;
    Ok(vec![ctx.labels()?.clone(), of_step])
}

async fn labelling(ctx: Context) -> Result<Vec<BTreeMap<String, String>>> {
    ctx.label("stage", "late")?;
    ctx.child(LEAF, &()).key("inherits").call::<i32>().await?;
    let child = ctx.child("pacing-rust.labelled", &()).key("overrides").label("plan", "paid").fair_key("own");
    let mut read: Vec<BTreeMap<String, String>> = child.call().await?;
    read.push(ctx.labels()?.clone());
    Ok(read)
}

async fn scheduled(ctx: Context) -> Result<Option<u64>> {
    Ok(ctx.scheduled_at().map(|time| time.duration_since(std::time::UNIX_EPOCH)).transpose()?.map(|it| it.as_secs()))
}

async fn heir(ctx: Context) -> Result<Vec<i32>> {
    let inherited: i32 = ctx.child(LEAF, &()).call().await?;
    let named: i32 = ctx.child(LEAF, &()).priority(0).call().await?;
    let others: Vec<i32> = ctx.child("pacing-rust.plain", &()).call().await?;
    Ok([vec![inherited, named], others].concat())
}

async fn plain(ctx: Context) -> Result<Vec<i32>> {
    let unnamed: i32 = ctx.child(LEAF, &()).call().await?;
    let named: i32 = ctx.child(LEAF, &()).priority(ctx.priority()? + 1).call().await?;
    Ok(vec![unnamed, named])
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    App::without_protocol("pacing-rust")
        .evict_after(Duration::from_millis(100))
        .inherit_priority(true)
        .workflow("throttled", throttled)
        .workflow("refunded", refunded)
        .workflow("scheduled", scheduled)
        .workflow("leaf", leaf)
        .workflow("heir", heir)
        .workflow("labelled", labelled)
        .workflow("labelling", labelling)
        .add_workflow(App::without_protocol("plain").inherit_priority(false).role("plain", plain))
        .run()
        .await
}
