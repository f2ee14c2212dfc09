//! Replays a session of a real cluster against changed code.

use std::path::PathBuf;
use std::process::Output;
use std::sync::atomic::{AtomicU32, Ordering};

use rekindle_sdk::testing::{Verdict, replay, replay_verdicts};
use rekindle_sdk::{App, Context, ErrorKind, OnChange, Result, ServeOptions, Workflow, step};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::Mutex;

use super::assert_fails;

const PAY: Workflow<(), u32> = Workflow::new("shop.pay");
const QUOTE: Workflow<(), ()> = Workflow::new("shop.quote");
const STOCK: Workflow<(), ()> = Workflow::new("shop.stock");
static CHARGED: AtomicU32 = AtomicU32::new(0);

#[step]
async fn charge(cents: u32) -> Result<u32> {
    Ok(CHARGED.fetch_add(cents, Ordering::Relaxed))
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Price {
    Fixed { cents: u32 },
}

#[step]
async fn price(cents: u32) -> Result<Price> {
    Ok(Price::Fixed { cents })
}

#[step]
async fn count(shelves: &Mutex<u32>) -> Result<u32> {
    Ok(*shelves.lock().await)
}

async fn export(session: &str, directory: &str) -> Result<Output> {
    let built = std::env::current_exe()?.with_file_name("../../../../rekindle");
    let mut export = Command::new(std::env::var_os("REKINDLE").map_or(built, PathBuf::from));
    Ok(export.args(["session", "export", session, "--to", directory]).output().await?)
}

fn shop(step: &'static str, cents: u32) -> App {
    App::without_protocol("shop")
        .workflow("pay", move |ctx: Context| async move { Ok(ctx.run_as(step, CHARGE, cents).await?) })
        .register(QUOTE, async |ctx: Context, ()| Ok(ctx.run(PRICE, 5).await.map(drop)?))
        .register(STOCK, async |ctx: Context, ()| Ok(ctx.run(COUNT, ()).await.map(drop)?))
        .on_change(OnChange::Report)
        .max_restarts(1)
}

#[tokio::test]
async fn an_exported_session_tells_compatible_code_from_other() -> Result {
    let project = tempfile::tempdir()?;
    std::env::set_current_dir(&project)?;
    let serving = shop("charge", 5).serve(ServeOptions::default()).await?;
    let session = PAY.start(serving.client(), &()).await?;
    session.result().await?;
    let quote = QUOTE.start(serving.client(), &()).await?;
    quote.result().await?;
    let stateless = STOCK.start(serving.client(), &()).await?.result_or_paused().await;
    let exported = [export(session.id(), "sessions").await?, export(quote.id(), "quotes").await?];
    serving.shutdown().await;
    assert!(exported.iter().all(|it| it.status.success()), "{exported:?}");
    assert_fails(stateless, ErrorKind::Paused, "pass a value of that type to `App::state`");

    assert_eq!(replay(shop("charge", 5), "sessions").await?[0].verdict, Verdict::Same);
    assert_eq!(replay_verdicts(shop("charge", 6), "sessions").await?[0].verdict, Verdict::Changed);
    assert_fails(replay(shop("bill", 5), "sessions").await, ErrorKind::ReplayDiffers, session.id());
    assert_eq!(CHARGED.load(Ordering::Relaxed), 5);
    let hidden = replay(shop("charge", 5), "quotes").await?.remove(0);
    assert!(hidden.verdict == Verdict::Unchecked && hidden.reason.contains("result of step `price`"), "{hidden:?}");

    assert_fails(replay(shop("charge", 5), "missing").await, ErrorKind::Usage, "rekindle session export");
    std::fs::write("sessions/damaged.json", "{")?;
    assert_fails(replay(shop("charge", 5), "sessions").await, ErrorKind::Usage, "damaged.json");
    Ok(std::env::set_current_dir(env!("CARGO_MANIFEST_DIR"))?)
}
