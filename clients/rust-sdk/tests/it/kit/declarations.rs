//! Declared steps, their shared state, and the errors of `anyhow`.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, Error, ErrorKind, Result, Retry, RoleSettings, Workflow, attempt, role, step};
use serde::{Deserialize, Serialize};

use super::{assert_fails, solo};

#[derive(Clone, Default)]
struct Ledger(Arc<Mutex<Vec<String>>>);

impl Ledger {
    async fn record(&self, line: String) {
        tokio::task::yield_now().await;
        self.0.lock().expect("no holder panics").push(line);
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().expect("no holder panics").clone()
    }
}

#[step(name = "book", compensate = release, lookup = find, timeout = Duration::from_secs(60))]
async fn reserve(ledger: &Ledger, flight: String, seats: u32) -> anyhow::Result<u32> {
    ledger.record(format!("reserve {flight} {seats}")).await;
    Ok(7)
}

async fn find(ledger: &Ledger, flight: String, _: u32) -> Result<u32, Error> {
    ledger.record(format!("find {flight}")).await;
    Ok(7)
}

async fn release(ledger: &Ledger, flight: String, seats: u32, booking: u32) -> Result {
    ledger.record(format!("release {flight} {seats} {booking}")).await;
    Ok(())
}

#[role]
async fn trip(ctx: Context, is_refused: bool) -> anyhow::Result<u32> {
    let booking = match ctx.restored()? {
        Some(booking) => booking,
        None => ctx.run(RESERVE, ("LH1".to_owned(), 2)).await.unwrap_or(0),
    };
    ctx.checkpoint(&booking).await?;
    ctx.sleep(Duration::from_secs(60)).await?;
    if is_refused { Err(Error::terminal("no visa")).context("at the gate") } else { Ok(booking) }
}

fn trips(declare: impl FnOnce(App) -> App, is_refused: bool) -> Test<u32> {
    let trip = App::without_protocol("trip").role_with("trip", trip, RoleSettings::default().checkpoint_every(1));
    let app = App::without_protocol("trips").max_restarts(1).add_workflow(trip);
    Test::new(declare(app), Workflow::new("trips.trip"), &is_refused)
}

#[tokio::test]
async fn a_restored_role_compensates_with_the_state_and_the_recorded_input() {
    let ledger = Ledger::default();
    let test = trips(|app| app.add_step(RESERVE).state(ledger.clone()), true);
    assert_fails(test.run().await, ErrorKind::Failed, "at the gate: no visa");
    assert_eq!(ledger.lines(), ["reserve LH1 2", "release LH1 2 7"]);
}

#[tokio::test]
async fn an_interrupted_step_is_looked_up() -> Result {
    let ledger = Ledger::default();
    let test = trips(|app| app.state(ledger.clone()).add_step(RESERVE), false);
    assert_eq!(test.crash_everywhere().run().await?, 7);
    assert!(ledger.lines().contains(&"find LH1".to_owned()), "{:?}", ledger.lines());
    Ok(())
}

#[tokio::test]
async fn a_step_under_a_computed_name_keeps_its_declaration() {
    let ledger = Ledger::default();
    let book = async |ctx: Context| -> Result {
        for flight in ["LH1", "LH2"] {
            ctx.run_as(&format!("book {flight}"), RESERVE, (flight.to_owned(), 1)).await?;
        }
        Err(Error::terminal("no visa").into())
    };
    let app = App::without_protocol("trips").state(ledger.clone()).add_step(RESERVE).workflow("book", book);
    let test = Test::<()>::new(app, Workflow::new("trips.book"), &()).mock("book LH2", async |_: (String, u32)| Ok(9));
    assert_fails(test.mock("compensate book LH2", async |_: u32| Ok(())).run().await, ErrorKind::Failed, "no visa");
    assert_eq!(ledger.lines(), ["reserve LH1 1", "release LH1 1 7"]);
}

#[tokio::test]
async fn a_mock_needs_no_state() -> Result {
    let test = trips(|app| app.add_step(RESERVE), false).mock_step(RESERVE, async |(_, seats)| Ok(seats));
    assert_eq!(test.run().await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_mistake_in_the_app_stops_a_role_that_ignores_the_error() {
    let ledger = Ledger::default();
    let unadded = trips(|app| app.state(ledger.clone()), false).run().await;
    assert_fails(unadded, ErrorKind::Paused, "step `book` has a compensation, so pass it to `App::add_step`");
    assert!(ledger.lines().is_empty());
    assert_fails(trips(|app| app.state(1).state(2), false).run().await, ErrorKind::InvalidApp, "two states");
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("declined")]
struct Declined;

/// Its first attempt fails as the input says.
#[step]
async fn charge(is_declined: bool, contexts: usize) -> anyhow::Result<()> {
    let error = if is_declined { anyhow::Error::new(Declined) } else { io::Error::other("reset").into() };
    tokio::task::yield_now().await;
    if attempt()? == 1 { Err((0..contexts).fold(error, anyhow::Error::context)) } else { Ok(()) }
}

#[tokio::test]
async fn a_retry_and_a_catch_see_through_anyhow() -> Result {
    let test = solo::<Vec<bool>>(async |ctx: Context| {
        let only_io = Retry::default().on(<dyn std::error::Error>::is::<io::Error>);
        let unless_declined = Retry::default().on(|error| !error.is::<Declined>());
        let mut successes = Vec::new();
        for retry in [only_io, unless_declined] {
            for input in [(false, 0), (false, 2), (true, 0), (true, 2)] {
                successes.push(ctx.run(CHARGE, input).retry(retry.clone()).catch::<Declined>().await?.is_ok());
            }
        }
        Ok(successes)
    });
    assert_eq!(test.run().await?, [true, true, false, false].repeat(2));
    Ok(())
}

#[tokio::test]
async fn a_tokio_timer_gives_a_warning_only_in_a_role() -> Result {
    async fn nap() -> Result {
        tokio::time::sleep(Duration::from_millis(5)).await;
        Ok(())
    }
    let warnings = solo::<()>(|_: Context| nap()).simulate().await?.warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("Tokio timer")), "{warnings:?}");
    let durable = solo::<()>(async |ctx: Context| {
        futures::future::try_join_all((0..50).map(|_| ctx.step("nap", nap).into_future())).await?;
        Ok(ctx.sleep(Duration::from_secs(1)).await?)
    });
    assert_eq!(durable.simulate().await?.warnings, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn a_tokio_timeout_around_a_wait_gives_a_warning_before_it_expires() -> Result {
    let test = solo::<()>(async |ctx: Context| {
        let hour = Duration::from_secs(3600);
        Ok(tokio::time::timeout(hour, ctx.sleep(2 * hour)).await??)
    });
    let warnings = test.simulate().await?.warnings;
    assert!(!warnings.is_empty() && warnings.iter().all(|it| it.contains("never fires")), "{warnings:?}");
    Ok(())
}
