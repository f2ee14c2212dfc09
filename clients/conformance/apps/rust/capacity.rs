//! Steps that count how many of them run at once. A step ends when the file that its gate names exists.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rekindle_sdk::{App, Client, Context, Result, Workflow};
use serde::{Deserialize, Serialize};

const JOB: Workflow<Job, bool> = Workflow::new("capacity.job");
const POLL_INTERVAL: Duration = Duration::from_millis(20);

static RUNNING: AtomicUsize = AtomicUsize::new(0);

#[derive(Serialize, Deserialize)]
struct Job {
    gate: String,
    timeout: Option<String>,
}

pub(crate) fn app() -> App {
    let app = App::without_protocol("capacity").compensation("undo", undo).register(JOB, job);
    app.workflow("parent", parent).workflow("late", late).workflow("saga", saga)
}

#[expect(clippy::unused_async, reason = "it blocks, so that a timeout cannot stop it")]
async fn work(name: &str, gate: impl AsRef<str>) -> Result {
    let pid = std::process::id().to_string();
    let line = format!("{name} {pid} {}\n", RUNNING.fetch_add(1, Ordering::SeqCst) + 1);
    File::options().append(true).open("effects")?.write_all(line.as_bytes())?;
    tokio::task::block_in_place(|| {
        std::thread::sleep(POLL_INTERVAL);
        while !Path::new(&gate.as_ref().replace("PID", &pid)).exists() {
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    RUNNING.fetch_sub(1, Ordering::SeqCst);
    Ok(())
}

async fn undo((): ()) -> Result {
    work("undo", ".").await
}

async fn wait_for_job() -> Result<bool> {
    work("nested", ".").await?;
    Ok(JOB.start(&Client::from_env()?, &Job { gate: ".".to_owned(), timeout: None }).await?.result().await?)
}

async fn job(ctx: Context, job: Job) -> Result<bool> {
    let mut step = ctx.step("work", move || work("job", job.gate.clone()));
    if let Some(timeout) = job.timeout {
        step = step.timeout(humantime::parse_duration(&timeout)?);
    }
    Ok(step.await.is_ok())
}

async fn parent(ctx: Context) -> Result<bool> {
    Ok(ctx.step("wait", wait_for_job).await?)
}

async fn late(ctx: Context) -> Result {
    let _ = ctx.step("work", || work("late", "gate")).timeout(Duration::from_secs(1)).compensate(undo).await;
    Ok(ctx.step("next", || work("next", ".")).await?)
}

async fn saga(ctx: Context) -> Result {
    ctx.step("work", || work("saga", ".")).compensate(undo).await?;
    Ok(ctx.sleep(Duration::from_secs(3600)).await?)
}
