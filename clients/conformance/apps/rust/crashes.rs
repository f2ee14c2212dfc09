//! A test app in which members of a pool crash, and the `crash` branches of the protocol handle their loss. See `apps/crashes.py`.

use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::{App, Context, Message, Result, RoleSettings};

async fn lead(ctx: Context, items: Vec<String>) -> Result<Vec<Option<String>>> {
    Ok(ctx.family("member")?.dispatch(&items).await?.iter().map(Message::decode).collect::<Result<_, _>>()?)
}

async fn member(ctx: Context, _: Vec<String>) -> Result {
    if ctx.index() == Some(1) {
        return Err("it does not start".into());
    }
    ctx.send("main", "hello", &()).await?;
    while let Some(item) = ctx.receive("main").await?.decode::<Option<String>>()? {
        if item == "poison" {
            return Err("poisoned".into());
        }
        ctx.sleep(Duration::from_millis(10)).await?;
        ctx.send("main", "ready", &item).await?;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    App::new("crashes-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/crashes.scr"))
        .role("main", lead)
        .role_with("member", member, RoleSettings::default().count(3))
        .run()
        .await
}
