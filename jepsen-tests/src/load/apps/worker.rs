//! The roles of the [apps](super::revisions), written with the Rust SDK.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, Result, RoleSettings, Step, idempotency_key};

use super::revisions::{Input, Revision, TIMER_MS};
use super::{ledger, relay};
use crate::checkers::apps::{DECLINED, Effect, Entry, PREPARATIONS, ROUNDS, preparations, receipt_key};

/// A step returns this long after its effect, so that faults strike between an effect and its record.
const RESPONSE_TIME: Duration = Duration::from_millis(60);

/// The orders and rounds in which `shop` has crashed in this process. It does so once in each, so that every order ends.
static CRASHED: Mutex<BTreeSet<(String, u64)>> = Mutex::new(BTreeSet::new());

/// Hosts the roles of every app for the agent that has started this process.
pub async fn work(is_nondeterministic: bool) -> ExitCode {
    let settings = RoleSettings::default();
    let settings = if is_nondeterministic { settings.nondeterministic() } else { settings.checkpoint_every(2) };
    relay::add_roles(App::without_protocol("orders"), is_nondeterministic)
        .role_with("shop", move |ctx: Context, input: Input| shop(ctx, input, is_nondeterministic), settings)
        .role("bank", bank)
        .role("clerk", clerk)
        .role("archive", archive)
        .step("look up", look_up)
        .compensation("refund", refund)
        .work()
        .await
}

async fn shop(ctx: Context, input: Input, is_nondeterministic: bool) -> Result<Vec<u64>> {
    let mut amounts: Vec<u64> = ctx.restored()?.unwrap_or_default();
    for round in amounts.len() as u64..ROUNDS {
        ctx.checkpoint(&amounts).await?;
        let amount = if input.varies {
            random_amount() % PREPARATIONS.len() as u64
        } else if is_nondeterministic {
            random_amount()
        } else {
            ctx.step("quote", || std::future::ready(Ok(random_amount()))).idempotent().await?
        };
        ctx.sleep(Duration::from_millis(TIMER_MS[amounts.len()])).await?;
        if input.varies {
            prepare(&ctx, &input, round, amount).await?;
        }
        ctx.send("bank", "charge", &(round, amount)).await?;
        let charged: u64 = ctx.receive("bank").await?.decode()?;
        crash_sometimes(&input, round)?;
        if input.fails_in == Some(round) {
            return Err(Error::terminal(DECLINED).into());
        }
        ctx.child(Revision::RECEIPTS.app, &(&input, round)).key(&receipt_key(round)).call::<()>().await?;
        ctx.output(&amount).await?;
        crash_sometimes(&input, round)?;
        ctx.send("manager", "ask", &(round, amount)).await?;
        let approved: (u64, u64) = ctx.receive("manager").await?.decode()?;
        if (charged, approved) != (amount, (round, amount)) {
            let mismatch = format!("round {round} chose {amount}, paid {charged} and got approval for {approved:?}");
            return Err(Error::terminal(mismatch).into());
        }
        amounts.push(amount);
    }
    ctx.send("bank", "close", &()).await?;
    ctx.send("manager", "close", &()).await?;
    Ok(amounts)
}

async fn prepare(ctx: &Context, input: &Input, round: u64, amount: u64) -> Result {
    for &(effect, item) in preparations(amount) {
        let step = book(ctx, input, effect, (round, item));
        let step = if effect.is_reversible() { step.compensate(refund) } else { step };
        step.await?;
        crash_sometimes(input, round)?;
    }
    Ok(())
}

/// Causes far more rollbacks than the faults do, so that faults also strike during compensations and claims.
fn crash_sometimes(input: &Input, round: u64) -> Result {
    let mut crashed = CRASHED.lock().unwrap_or_else(PoisonError::into_inner);
    if input.varies && random_amount().is_multiple_of(6) && crashed.insert((input.order.clone(), round)) {
        return Err(std::io::Error::other("the shop crashes on purpose").into());
    }
    Ok(())
}

async fn bank(ctx: Context, input: Input) -> Result {
    while let Some((round, amount)) = ctx.receive("shop").await?.decode()? {
        let (_, charge) = book(&ctx, &input, Effect::Charge, (round, amount)).compensate(refund).await?;
        ctx.send("shop", "paid", &charge.amount).await?;
    }
    Ok(())
}

async fn clerk(ctx: Context) -> Result {
    ctx.send("archive", "file", &()).await?;
    ctx.receive("archive").await?;
    Ok(())
}

async fn archive(ctx: Context, (input, round): (Input, u64)) -> Result {
    ctx.receive("clerk").await?;
    book(&ctx, &input, Effect::Receipt, (round, 0)).await?;
    Ok(ctx.send("clerk", "filed", &()).await?)
}

/// A step that is not idempotent. After a crash, it looks its key up in the ledger.
fn book(ctx: &Context, input: &Input, effect: Effect, (round, amount): (u64, u64)) -> Step<(PathBuf, Entry)> {
    let entry = Entry { effect, order: input.order.clone(), round, amount, key: String::new() };
    let booking = (input.ledger.clone(), entry);
    let step = ctx.run_as(effect.name(), APPEND, booking.clone()).arguments(&(round, amount));
    // A rollback can settle an interrupted step only with a declared lookup. With a closure, the step stays in doubt.
    if input.varies { step.lookup(look_up) } else { step.unknown(move || look_up(booking.clone())) }
}

#[rekindle_sdk::step]
async fn append((path, entry): (PathBuf, Entry)) -> Result<(PathBuf, Entry)> {
    let entry = Entry { key: idempotency_key()?, ..entry };
    ledger::append(&path, &entry)?;
    tokio::time::sleep(RESPONSE_TIME).await;
    Ok((path, entry))
}

async fn look_up((path, _): (PathBuf, Entry)) -> Result<(PathBuf, Entry)> {
    let key = idempotency_key()?;
    tokio::time::sleep(RESPONSE_TIME).await;
    let found = ledger::read::<Entry>(&path)?.into_iter().find(|entry| entry.key == key);
    Ok((path, found.ok_or_else(Error::not_executed)?))
}

async fn refund((path, charge): (PathBuf, Entry)) -> Result {
    ledger::append(&path, &Entry { effect: Effect::Refund, ..charge })?;
    tokio::time::sleep(RESPONSE_TIME).await;
    Ok(())
}

fn random_amount() -> u64 {
    let [.., a, b, c] = rekindle_rpc::new_request_id().0;
    1 + u64::from_be_bytes([0, 0, 0, 0, 0, a, b, c])
}
