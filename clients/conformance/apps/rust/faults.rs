//! Programs that once repeated an effect or lost a compensation, in Rust. See `test_faults.py`.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use rekindle_sdk::{App, Context, Error, Result, Retry, RoleSettings, idempotency_key};
use serde_json::{Value, json};

use crate::job::Job;

/// The item whose step has a compensation without a name.
const UNNAMED: u32 = 7;

async fn lead(ctx: Context, job: Job) -> Result<Value> {
    let result = match job.scenario.as_str() {
        "lookup" => lookup(&ctx, &job).await?.into(),
        "stateless" => stateless(&ctx, &job).await?.into(),
        "rounds" => rounds(&ctx, &job).await.map(|()| Value::Null)?,
        "blocks" => blocks(&ctx, &job).await.into(),
        "late" => late(&ctx, &job).await?.into(),
        "prologue" => prologue(&ctx, &job).await.map(|()| Value::Null)?,
        "overtaken" => overtaken(&ctx, &job).await.map(|()| Value::Null)?,
        "swapped" => json!(swapped(&ctx, &job).await?),
        "differs" => {
            ctx.send("hidden", "item", &(10 + SystemTime::UNIX_EPOCH.elapsed()?.subsec_nanos())).await?;
            ctx.receive("hidden").await?;
            job.effect(&ctx, "effect", "sent").await?;
            job.crash_point("main").map(|()| Value::Null)?
        }
        "unnamed" => {
            ctx.send("hidden", "item", &UNNAMED).await?;
            ctx.receive("hidden").await?.label.into()
        }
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

async fn swapped(ctx: &Context, job: &Job) -> Result<(String, String)> {
    if job.value != json!("late") {
        return tokio::try_join!(charge_card(ctx, job, "a"), charge_card(ctx, job, "b"));
    }
    let (first, second) = tokio::join!(charge_card(ctx, job, "a"), charge_card(ctx, job, "b"));
    Ok((first?, second?))
}

async fn charge_card(ctx: &Context, job: &Job, card: &str) -> Result<String> {
    if card == "a" {
        job.crash_point("task")?;
    }
    let step = job.effect(ctx, "charge", card).arguments(&card);
    let step = if job.value == json!("late") { step.idempotent() } else { step };
    Ok(step.await?)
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
    // The function must begin before its timeout, also on a busy machine.
    let outcome = ctx.step("block", block).timeout(Duration::from_secs(2)).compensate(undo).await;
    outcome.map_or_else(|error| error.code().to_owned(), |(line, _)| line)
}

async fn late(ctx: &Context, job: &Job) -> Result<String> {
    let book = job.with(async |job| {
        let key = idempotency_key()?;
        job.record("began")?;
        tokio::task::block_in_place(|| {
            while !job.directory.join("finish").exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Ok((job.record(&key)?, job))
    });
    let timeout =
        if job.directory.join("finish").exists() { Duration::from_secs(3600) } else { Duration::from_millis(500) };
    Ok(ctx.step("book", book).idempotent().timeout(timeout).compensate(undo).await?.0)
}

async fn overtaken(ctx: &Context, job: &Job) -> Result {
    let quick = |name| ctx.step(name, job.with(async |_| Ok(1))).into_future();
    if ctx.restored::<()>()?.is_none() {
        tokio::select! {
            biased;
            slept = ctx.sleep(Duration::from_millis(200)) => slept?,
            done = quick("quick") => done.map(drop)?,
        }
        std::thread::sleep(Duration::from_millis(600));
    }
    ctx.checkpoint(&()).await?;
    job.record(&ctx.now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis().to_string())?;
    quick("after").await?;
    job.crash_point("main")
}

async fn prologue(ctx: &Context, job: &Job) -> Result {
    let began = ctx.now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    for number in ctx.restored::<u32>()?.unwrap_or(0)..4 {
        if number % 3 == 0 {
            job.record(&format!("{number} {began} {}", ctx.uuid()))?;
        }
        ctx.sleep(Duration::from_millis(5)).await?;
        if number == 3 {
            job.crash_point("main")?;
        }
        ctx.checkpoint(&(number + 1)).await?;
    }
    Ok(())
}

async fn undo((line, job): (String, Job)) -> Result {
    job.record(&format!("undo {line}")).map(drop)
}

async fn book(ctx: Context, job: Job) -> Result {
    loop {
        ctx.checkpoint(&()).await?;
        let Some(number) = ctx.receive("main").await?.decode::<Option<u32>>()? else { return Ok(()) };
        let book = job.with(move |job| std::future::ready(job.record(&number.to_string()).map(|line| (line, job))));
        let step = ctx.step("book", book);
        if number == UNNAMED { step.compensate(async |_| Ok(())) } else { step.compensate(undo) }.await?;
        if number == 1 || number == UNNAMED {
            return Err("bad item".into());
        }
        ctx.send("main", "ok", &()).await?;
    }
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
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
