//! A test app for role families, child sessions, and the branches that the runtime takes, such as `on failure`. See `apps/families.py`.

use std::process::ExitCode;

use futures::TryStreamExt;
use rekindle_sdk::{App, Context, Message, Result, RoleSettings};
use serde_json::{Value, json};

use crate::job::Job;

async fn lead(ctx: Context, job: Job) -> Result<Value> {
    let members = ctx.family("member")?;
    members.send("question", &10).await?;
    let answers: Vec<Value> = members.gather().await?.iter().map(Message::decode).collect::<Result<_, _>>()?;
    job.crash_point("gathered")?;
    members.dispatch(job.value.as_array().ok_or("not a list")?).await?;
    let rows: Value = ctx.receive("sink").await?.decode()?;
    ctx.send("person", "ask", &()).await?;
    let decision = ctx.receive("person").await?.label;

    let scenario = |name: &str| {
        let input = Job { scenario: name.to_owned(), crash: "none".to_owned(), value: "fail".into(), ..job.clone() };
        ctx.child("scenarios-python", &input).key(name)
    };
    let child: Value = scenario("steps").call().await?;
    let doomed = scenario("saga").start().await?;
    job.crash_point("started")?;
    let id = doomed.id().to_owned();
    let reason = doomed.result::<()>().await.err().map(|error| error.to_string());
    Ok(json!({"answers": answers, "rows": rows, "decision": decision, "child": child, "doomed": [id, reason]}))
}

async fn member(ctx: Context, job: Job) -> Result {
    let question: usize = ctx.receive("main").await?.decode()?;
    let (index, size) = (ctx.index().ok_or("no index")?, ctx.family(ctx.role())?.size());
    if index == 2 {
        job.crash_point("member")?;
    }
    ctx.send("main", "answer", &[question * index, size]).await?;
    while let Some(item) = ctx.receive("main").await?.decode::<Option<String>>()? {
        let row = job.effect(&ctx, "effect", &item).await?;
        if row == "poison" {
            return Err("poisoned".into());
        }
        ctx.send("sink", "row", &row).await?;
        ctx.send("main", "ready", &()).await?;
    }
    Ok(ctx.send("sink", "stop", &()).await?)
}

async fn sink(ctx: Context, job: Job) -> Result {
    let (mut messages, mut rows) = (ctx.family("member")?.messages(), Vec::<String>::new());
    while let Some(message) = messages.try_next().await? {
        if message.label == "row" {
            rows.push(message.decode()?);
            job.crash_point("sink")?;
        } else if message.label == "failed" {
            let failure: Value = message.decode()?;
            rows.push(format!("failed {}", failure["message"]["payload"].as_str().unwrap_or_default()));
        }
    }
    rows.sort();
    Ok(ctx.send("main", "rows", &rows).await?)
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let app = App::new("families-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/families.scr"))
        .role("main", lead)
        .role("sink", sink);
    app.role_with("member", member, RoleSettings::default().count(2)).external("person").run().await
}
