//! The workflows of `served.py`, for the benchmark of the Rust SDK.

use std::process::ExitCode;

use rekindle_sdk::{App, Context, Result};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    number: u64,
    served: Vec<String>,
}

#[derive(Deserialize)]
struct Job {
    steps: u64,
    readonly: bool,
}

#[rekindle_sdk::step]
async fn process((service, mut order): (String, Order)) -> Result<Order> {
    order.served.push(service);
    Ok(order)
}

#[rekindle_sdk::step]
async fn increment(number: u64) -> Result<u64> {
    Ok(number + 1)
}

async fn fulfil(ctx: Context, mut order: Order) -> Result<Order> {
    for service in ["stock", "payment", "shipping"] {
        order = ctx.run(PROCESS, (service.to_owned(), order)).idempotent().await?;
    }
    Ok(order)
}

async fn count(ctx: Context, job: Job) -> Result<u64> {
    let mut number = 0;
    for _ in 0..job.steps {
        let step = ctx.run(INCREMENT, number);
        number = if job.readonly { step.readonly() } else { step.idempotent() }.await?;
    }
    Ok(number)
}

#[tokio::main]
async fn main() -> ExitCode {
    App::without_protocol("served-rust").workflow("fulfil", fulfil).workflow("count", count).run().await
}
