//! The checkout in Rust: `cargo run --example checkout -- --input '{"id": 17, "cents": 990}'`.

use rekindle_sdk::{Context, Result, Retry, idempotency_key, step, typed::End};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore as Pool;

rekindle_sdk::protocol!(mod checkout = "../../examples/checkout/checkout.scr");
use checkout::{Bank, Shop, bank, shop};

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    id: u64,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    order: u64,
    payment: String,
}

async fn shop(_: Context, start: shop::Start, order: Order) -> Result<End<Option<Receipt>>> {
    Ok(match start.send_charge(Bank, &order).await?.receive().await? {
        shop::AfterCharge::Paid(receipt, end) => end.with(Some(receipt)),
        shop::AfterCharge::Declined(end) => end.with(None),
    })
}

async fn bank(ctx: Context, start: bank::Start) -> Result<End> {
    let (order, reply) = start.receive().await?;
    Ok(match ctx.run(CHARGE, order).await? {
        Some(receipt) => reply.send_paid(Shop, &receipt).await?,
        None => reply.send_declined(Shop).await?,
    })
}

/// Stands in for a payment provider, which charges once per idempotency key.
#[step(idempotent, retry = Retry::default())]
async fn charge(pool: &Pool, order: Order) -> Result<Option<Receipt>> {
    let _connection = pool.acquire().await?;
    Ok((order.cents <= 100_000).then_some(Receipt { order: order.id, payment: idempotency_key()? }))
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    checkout::app("checkout").state(Pool::new(8)).play(shop).play(bank).run().await
}
