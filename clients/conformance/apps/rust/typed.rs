//! Typed roles with checkpoints, timeouts, an external role, a family and a patch. Each protocol of `typed.scr` is a workflow.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use rekindle_sdk::typed::{End, Patched};
use rekindle_sdk::{App, Context, Result, RoleSettings, protocol};

use self::approval::{Archive, Clerk, archive, clerk};
use self::metering::{Meter, Sensor, meter, sensor};
use self::poll::{Chair, Voter, chair, voter};
use self::release::{Author, Lawyer, Printer, author, lawyer, printer};
use crate::job::Job;

protocol!(mod metering = "../conformance/apps/rust/typed.scr", global = Meter);
protocol!(mod approval = "../conformance/apps/rust/typed.scr", global = Approval, external = [manager]);
protocol!(mod poll = "../conformance/apps/rust/typed.scr", global = Poll);
protocol!(mod release = "../conformance/apps/rust/typed.scr", global = Release);

/// Adds up the readings, and bills the sum in instalments. Crashes once in each loop, and records where it resumed.
async fn meter(ctx: Context, entry: meter::Entry<u64>, job: Job) -> Result<End> {
    let (mut due, mut billing) = match entry {
        meter::Entry::Start(start) => read(&ctx, &job, 0, start.send_open(Sensor, "kWh", &5).await?).await?,
        meter::Entry::Reading(total, reading) => {
            job.record("resumed reading")?;
            read(&ctx, &job, total, reading).await?
        }
        meter::Entry::Billing(due, billing) => {
            job.record("resumed billing")?;
            (due, billing)
        }
    };
    while due > 0 {
        billing.checkpoint(&due).await?;
        billing = billing.send_bill(Sensor, &3).await?.receive().await?;
        job.effect(&ctx, "bill", &format!("due {due}")).await?;
        due -= 3;
        if due == 3 {
            job.crash_point("billing")?;
        }
    }
    Ok(billing.send_settled(Sensor).await?)
}

async fn read(
    ctx: &Context,
    job: &Job,
    mut total: u64,
    mut state: meter::Reading<u64>,
) -> Result<(u64, meter::Billing<u64>)> {
    loop {
        state.checkpoint(&total).await?;
        let (value, reply) = match state.receive().await? {
            meter::ClosedOrReading::Reading(value, reply) => (value, reply),
            meter::ClosedOrReading::Closed(billing) => return Ok((total, billing)),
        };
        total += value;
        job.effect(ctx, "read", &format!("total {total}")).await?;
        if value == 4 {
            job.crash_point("reading")?;
        }
        state = reply.send_noted(Sensor).await?;
    }
}

async fn sensor(_: Context, start: sensor::Start) -> Result<End<String>> {
    let ((unit, count), mut reading) = start.receive().await?;
    for value in 1..=count {
        reading = reading.send_reading(Meter, &value).await?.receive().await?;
    }
    let mut billing = reading.send_closed(Meter).await?;
    let mut paid = 0;
    loop {
        match billing.receive().await? {
            sensor::BillOrSettled::Bill(amount, reply) => {
                paid += amount;
                billing = reply.send_paid(Meter).await?;
            }
            sensor::BillOrSettled::Settled(end) => return Ok(end.with(format!("{paid} {unit}"))),
        }
    }
}

/// Its wait for the manager is interrupted by a timer, a crash and a signal.
async fn clerk(ctx: Context, start: clerk::Start, job: Job) -> Result<End<String>> {
    let waiting = start.send_hold(Archive).await?;
    let waiting = waiting.receive_within(Duration::from_millis(20)).await?.err().ok_or("no timeout")?;
    job.effect(&ctx, "remind", "timed out").await?;
    job.crash_point("timeout")?;
    let (note, waiting) =
        waiting.receive_or(ctx.signal("nudge").receive::<String>()).await?.err().ok_or("no signal")?;
    job.effect(&ctx, "remind", &note).await?;
    let (name, filing) = waiting.receive_within(Duration::from_secs(86_400)).await?.map_err(|_| "no approval")?;
    job.crash_point("approved")?;
    Ok(match filing.receive().await? {
        clerk::FiledOrLost::Filed(end) => end.with(format!("{name}: filed")),
        clerk::FiledOrLost::Lost(end) => end.with(format!("{name}: lost")),
    })
}

async fn archive(_: Context, start: archive::Start, job: Job) -> Result<End> {
    let (archive::HoldOrSkip::Hold(filing) | archive::HoldOrSkip::Skip(filing)) = start.receive().await?;
    if job.value == "lost" {
        return Err("the archive is full".into());
    }
    Ok(filing.send_filed(Clerk).await?)
}

/// Polls until three voters answer.
async fn chair(ctx: Context, entry: chair::Entry<()>, job: Job) -> Result<End<(Vec<u64>, BTreeMap<usize, u64>)>> {
    let mut round = match entry {
        chair::Entry::Start(start) => start.send_welcome(Voter).await?,
        chair::Entry::Round((), round) => round,
    };
    let size = if job.scenario == "miscount" { 7 } else { ctx.family("voter")?.size() };
    let questions: Vec<u64> = (1..).take(size).collect();
    let mut answers = Vec::new();
    while answers.len() < 3 {
        round.checkpoint(&()).await?;
        let asked = round.scatter_ask(Voter, &questions).await.map_err(rekindle_sdk::Error::terminal)?;
        (answers, round) = asked.receive().await?;
        job.effect(&ctx, "poll", &format!("{answers:?}")).await?;
        ctx.sleep(Duration::from_millis(50)).await?;
    }
    let (first, end) = round.send_close(Voter).await?.receive().await?;
    Ok(end.with((answers, first)))
}

/// A voter that joined later multiplies by 100 instead of 10.
async fn voter(_: Context, entry: voter::Entry<u64>) -> Result<End> {
    let (factor, mut round) = match entry {
        voter::Entry::Start(start) => (10, start.receive().await?),
        voter::Entry::Round(factor, round) => (factor, round),
        voter::Entry::Joined(round) => (100, round),
    };
    loop {
        round.checkpoint(&factor).await?;
        match round.receive().await? {
            voter::AtRound::Ask(number, reply) => round = reply.send_answer(Chair, &(number * factor)).await?,
            voter::AtRound::Close(reply) => return Ok(reply.send_bye(Chair, &factor).await?),
        }
    }
}

/// Both answers for the patch lead to one state.
async fn author(_: Context, start: author::Start) -> Result<End<String>> {
    let (text, printing) = match start.patched()? {
        Patched::On(vetting) => vetting.send_vet(Lawyer, "draft").await?.receive().await?,
        Patched::Off(printing) => ("draft".to_owned(), printing),
    };
    Ok(printing.send_print(Printer, &text).await?.with(text))
}

async fn lawyer(_: Context, start: lawyer::Start) -> Result<End> {
    let (text, reply) = start.receive().await?;
    Ok(reply.send_cleared(Author, &format!("vetted {text}")).await?)
}

async fn printer(_: Context, start: printer::Start) -> Result<End> {
    Ok(start.receive().await?.1)
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let settings = RoleSettings::default;
    App::without_protocol("typed-rust")
        .add_workflow(metering::app("meter").play(sensor).play_with(meter, settings().checkpoint_every(1)))
        .add_workflow(approval::app("approval").play(clerk).play_with(archive, settings().own_process()))
        .add_workflow(poll::app("poll").play(chair).play_with(voter, settings().count(1)))
        .add_workflow(release::app("release").play(author).play(lawyer).play(printer))
        .run()
        .await
}
