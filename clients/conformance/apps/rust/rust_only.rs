//! Scenarios for what only the Rust SDK has.

use std::future::ready;

use rekindle_sdk::{Context, Error, Payload, Result, Retry};

use crate::job::Job;
use crate::scenarios::ring;

/// Returns the code and text of the error of each mistake.
pub(crate) async fn mistakes(ctx: &Context) -> Result<Vec<(String, String)>> {
    let (spawned, inside) = (ctx.clone(), ctx.clone());
    let output_inside = move || {
        let ctx = inside.clone();
        async move { Ok(ctx.output(&1).await?) }
    };
    let only_io = Retry::default().on(<dyn std::error::Error>::is::<std::io::Error>);
    let errors = [
        ctx.send("left", "ping", &f64::NAN).await.err(),
        ctx.stream(&Payload::bytes(vec![0; 5 << 20])).await.err(),
        ctx.step("nested", output_inside).retry(only_io).await.err(),
        ctx.step("infinite", || ready(Ok(f64::INFINITY))).retry(Retry::default()).await.err(),
        ctx.step::<(), _, _>("panics", || async { panic!("in a step") }).await.err(),
        ctx.step::<(), _, _>("final", || ready(Err(Error::terminal("no").into()))).retry(Retry::default()).await.err(),
        tokio::spawn(async move { spawned.receive("right").await }).await?.err(),
        rekindle_sdk::idempotency_key().err(),
    ];
    Ok(errors.into_iter().flatten().map(|error| (error.code().to_owned(), error.to_string())).collect())
}

/// Registers a compensation in each round, resumes from a checkpoint, and fails.
pub(crate) async fn long_saga(ctx: &Context, job: &Job) -> Result {
    for round in ctx.restored()?.unwrap_or(0)..6 {
        ctx.checkpoint(&round).await?;
        ring(ctx, &round).await?;
        ctx.step("reserve", job.with(move |job| ready(Ok((job, round))))).compensate(release).await?;
    }
    job.crash_point("main")?;
    let error = Error::terminal(format_args!(
        "restored: {}, after: {:?}",
        ctx.restored::<u32>()?.is_some(),
        ctx.recovery().map(|it| &it.reason)
    ));
    Err(anyhow::Error::new(error).into())
}

pub(crate) async fn release((job, round): (Job, u32)) -> Result {
    job.record(&format!("undo {round}")).map(drop)
}
