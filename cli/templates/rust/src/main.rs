//! A shop asks a bank to charge a card. The card is charged once, whichever process crashes.
//!
//! ```sh
//! cargo run -- --id order-1     # one session, which is kept in .rekindle/; kill it and run it again
//! cargo run -- --input '{"item": "piano", "amount": 5000}'
//! cargo test                    # crashes each role at each event
//! cargo run -- serve            # a worker for the cluster in REKINDLE_ENDPOINTS
//! ```

#[cfg(test)]
mod tests;

use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::typed::End;
use rekindle_sdk::{App, Context, Result, step};
use serde::{Deserialize, Serialize};

// Generates a type for each state of each role, so a role that breaks the protocol does not compile.
rekindle_sdk::protocol!(mod checkout = "protocol.scr");
use checkout::{Bank, Shop, bank, shop};

const PACKING_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    item: String,
    amount: u32,
}

type Receipt = String;

/// Receives the session's input. As the first role, it also returns the session's result.
async fn shop(ctx: Context, start: shop::Start, order: Option<Order>) -> Result<End<String>> {
    let order = order.unwrap_or_else(|| Order { item: "book".to_owned(), amount: 42 });
    match start.send_charge(Bank, &order).await?.receive().await? {
        shop::AfterCharge::Declined(end) => Ok(end.with(format!("{}: declined", order.item))),
        shop::AfterCharge::Paid(receipt, end) => {
            tracing::info!("packing the {}", order.item);
            ctx.sleep(PACKING_TIME).await?;
            Ok(end.with(format!("{}: {receipt}", order.item)))
        }
    }
}

async fn bank(ctx: Context, start: bank::Start) -> Result<End> {
    let (order, reply) = start.receive().await?;
    // Side effects belong in steps. After a crash the role runs again, and a finished step returns its result.
    match ctx.run(CHARGE, order).await? {
        Some(receipt) => Ok(reply.send_paid(Shop, &receipt).await?),
        None => Ok(reply.send_declined(Shop).await?),
    }
}

/// Stands in for a payment provider, which charges once per idempotency key.
///
/// The attribute declares `CHARGE`. A further parameter such as `pool: &Pool` would get the value of `App::state`.
#[step(idempotent)]
async fn charge(order: Order) -> Result<Option<Receipt>> {
    if order.amount > 1000 {
        return Ok(None);
    }
    let key = rekindle_sdk::idempotency_key()?;
    tracing::info!("charging {} with the key {key}", order.amount);
    Ok(Some(format!("paid {}", order.amount)))
}

fn app() -> App {
    checkout::app("my-app").play(shop).play(bank)
}

#[tokio::main]
async fn main() -> ExitCode {
    app().run().await
}
