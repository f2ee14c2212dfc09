//! Timers, delays and timeouts while the leader corrects the clock.

use rekindle_model::command::Start;
use rekindle_model::directive::{Assignment, Notices};
use rekindle_model::ids::EntryTime;
use rekindle_model::reply::EntryReply;
use rekindle_model::report::Record;
use rekindle_protocol::image::RoleId;
use rekindle_state::entry::EntryCommand;

use super::cluster::{Cluster, spec, start};

const HOUR_MS: u64 = 3_600_000;

/// A cluster that runs the session `s`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(spec(None, <_>::default()));
    cluster.start(start("s", "", 0)).expect("started");
    cluster.schedule();
    cluster
}

fn set_clock(cluster: &mut Cluster, offset_ms: u64) {
    assert_eq!(cluster.commit(EntryCommand::SetClock { offset_ms: offset_ms.cast_signed() }), EntryReply::Done);
    cluster.restore();
}

fn sleep(cluster: &mut Cluster, key: &str, duration_ms: u64) {
    cluster.report("s", Record::SetTimer { role: RoleId(0), key: key.to_owned(), duration_ms });
}

/// The timers that have fired after some more time, with their times.
fn fired_after(cluster: &mut Cluster, ms: u64) -> Vec<(String, u64)> {
    cluster.now.0 += ms;
    cluster.wake(cluster.session("s").generation);
    Notices::from(cluster.session("s")).fired.into_iter().map(|(_, timer)| (timer.key, timer.time.0)).collect()
}

#[test]
fn the_first_correction_keeps_the_remaining_times() {
    let mut cluster = cluster();
    sleep(&mut cluster, "nap", 100);
    cluster.start(Start { delay_ms: 200, ..start("delayed", "", 0) }).expect("started");
    cluster.start(Start { timeout_ms: Some(300), ..start("limited", "", 0) }).expect("started");
    cluster.schedule();
    set_clock(&mut cluster, HOUR_MS);
    let now = cluster.now.0 + HOUR_MS;
    let due: Vec<_> = cluster.machine.index().due().map(|(at, _)| at.0).collect();
    assert_eq!(due, [now + 100, now + 200, now + 300]);
    assert_eq!(cluster.session("s").lifecycle.not_before, cluster.now, "a replay starts at the same time");
    assert_eq!(fired_after(&mut cluster, 99), []);
    assert_eq!(fired_after(&mut cluster, 1), [("nap".to_owned(), now + 100)]);
}

#[test]
fn timers_that_came_due_in_an_outage_fire_in_order_at_its_end() {
    let mut cluster = cluster();
    set_clock(&mut cluster, 0);
    for (key, ms) in [("later", HOUR_MS + 1), ("second", 200), ("first", 100)] {
        sleep(&mut cluster, key, ms);
    }
    set_clock(&mut cluster, HOUR_MS);
    assert_eq!(cluster.machine.state().time(), cluster.now, "leases and budgets do not count the outage");
    let end = cluster.now.0 + HOUR_MS - 1;
    assert_eq!(fired_after(&mut cluster, 0), [("first".to_owned(), end), ("second".to_owned(), end)]);
}

#[test]
fn a_timer_for_a_date_fires_at_that_date() {
    let mut cluster = cluster();
    set_clock(&mut cluster, HOUR_MS);
    let at = EntryTime(cluster.now.0 + HOUR_MS + 100);
    cluster.now.0 += 60;
    cluster.report("s", Record::SetTimerAt { role: RoleId(0), key: "date".to_owned(), at });
    assert_eq!(fired_after(&mut cluster, 39), []);
    assert_eq!(fired_after(&mut cluster, 1), [("date".to_owned(), at.0)]);
}

#[test]
fn a_lower_offset_holds_the_clock() {
    let mut cluster = cluster();
    set_clock(&mut cluster, 200);
    sleep(&mut cluster, "nap", 100);
    let before = cluster.machine.app_time();
    set_clock(&mut cluster, 0);
    assert_eq!(cluster.machine.app_time(), before);
    assert_eq!(fired_after(&mut cluster, 299), []);
    assert_eq!(fired_after(&mut cluster, 1).len(), 1);
}

#[test]
fn the_logical_clocks_start_when_a_session_first_runs() {
    let mut cluster = Cluster::new(spec(None, <_>::default()));
    cluster.start(start("s", "", 0)).expect("started");
    cluster.now.0 += 12_000;
    cluster.schedule();
    let first_run = cluster.now;
    assert_eq!(Assignment::from(cluster.session("s")).started, first_run);
    cluster.now.0 += 5_000;
    cluster.wake(cluster.session("s").generation);
    assert_eq!(Assignment::from(cluster.session("s")).started, first_run);
}
