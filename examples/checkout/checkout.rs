//! The checkout in Rust:
//!
//! ```sh
//! cargo build --example checkout
//! rekindle run target/debug/examples/checkout --input '{"id": 17, "cents": 990}'
//! ```

use std::process::ExitCode;

use rekindle_sdk::{App, Context, Result, Retry};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Order {
    id: u64,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    order: u64,
    payment: String,
}

async fn shop(ctx: Context, order: Order) -> Result<Option<Receipt>> {
    ctx.send("bank", "charge", &order).await?;
    let reply = ctx.receive("bank").await?;
    Ok(if reply.label == "paid" { Some(reply.decode()?) } else { None })
}

async fn bank(ctx: Context) -> Result {
    let order: Order = ctx.receive("shop").await?.decode()?;
    let charge = ctx.step("charge", move || async move { charge_card(order) });
    match charge.idempotent().retry(Retry::default()).await? {
        Some(receipt) => ctx.send("shop", "paid", &receipt).await?,
        None => ctx.send("shop", "declined", &()).await?,
    }
    Ok(())
}

/// Stands in for a payment provider, which charges once per idempotency key.
fn charge_card(order: Order) -> Result<Option<Receipt>> {
    let payment = rekindle_sdk::idempotency_key()?;
    Ok((order.cents <= 100_000).then_some(Receipt { order: order.id, payment }))
}

#[tokio::main]
async fn main() -> ExitCode {
    App::new("checkout", concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/checkout/checkout.scr"))
        .role("shop", shop)
        .role("bank", bank)
        .run()
        .await
}
