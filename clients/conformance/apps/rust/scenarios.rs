//! Implements the test scenarios that every SDK must pass, such as messages, steps, retries and timers.

use std::future::ready;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_sdk::{Context, Decode, Encode, Error, ErrorKind, Payload, Result, Retry, idempotency_key};
use serde_json::{Value, json};

use crate::job::Job;

const SHORT: Duration = Duration::from_millis(50);
pub(crate) const DAY: Duration = Duration::from_hours(24);

fn quickly() -> Retry {
    Retry::default().initial(Duration::from_millis(10))
}

pub(crate) async fn ring<T: Encode + Decode>(ctx: &Context, value: &T) -> Result<T> {
    ctx.send("left", "ping", value).await?;
    Ok(ctx.receive("right").await?.decode()?)
}

pub(crate) async fn messages(ctx: &Context, job: &Job) -> Result<Vec<Value>> {
    let mut replies = Vec::new();
    for value in job.value.as_array().ok_or("not a list")? {
        replies.push(ring(ctx, value).await?);
    }
    job.crash_point("main")?;
    Ok(replies)
}

pub(crate) async fn binary(ctx: &Context, job: &Job) -> Result<Payload> {
    let mut value = Payload::bytes((0..=255).collect::<Vec<u8>>().repeat(4096));
    for _ in 0..job.value.as_u64().ok_or("not a number")? {
        value = ring(ctx, &value).await?;
    }
    let part = ctx.step("slice", move || ready(Ok(Payload::bytes(value.data.slice(value.data.len() - 300..))))).await?;
    ctx.output(&part).await?;
    job.crash_point("main")?;
    Ok(part)
}

pub(crate) async fn steps(ctx: &Context, job: &Job) -> Result<Vec<String>> {
    let mut results = Vec::new();
    for name in ["a", "b"] {
        results.push(job.effect(ctx, "effect", name).await?);
        ctx.output(name).await?;
        job.crash_point(name)?;
    }
    Ok(results)
}

pub(crate) async fn interrupted(ctx: &Context, job: &Job) -> Result<Vec<String>> {
    let step = |name: &'static str| {
        let effect = job.with(move |job| async move {
            job.record(&format!("{name} {}", idempotency_key()?))?;
            job.crash_point(name)?;
            Ok("ran".to_owned())
        });
        ctx.step(name, effect)
    };
    let mut results = vec![step("again").idempotent().await?];
    results.push(step("asked").unknown(|| ready(Ok("looked up".to_owned()))).await?);
    if step("bare").await.is_err_and(|error| error.kind() == ErrorKind::OutcomeUnknown) {
        results.push("unknown".to_owned());
    }
    Ok(results)
}

pub(crate) async fn retries(ctx: &Context, job: &Job) -> Result<Vec<String>> {
    let flaky = job.with(|job| async move {
        job.record(&format!("flaky {}", idempotency_key()?))?;
        if job.first_time("one") || job.first_time("two") { Err("try again".into()) } else { Ok("done".to_owned()) }
    });
    let hopeless = job.with(|job| ready(job.record("hopeless").and(Err::<(), _>("no luck".into()))));
    let mut results = vec![ctx.step("flaky", flaky).retry(quickly()).await?];
    results.extend(ctx.step("hopeless", hopeless).retry(quickly().attempts(2)).await.err().map(|it| it.to_string()));
    let slow = ctx.step("slow", job.with(|job| job.wait_for("never"))).timeout(SHORT);
    if slow.await.is_err_and(|error| error.kind() == ErrorKind::StepTimeout) {
        results.push("timeout".to_owned());
    }
    job.crash_point("main")?;
    Ok(results)
}

pub(crate) async fn timers(ctx: &Context, job: &Job) -> Result<u128> {
    let before = ctx.now();
    job.effect(ctx, "effect", "before").await?;
    ctx.sleep(Duration::from_millis(job.value.as_u64().ok_or("not a number")?)).await?;
    job.crash_point("main")?;
    Ok(ctx.now().duration_since(before)?.as_millis())
}

pub(crate) async fn determinism(ctx: &Context, job: &Job) -> Result<String> {
    let now = ctx.now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
    let values = format!("{} {} {} {now}", ctx.uuid(), ctx.uuid(), ctx.random());
    job.effect(ctx, "effect", &values).await?;
    job.crash_point("main")?;
    Ok(values)
}

pub(crate) async fn signals(ctx: &Context, job: &Job) -> Result<Payload> {
    ctx.send("left", "stop", &()).await?;
    ctx.send("person", "ask", &job.value).await?;
    let message = match ctx.timeout(SHORT, ctx.receive("person")).await {
        Err(error) if error.kind() == ErrorKind::Timeout => {
            job.effect(ctx, "effect", "reminded").await?;
            ctx.receive("person").await?
        }
        message => message?,
    };
    job.crash_point("main")?;
    Ok(message.payload)
}

