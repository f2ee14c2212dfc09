//! The roles that play the scenarios. ../scenarios.py specifies each. `scenarios check-client DIRECTORY` tests the client.

use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::{App, Context, Encode, Payload, Result, RoleSettings};

use crate::job::Job;
use crate::{client, rust_only, scenarios};

#[tokio::main]
pub(crate) async fn main() -> Result<ExitCode> {
    if let [_, command, directory] = &std::env::args().collect::<Vec<_>>()[..]
        && command == "check-client"
    {
        return client::check(directory).await.and(Ok(ExitCode::SUCCESS));
    }
    let app = App::new("scenarios-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/scenarios.scr"))
        .evict_after(Duration::from_millis(100))
        .max_restarts(3)
        .role_with("main", play, RoleSettings::default().checkpoint_every(3))
        .role("left", left)
        .role("right", right)
        .external("person")
        .compensation("release", rust_only::release);
    Ok(app.run().await)
}

async fn play(ctx: Context, job: Job) -> Result<Payload> {
    let (ctx, job) = (&ctx, &job);
    let result = match job.scenario.as_str() {
        "messages" => scenarios::messages(ctx, job).await?.encode(),
        "binary" => scenarios::binary(ctx, job).await?.encode(),
        "steps" => scenarios::steps(ctx, job).await?.encode(),
        "interrupted" => scenarios::interrupted(ctx, job).await?.encode(),
        "retries" => scenarios::retries(ctx, job).await?.encode(),
        "timers" => scenarios::timers(ctx, job).await?.encode(),
        "determinism" => scenarios::determinism(ctx, job).await?.encode(),
        "signals" => return scenarios::signals(ctx, job).await,
        "checkpoints" => scenarios::checkpoints(ctx, job).await?.encode(),
        "races" => scenarios::races(ctx, job).await?.encode(),
        "streams" => scenarios::streams(ctx, job).await?.encode(),
        "saga" => scenarios::saga(ctx, job).await?.encode(),
        "stuck" => scenarios::stuck(ctx, job).await?.encode(),
        "broken" => scenarios::broken(ctx, job).await?.encode(),
        "skipped_receive" => scenarios::skipped_receive(ctx, job).await?.encode(),
        "violation" => ctx.send("left", "shout", &()).await?.encode(),
        "mistakes" => rust_only::mistakes(ctx).await?.encode(),
        "long_saga" => rust_only::long_saga(ctx, job).await?.encode(),
        other => return Err(format!("no scenario `{other}`").into()),
    };
    ctx.send("left", "stop", &()).await?;
    ctx.send("person", "bye", &()).await?;
    Ok(result?)
}

async fn left(ctx: Context, job: Job) -> Result {
    loop {
        let message = ctx.receive("main").await?;
        if message.label != "ping" {
            return Ok(ctx.send("right", "stop", &()).await?);
        }
        if job.scenario == "messages" {
            job.crash_point("left")?;
        } else if job.scenario == "skipped_receive" {
            ctx.signal("go").receive::<()>().await?;
        }
        ctx.send("right", "pass", &message.payload).await?;
    }
}

async fn right(ctx: Context, job: Job) -> Result {
    loop {
        let message = ctx.receive_any().await?;
        if message.label != "pass" {
            return Ok(());
        }
        ctx.send("main", "pong", &message.payload).await?;
        if job.scenario == "messages" {
            job.crash_point("right")?;
        }
    }
}
