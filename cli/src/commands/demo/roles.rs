//! The workers of `orders.scr`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rekindle_worker::Worker;
use serde::{Deserialize, Serialize};

const ORDERS: u32 = 24;
/// Slow enough to watch.
const ORDER_INTERVAL: Duration = Duration::from_millis(150);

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

pub(super) fn play() -> Result<()> {
    let mut worker = Worker::from_stdio()?;
    match worker.role() {
        "shop" => shop(&mut worker),
        "warehouse" => warehouse(&mut worker),
        "bank" => bank(&mut worker),
        "ledger" => ledger(&mut worker),
        role => bail!("the demo has no role `{role}`"),
    }
}

fn shop(worker: &mut Worker) -> Result<()> {
    for number in worker.checkpoint()?.unwrap_or(1)..=ORDERS {
        worker.at_border(&number)?;
        let order = Order { number, amount: 10 * number };
        worker.send("warehouse", "order", &order)?;
        worker.send("bank", "charge", &order)?;
        std::thread::sleep(ORDER_INTERVAL);
    }
    worker.send("warehouse", "close", &())?;
    Ok(worker.send("bank", "close", &())?)
}

fn warehouse(worker: &mut Worker) -> Result<()> {
    loop {
        let message = worker.receive_from("shop")?;
        if message.label == "close" {
            return Ok(worker.send("ledger", "close", &())?);
        }
        worker.send("ledger", "shipped", &message.decode::<Order>()?)?;
    }
}

fn bank(worker: &mut Worker) -> Result<()> {
    let mut balance: u32 = worker.checkpoint()?.unwrap_or(0);
    loop {
        worker.at_border(&balance)?;
        let message = worker.receive_from("shop")?;
        if message.label == "close" {
            return Ok(worker.send("ledger", "balance", &balance)?);
        }
        let order: Order = message.decode()?;
        balance += order.amount;
        worker.send("ledger", "paid", &order)?;
    }
}

/// Fails if an order is missing or repeated, or if the bank has charged another sum.
fn ledger(worker: &mut Worker) -> Result<()> {
    let mut books: Books = worker.checkpoint()?.unwrap_or_default();
    loop {
        worker.at_border(&books)?;
        let message = worker.receive_from("warehouse")?;
        if message.label == "close" {
            break;
        }
        let (shipped, paid): (Order, Order) = (message.decode()?, worker.receive_from("bank")?.decode()?);
        books.orders += 1;
        books.revenue += paid.amount;
        ensure!([shipped.number, paid.number] == [books.orders; 2], "order {} is out of sequence", books.orders);
    }
    worker.output(&books)?;
    let balance: u32 = worker.receive_from("bank")?.decode()?;
    ensure!((books.orders, books.revenue) == (ORDERS, balance), "the books do not match the bank's balance");
    Ok(())
}