pub(crate) async fn checkpoints(ctx: &Context, job: &Job) -> Result<Value> {
    let restored: Option<Vec<String>> = ctx.restored()?;
    let mut seen = restored.clone().unwrap_or_default();
    while seen.len() < 8 {
        ctx.checkpoint(&seen).await?;
        let token = ring(ctx, &format!("{} {}", ctx.uuid(), ctx.random())).await?;
        job.effect(ctx, "effect", &token).await?;
        ctx.output(&token).await?;
        seen.push(token);
        if [2, 7].contains(&seen.len()) {
            job.crash_point(&seen.len().to_string())?;
        }
    }
    Ok(json!({"seen": seen, "restored": restored.is_some()}))
}

pub(crate) async fn races(ctx: &Context, job: &Job) -> Result<Vec<String>> {
    let branch = |(name, after): (&'static str, &'static str)| {
        let effect = job.with(move |job| async move {
            job.clone().wait_for(after).await?;
            job.record(name)
        });
        ctx.step(name, effect).into_future()
    };
    let mut branches: FuturesUnordered<_> = [("a", "c"), ("b", "start"), ("c", "b")].map(branch).into_iter().collect();
    let mut order = Vec::new();
    let all = async {
        while let Some(name) = branches.next().await.transpose()? {
            job.first_time(&name);
            order.push(name);
        }
        Ok::<_, Error>(())
    };
    job.first_time("start");
    tokio::select! {
        fired = ctx.sleep(DAY) => fired?,
        finished = all => finished?,
    }
    ring(ctx, &order).await?;
    job.crash_point("main")?;
    Ok(order)
}

pub(crate) async fn streams(ctx: &Context, job: &Job) -> Result {
    let context = ctx.clone();
    let generate = job.with(move |job| {
        let ctx = context.clone();
        async move {
            ctx.stream("token").await?;
            if job.first_time("one") { Err("try again".into()) } else { Ok(()) }
        }
    });
    ctx.step("generate", generate).retry(quickly()).await?;
    Ok(ctx.step("wait", job.with(|job| job.wait_for("finish"))).idempotent().await?)
}

pub(crate) async fn saga(ctx: &Context, job: &Job) -> Result {
    for name in ["first", "second"] {
        let own = job.clone();
        let undo = move |name| ready(own.record(&format!("undo {name}")).and_then(|_| own.crash_point("undo")));
        job.effect(ctx, "effect", name).compensate(undo).await?;
    }
    job.crash_point("main")?;
    if job.value == "fail" {
        return Err(Error::terminal("out of stock").into());
    }
    let slept = ctx.sleep(DAY).await;
    ctx.cleanup(async { job.effect(ctx, "cleanup", "cleanup").await }).await?;
    Ok(slept?)
}

pub(crate) async fn stuck(ctx: &Context, job: &Job) -> Result {
    let wait = |name: &'static str| {
        job.with(move |job| async move {
            job.record(name)?;
            job.wait_for(name).await?;
            Ok(format!("undo {name}"))
        })
    };
    let own = job.clone();
    let slow = ctx.step("slow", wait("slow")).compensate(move |line: String| ready(own.record(&line).map(drop)));
    let hung = ctx.step("hung", wait("hung")).cancel_grace(SHORT);
    let both = async {
        let (slow, hung) = tokio::join!(slow.into_future(), hung.into_future());
        slow.and(hung).map(drop)
    };
    let ending = if job.value == "fail" {
        let trigger = ctx.step("trigger", job.with(|job| job.wait_for("fail")));
        tokio::select! {
            biased;
            ended = both => ended,
            waited = trigger.into_future() => waited.and(Err(Error::terminal("out of stock"))),
        }
    } else {
        both.await
    };
    ctx.cleanup(async { job.effect(ctx, "cleanup", "cleanup").await }).await?;
    Ok(ending?)
}

pub(crate) async fn broken(ctx: &Context, job: &Job) -> Result<&'static str> {
    job.effect(ctx, "effect", "once").await?;
    if job.directory.join("repaired").exists() { Ok("repaired") } else { Err("a bug".into()) }
}

pub(crate) async fn skipped_receive(ctx: &Context, job: &Job) -> Result<Value> {
    job.effect(ctx, "effect", "first").await?;
    ctx.send("left", "ping", &1).await?;
    if !job.first_time("started") {
        job.effect(ctx, "stray", "stray").await?;
    }
    Ok(ctx.receive("right").await?.decode()?)
}
