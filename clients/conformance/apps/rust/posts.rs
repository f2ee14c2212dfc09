//! A test app for signals that one session sends to another, and for the heartbeats of steps. See `apps/posts.py`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, Result, Retry, heartbeat};
use serde_json::{Value, json};

#[rekindle_sdk::step(idempotent)]
async fn crash_once(directory: PathBuf) -> Result<()> {
    if tokio::fs::File::create_new(directory.join("crashed")).await.is_ok() {
        std::process::exit(1);
    }
    Ok(())
}

fn code_of(outcome: Result<(), Error>) -> String {
    outcome.map_or_else(|error| error.code().to_owned(), |()| "no error".to_owned())
}

async fn pair(ctx: Context) -> Result<Vec<u32>> {
    let first: u32 = ctx.signal("add").receive().await?;
    let second: u32 = ctx.signal("add").receive().await?;
    Ok(vec![first, second])
}

async fn parent(ctx: Context, directory: PathBuf) -> Result<(Vec<u32>, Vec<String>)> {
    let child = ctx.child("posts-rust.pair", &()).start().await?;
    let id = child.id().to_owned();
    child.send("add", &1).await?;
    ctx.run(CRASH_ONCE, directory).await?;
    ctx.send_signal(&id, "add", &2).await?;
    let numbers: Vec<u32> = child.result().await?;
    let idle = ctx.child("posts-rust.pair", &()).start().await?;
    idle.cancel().await?;
    let cancelled = code_of(idle.result().await);
    let finished = code_of(ctx.send_signal(&id, "add", &3).await);
    let foreign = code_of(ctx.cancel_child(ctx.session()).await);
    Ok((numbers, vec![cancelled, finished, foreign]))
}

#[rekindle_sdk::step(idempotent, retry = Retry::default(), heartbeat_timeout = Duration::from_millis(100))]
async fn stumble() -> Result<u32> {
    let Some(last) = heartbeat().last::<u32>()? else {
        heartbeat().report(&0)?;
        heartbeat().report(&1)?;
        return Err("reset".into());
    };
    if last < 2 {
        heartbeat().report(&2)?;
        std::future::pending::<()>().await;
    }
    Ok(last)
}

#[rekindle_sdk::step(idempotent)]
async fn survive(directory: PathBuf) -> Result<Value> {
    if let Some(last) = heartbeat().last::<Value>()? {
        return Ok(last);
    }
    heartbeat().report(&json!({"row": 7}))?;
    while !directory.join("kill").exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    std::process::exit(1)
}

async fn export(ctx: Context, directory: PathBuf) -> Result<(u32, Value)> {
    let last = ctx.run(STUMBLE, ()).await?;
    Ok((last, ctx.run(SURVIVE, directory).await?))
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    App::without_protocol("posts-rust")
        .evict_after(Duration::from_millis(100))
        .workflow("pair", pair)
        .workflow("parent", parent)
        .workflow("export", export)
        .run()
        .await
}
