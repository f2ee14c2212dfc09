//! A test app for the messaging calls `ask`, `messages` and `link` of a role's context. See `apps/links.py`.

use std::process::ExitCode;
use std::time::Duration;

use futures::TryStreamExt;
use rekindle_sdk::{App, Context, Result, RoleSettings};
use serde_json::json;

async fn lead(ctx: Context, number: usize) -> Result<(String, Option<usize>)> {
    let mut total: usize = 0;
    for reply in ctx.family("member")?.ask("scale", &number).await? {
        total = ctx.ask("adder", "add", &reply.decode::<usize>()?).await?.decode()?;
    }
    ctx.send("adder", "stop", &()).await?;
    let url =
        ctx.link_with("person", "check", &json!({"total": total}), json!({"change": {"type": "integer"}})).await?;
    ctx.publish(&url).await?;
    let answer = ctx.receive("person").await?;
    Ok((answer.label.clone(), answer.decode()?))
}

async fn member(ctx: Context) -> Result {
    let mut messages = ctx.messages("main", None);
    while let Some(message) = messages.try_next().await? {
        ctx.send("main", "scaled", &(message.decode::<usize>()? * ctx.index().unwrap_or_default())).await?;
    }
    Ok(())
}

async fn adder(ctx: Context) -> Result {
    let (mut messages, mut total) = (ctx.messages("main", Some("stop")), 0);
    while let Some(message) = messages.try_next().await? {
        total += message.decode::<usize>()?;
        ctx.send("main", "total", &total).await?;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    App::new("links-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/links.scr"))
        .evict_after(Duration::from_millis(100))
        .role("main", lead)
        .role_with("member", member, RoleSettings::default().count(2))
        .role("adder", adder)
        .external("person")
        .run()
        .await
}
