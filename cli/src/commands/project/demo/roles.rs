//! Implements the roles of the app that `rekindle demo` runs, such as the shop and the bank. Their protocol is `orders.scr`.

use std::path::PathBuf;
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, Result, RoleSettings};
use serde::{Deserialize, Serialize};

const ORDERS: u32 = 12;
/// The bank waits to be killed after this order.
const FATAL_ORDER: u32 = 6;
/// Slow enough to watch.
const ORDER_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Order {
    number: u32,
    amount: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct Books {
    orders: u32,
    revenue: u32,
}

pub(super) fn app() -> App {
    App::new("orders", "orders.scr").role("ledger", ledger).role("shop", shop).role("warehouse", warehouse).role_with(
        "bank",
        bank,
        RoleSettings::default().nondeterministic(),
    )
}

async fn shop(ctx: Context) -> Result {
    for number in 1..=ORDERS {
        let order = Order { number, amount: 100 * number };
        ctx.send("warehouse", "order", &order).await?;
        ctx.send("bank", "charge", &order).await?;
        ctx.sleep(ORDER_INTERVAL).await?;
    }
    ctx.send("warehouse", "close", &()).await?;
    Ok(ctx.send("bank", "close", &()).await?)
}

async fn warehouse(ctx: Context) -> Result {
    loop {
        let message = ctx.receive("shop").await?;
        if message.label == "close" {
            return Ok(ctx.send("ledger", "close", &()).await?);
        }
        ctx.send("ledger", "shipped", &message.decode::<Order>()?).await?;
    }
}

async fn bank(ctx: Context, pid_file: PathBuf) -> Result {
    let mut balance: u32 = ctx.restored()?.unwrap_or(0);
    loop {
        ctx.checkpoint(&balance).await?;
        let message = ctx.receive("shop").await?;
        if message.label == "close" {
            return Ok(ctx.send("ledger", "balance", &balance).await?);
        }
        let mut order: Order = message.decode()?;
        order.amount += rand::random_range(1..100);
        balance += order.amount;
        let is_fatal = order.number == FATAL_ORDER && !pid_file.exists();
        if is_fatal {
            let written = pid_file.with_extension("new");
            std::fs::write(&written, std::process::id().to_string())?;
            std::fs::rename(written, &pid_file)?;
        }
        ctx.send("ledger", "paid", &order).await?;
        if is_fatal {
            // Sleep, because a future that is pending without a timer would make the role appear to be waiting for the agent.
            tokio::time::sleep(Duration::MAX).await;
        }
    }
}

/// Fails if an order is missing or repeated, or if the bank has charged a different total.
async fn ledger(ctx: Context) -> Result<Books> {
    let mut books = Books::default();
    loop {
        let message = ctx.receive("warehouse").await?;
        if message.label == "close" {
            break;
        }
        let (shipped, paid): (Order, Order) = (message.decode()?, ctx.receive("bank").await?.decode()?);
        books.orders += 1;
        books.revenue += paid.amount;
        if [shipped.number, paid.number] != [books.orders; 2] {
            return Err(Error::terminal(format!("order {} is out of sequence", books.orders)).into());
        }
        ctx.log("info", format_args!("booked order {} for {}", paid.number, paid.amount));
    }
    let balance: u32 = ctx.receive("bank").await?.decode()?;
    if (books.orders, books.revenue) != (ORDERS, balance) {
        return Err(Error::terminal("the books do not match the bank's balance").into());
    }
    Ok(books)
}
