//! A test app for flow control: concurrency limits on sessions and steps, and priorities. See `apps/limits.py`.

use std::process::ExitCode;
use std::time::Duration;

use futures::future::try_join_all;
use rekindle_sdk::{App, Context, Limit, Result};

use crate::job::Job;

async fn charge(job: Job) -> Result {
    let name = job.value.as_str().unwrap_or_default();
    job.crash_point("charge")?;
    job.record(&format!("start {name}"))?;
    job.clone().wait_for("open").await?;
    job.record(&format!("end {name}")).map(drop)
}

async fn lead(ctx: Context, job: Job) -> Result {
    if job.scenario == "parent" {
        let names: Vec<String> = serde_json::from_value(job.value.clone())?;
        let order = |name: &String| {
            let input = Job { scenario: "order".to_owned(), value: name.as_str().into(), ..job.clone() };
            ctx.child("limits-rust", &input).key(&name[..1]).priority(name.ends_with('!').into()).call::<()>()
        };
        try_join_all(names.iter().map(order).collect::<Vec<_>>()).await?;
    } else {
        let key = job.directory.to_string_lossy();
        ctx.step("charge", job.with(charge)).idempotent().limit_per_key("provider", &key).await?;
    }
    Ok(ctx.send("person", "bye", &()).await?)
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let app = App::new("limits-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/limits.scr"))
        .max_concurrent_per_key(1)
        .evict_after(Duration::from_millis(100))
        .limit("provider", Limit::default().rate(100, Duration::from_secs(1)).concurrent(1));
    app.role("main", lead).external("person").run().await
}
