//! Test workflows whose role calls other steps after its crash, and records each effect with its idempotency key. See `apps/ledger.py`.

use std::future::{Ready, ready};
use std::time::Duration;

use futures::future::try_join_all;
use rekindle_sdk::{App, Context, Error, OnOrphan, Result, RoleSettings, Step, idempotency_key};

use crate::job::Job;

type Effect = (Job, String);

pub(crate) fn declare(app: App) -> App {
    let workflow = |name: &str, settings: RoleSettings| {
        App::without_protocol(name).claim_timeout(Duration::from_mins(10)).role_with(
            name,
            play,
            settings.nondeterministic(),
        )
    };
    app.add_step(PERFORM)
        .add_step(RENT)
        .step("find", find)
        .compensation("undo", undo)
        .add_workflow(workflow("reporting", RoleSettings::default().checkpoint_every(1000)).on_orphan(OnOrphan::Report))
        .add_workflow(workflow("pausing", RoleSettings::default()).on_orphan(OnOrphan::Pause))
}

fn record(prefix: &str, (job, effect): Effect) -> Result<Effect> {
    job.record(&format!("{prefix}{effect} {}", idempotency_key()?))?;
    if effect.ends_with('!') {
        job.crash_point("step")?;
    }
    Ok((job, effect))
}

#[rekindle_sdk::step]
async fn perform(effect: Effect) -> Result<Effect> {
    record("", effect)
}

#[rekindle_sdk::step]
async fn rent(effect: Effect) -> Result<Effect> {
    effect.0.record(&effect.1).map(|_| effect)
}

fn undo(effect: Effect) -> Ready<Result> {
    ready(record("undo-", effect).map(drop))
}

fn find(effect: Effect) -> Ready<Result<Effect>> {
    let is_lost = effect.1.contains("lost");
    let found = record("find-", effect);
    ready(if is_lost { Err(Error::not_executed().into()) } else { found })
}

pub(crate) fn step(ctx: &Context, job: &Job, word: &str, effect: &str) -> Step<Effect> {
    let name = word.split_once(':').map_or(word, |(name, _)| name);
    let input = (job.clone(), effect.to_owned());
    match name {
        "closure" => ctx.step(name, move || perform(input.clone())).idempotent(),
        "reserve" => ctx.run_as(name, PERFORM, input).idempotent().compensate(undo),
        "rent" => ctx.run_as(name, RENT, input).idempotent().compensate(undo),
        "book" => ctx.run_as(name, PERFORM, input).lookup(find).compensate(undo),
        "read" => ctx.run_as(name, PERFORM, input).readonly(),
        _ => ctx.run_as(name, PERFORM, input).idempotent(),
    }
}

async fn play(ctx: Context, job: Job) -> Result<Option<i64>> {
    let script: Vec<String> = match ctx.restored()? {
        Some(script) => script,
        None => serde_json::from_value(job.value[usize::from(!job.first_time("started"))].clone())?,
    };
    let mut result = None;
    for (at, word) in script.iter().enumerate() {
        let rest = &script[at..];
        match word.as_str() {
            "crash" => job.crash_point("role")?,
            "save" => ctx.checkpoint(rest).await?,
            "ask" => result = ctx.signal("approve").about(rest).state(rest).receive().await?,
            _ if word.ends_with(":url") => {
                let callback = ctx.callback::<i64>()?;
                step(&ctx, &job, word, &callback.url()?).await?;
                job.crash_point("role")?;
                job.first_time("listening");
                result = Some(callback.receive().await?);
            }
            _ => {
                let steps: Vec<_> =
                    word.split('+').map(|effect| step(&ctx, &job, effect, effect).into_future()).collect();
                try_join_all(steps).await?;
            }
        }
    }
    Ok(result)
}
