//! A test app whose order steps keep running while servers restart or connections fail. See `apps/outages.py`.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, ErrorKind, Result, idempotency_key};
use serde::{Deserialize, Serialize};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Order {
    id: String,
    kind: String,
    gate: PathBuf,
    blocks: u64,
    seconds: f64,
    bytes: Option<usize>,
}

/// The order's id, and some text.
type Receipt = (String, String);

pub(crate) fn app() -> Result<App> {
    let app =
        App::without_protocol("outages").workflow("order", order).step("find", find).compensation("refund", refund);
    let Ok(takeover) = std::env::var("TAKEOVER") else { return Ok(app) };
    Ok(app.takeover(humantime::parse_duration(&takeover)?))
}

fn note(event: &str, id: &str, key: &str) -> Result {
    let line = format!("{event} {id} {} {key}\n", std::process::id());
    Ok(File::options().append(true).open("effects")?.write_all(line.as_bytes())?)
}

#[rekindle_sdk::step]
async fn charge(order: Order) -> Result<Receipt> {
    let key = idempotency_key()?;
    let running = rekindle_sdk::cancellation()?;
    note("began", &order.id, &key)?;
    // This blocks the runtime's only thread.
    std::thread::sleep(Duration::from_secs(order.blocks));
    let thread = tokio::task::spawn_blocking(move || {
        let _running = running;
        std::thread::sleep(Duration::from_secs_f64(order.seconds));
        while !order.gate.exists() {
            std::thread::sleep(POLL_INTERVAL);
        }
        note("charged", &order.id, &key)?;
        Ok((order.id, "x".repeat(order.bytes.unwrap_or(1))))
    });
    thread.await?
}

async fn find(order: Order) -> Result<Receipt> {
    let is_charged = fs::read_to_string("effects")?.contains(&format!("charged {} ", order.id));
    if is_charged { Ok((order.id, "x".to_owned())) } else { Err(Error::not_executed().into()) }
}

async fn refund((id, _): Receipt) -> Result {
    note("refunded", &id, &idempotency_key()?)
}

async fn talk(ctx: Context, order: Order) -> Result<Receipt> {
    ctx.stream("before").await?;
    note("began", &order.id, &idempotency_key()?)?;
    tokio::time::sleep(Duration::from_secs_f64(order.seconds)).await;
    while !order.gate.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    ctx.stream("after").await?;
    note("charged", &order.id, &idempotency_key()?)?;
    Ok((order.id, "x".to_owned()))
}

async fn order(ctx: Context, order: Order) -> Result<usize> {
    let charge = || ctx.run(CHARGE, order.clone());
    let speaker = ctx.clone();
    let step = match order.kind.as_str() {
        "stream" => ctx.step("charge", move || talk(speaker.clone(), order.clone())),
        "readonly" => charge().readonly(),
        "lookup" => charge().lookup(find),
        "reversible" => charge().lookup(find).compensate(refund),
        "idempotent" => charge().idempotent(),
        "overdue" => {
            let block = || async {
                std::thread::sleep(2 * POLL_INTERVAL);
                Ok(())
            };
            let outcome = ctx.step("block", block).readonly().timeout(POLL_INTERVAL).await;
            return Ok(outcome.is_err_and(|error| error.kind() == ErrorKind::StepTimeout).into());
        }
        _ => charge(),
    };
    Ok(step.await?.1.len())
}
