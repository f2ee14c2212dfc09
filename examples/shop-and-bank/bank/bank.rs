//! The bank as an axum service: `cargo run --example bank -- 127.0.0.1:8080`. Its step and its routes share the ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use rekindle_sdk::{App, Context, Result, ServeOptions, Serving, SkipReplays, idempotency_key, step};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tracing_subscriber::prelude::*;

const LIMIT_CENTS: u64 = 100_000;

/// Stands in for a database that books once per key.
type Ledger = Arc<Mutex<BTreeMap<String, u64>>>;

#[step(idempotent)]
async fn debit(ledger: &Ledger, cents: u64) -> Result<String> {
    ledger.lock().await.insert(idempotency_key()?, cents);
    Ok(format!("paid {cents}"))
}

async fn bank(ctx: Context) -> Result {
    let cents: u64 = ctx.receive("shop").await?.decode()?;
    if cents > LIMIT_CENTS {
        tracing::info!(cents, "declined");
        return Ok(ctx.send("shop", "declined", &()).await?);
    }
    ctx.send("shop", "authorized", &()).await?;
    // The cluster lets only `capture` through here, and only after the warehouse has shipped.
    ctx.receive("shop").await?;
    let receipt = ctx.run(DEBIT, cents).await?;
    Ok(ctx.send("shop", "captured", &receipt).await?)
}

async fn debited(State(ledger): State<Ledger>) -> Json<u64> {
    Json(ledger.lock().await.values().sum())
}

async fn readiness(State(serving): State<Serving>) -> Result<&'static str, (StatusCode, String)> {
    serving.problem().map_or(Ok("ok"), |problem| Err((StatusCode::SERVICE_UNAVAILABLE, problem)))
}

#[tokio::main]
async fn main() -> Result {
    tracing_subscriber::fmt().finish().with(SkipReplays).init();
    let listener = TcpListener::bind(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:8080")).await?;
    let ledger = Ledger::default();
    let routes = Router::new().route("/debited", get(debited).with_state(ledger.clone()));

    let app = App::new("purchase", "purchase.scr")
        .protocol_sources(&[("purchase.scr", include_str!("../purchase.scr"))])
        .state(ledger)
        .role("bank", bank);
    let serving = app.serve(ServeOptions::default().roles(&["bank"]).max_steps(16)).await?;
    let routes = routes.route("/readyz", get(readiness).with_state(serving.clone()));

    let mut terminate = signal(SignalKind::terminate())?;
    let signalled = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    axum::serve(listener, routes).with_graceful_shutdown(signalled).await?;
    serving.shutdown().await;
    Ok(())
}
