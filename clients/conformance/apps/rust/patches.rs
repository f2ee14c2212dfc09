//! Two releases of an app, of which the second adds a role under a patch. See `apps/patches.py`.

use std::time::Duration;

use rekindle_sdk::{App, Context, Result};

fn is_new() -> bool {
    std::env::var("RELEASE").is_ok_and(|release| release == "2")
}

async fn author(ctx: Context, place: String) -> Result<(bool, bool)> {
    ctx.send("printer", "draft", &()).await?;
    if place == "before" {
        ctx.signal("go").receive::<()>().await?;
    }
    let is_vetted = is_new() && ctx.patched("legal")?;
    if is_vetted {
        ctx.send("lawyer", "vet", &()).await?;
    }
    if place == "within" {
        ctx.signal("go").receive::<()>().await?;
    }
    ctx.send("printer", "print", &()).await?;
    if place == "after" {
        ctx.signal("go").receive::<()>().await?;
    }
    Ok((is_vetted, ctx.receive("printer").await?.decode()?))
}

async fn printer(ctx: Context) -> Result {
    ctx.receive("author").await?;
    let is_vetted = is_new() && ctx.patched("legal")?;
    if is_vetted {
        ctx.receive("lawyer").await?;
    }
    ctx.receive("author").await?;
    Ok(ctx.send("author", "printed", &is_vetted).await?)
}

async fn lawyer(ctx: Context) -> Result {
    ctx.receive("author").await?;
    Ok(ctx.send("printer", "cleared", &()).await?)
}

pub(crate) fn app() -> App {
    let name = if is_new() { "patches" } else { "unpatched" };
    let app = App::new("patches", format!("{}/../conformance/apps/{name}.scr", env!("CARGO_MANIFEST_DIR")));
    let app = app.evict_after(Duration::from_millis(50)).role("author", author).role("printer", printer);
    if is_new() { app.role("lawyer", lawyer) } else { app }
}
