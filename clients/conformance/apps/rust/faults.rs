//! Programs that once repeated an effect or lost a compensation, in Rust. ../../README.md describes each.

#[expect(dead_code, reason = "the other apps use the rest")]
mod job;

use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, Result, Retry, RoleSettings};
use serde_json::{Value, json};

use self::job::Job;

async fn lead(ctx: Context, job: Job) -> Result<Value> {
    let result = match job.scenario.as_str() {
        "lookup" => lookup(&ctx, &job).await?.into(),
        "stateless" => stateless(&ctx, &job).await?.into(),
        "rounds" => rounds(&ctx, &job).await.map(|()| Value::Null)?,
        "blocks" => blocks(&ctx, &job).await.into(),
        helper => {
            for number in 0..3 {
                ctx.send(helper, "item", &number).await?;
                ctx.receive(helper).await?;
            }
            return Err(Error::terminal("roll back").into());
        }
    };
    for peer in ["hidden", "down"] {
        ctx.send(peer, "bye", &()).await?;
    }
    Ok(result)
}

async fn lookup(ctx: &Context, job: &Job) -> Result<String> {
    let charge = job.with(async |job| {
        job.record("charge")?;
        job.crash_point("charge")?;
        Ok("charged".to_owned())
    });
    let find = job.with(async |job| {
        job.record("lookup")?;
        match (job.directory.join("reachable").exists(), job.value == json!("absent")) {
            (false, _) => Err("no answer".into()),
            (true, true) => Err(Error::not_executed().into()),
            (true, false) => Ok("found".to_owned()),
        }
    });
    let retry = Retry::default().attempts(2).initial(Duration::from_millis(10));
    Ok(ctx.step("charge", charge).unknown(find).retry(retry).await?)
}

async fn stateless(ctx: &Context, job: &Job) -> Result<bool> {
    let is_restored = ctx.restored::<()>()?.is_some();
    if !is_restored {
        job.effect(ctx, "effect", "setup").await?;
    }
    ctx.checkpoint(&()).await?;
    ctx.sleep(Duration::from_millis(1)).await?;
    job.crash_point("main")?;
    Ok(is_restored)
}

async fn rounds(ctx: &Context, job: &Job) -> Result {
    let restored = ctx.restored::<u32>()?;
    if restored.is_none() {
        job.effect(ctx, "effect", "setup").await?;
    }
    let batch = ctx.uuid();
    for number in restored.unwrap_or(0)..6 {
        let line = format!("{batch} {}", ctx.uuid());
        if number % 2 == 1 {
            job.effect(ctx, "effect", &line).await?;
            ctx.output(&line).await?;
            job.crash_point(&number.to_string())?;
        }
        ctx.checkpoint(&(number + 1)).await?;
    }
    Ok(())
}

async fn blocks(ctx: &Context, job: &Job) -> String {
    let block = job.with(async |job| {
        tokio::task::block_in_place(|| {
            while !job.directory.join("finish").exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Ok((job.record("late")?, job))
    });
    let outcome = ctx.step("block", block).timeout(Duration::from_millis(50)).compensate(undo).await;
    outcome.map_or_else(|error| error.code().to_owned(), |(line, _)| line)
}

async fn undo((line, job): (String, Job)) -> Result {
    job.record(&format!("undo {line}")).map(drop)
}

async fn book(ctx: Context, job: Job) -> Result {
    loop {
        ctx.checkpoint(&()).await?;
        let Some(number) = ctx.receive("main").await?.decode::<Option<u32>>()? else { return Ok(()) };
        let book = job.with(move |job| std::future::ready(job.record(&number.to_string()).map(|line| (line, job))));
        ctx.step("book", book).compensate(undo).await?;
        if number == 1 {
            return Err("bad item".into());
        }
        ctx.send("main", "ok", &()).await?;
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let saves = || RoleSettings::default().checkpoint_every(1);
    App::new("faults-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/faults.scr"))
        .max_restarts(3)
        .compensation("undo", undo)
        .role_with("main", lead, saves())
        .role_with("hidden", book, saves())
        .role_with("down", book, saves())
        .run()
        .await
}
