//! Checks timers, schedules and the roles' logical clocks against true time, which is the wall clock of the clients' machine.
//!
//! Each round starts sleepers, injects one fault, and waits for them. A sleeper waits for a timer, and then reads true time in a step.
//! The clocks of one node run fast throughout, and its wall clock stays wrong once it has jumped.

use std::sync::mpsc;
use std::time::{Duration, UNIX_EPOCH};

use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;
use tokio::time::sleep;

use super::invariants::{Checks, TIME};
use super::machine::wall_clock_ms;
use super::violation::broken;
use super::world::World;
use crate::schedule::SeededRng;

const APP: &str = "naps";
const PROTOCOL: &str = "global protocol Nap(role sleeper, role witness) { awake() from sleeper to witness; }";
const TICK_MS: u64 = 20_000;
const HOUR_MS: u64 = 3_600_000;
const DRIFT_PPM: u64 = 30_000;
/// The drift between two of the leader's checks, plus a round trip.
const CLOCK_ERROR_MS: u64 = 250;
/// The time for an election, and for agents to reconnect.
const LATENESS_MS: u64 = 4_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TASK_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// All nodes are down for hours.
    Outage,
    /// After such an outage, they start from earlier copies of their disks.
    Restore,
    /// All machines are suspended for hours, which their monotonic clocks do not count.
    Suspend,
    /// The node with the fast clocks leads.
    Drift,
    /// It leads, and its wall clock jumps by days.
    WrongClock,
}

const FAULTS: [Fault; 5] = [Fault::Outage, Fault::Restore, Fault::Suspend, Fault::Drift, Fault::WrongClock];

/// A session, and the true time before which it must not wake.
struct Sleeper {
    id: String,
    due_ms: u64,
}

pub(super) fn run(world: &mut World, seed: u64) {
    let mut dice = SeededRng::new(seed);
    let clients = world.nodes.len();
    let faulty = dice.below(clients);
    world.machines[faulty].clocks.fast = DRIFT_PPM;
    world.load.stop();
    world.load.add_agents(&mut world.machines[clients]);
    perform(world, "the deployment", deploy);
    for at in dice.shuffled(FAULTS.len()) {
        round(world, FAULTS[at], faulty, &mut dice);
    }
}

fn round(world: &mut World, fault: Fault, faulty: usize, dice: &mut SeededRng) {
    let loses_time = !matches!(fault, Fault::Drift | Fault::WrongClock);
    let gap_ms = if loses_time { HOUR_MS + dice.roll() % (10 * HOUR_MS) } else { 0 };
    let mut sleepers = Vec::new();
    for ms in [4_000, gap_ms + 12_000] {
        sleepers.push(start(world, format!("{fault:?}-for-{ms}"), ms, false));
        sleepers.push(start(world, format!("{fault:?}-until-{ms}"), ms, true));
    }
    world.pass(Duration::from_secs(1), |_| false);
    while !loses_time && world.leader() != Some(faulty) {
        perform(
            world,
            "the transfer",
            |client| async move { drop(client.transfer_leader(Some(faulty as u64 + 1)).await) },
        );
    }

    world.trace.tell(world.time.now(), "FAULT", || format!("{fault:?}, {gap_ms} ms"));
    inject(world, fault, faulty, dice);
    for machine in &mut world.machines {
        machine.clocks.wall += Duration::from_millis(gap_ms);
    }
    let back_ms = true_time_ms(world);
    // This timer begins before the leader would notice the fault by itself.
    sleepers.push(start(world, format!("{fault:?}-after"), 5_000, false));
    let last_tick = back_ms / TICK_MS * TICK_MS;
    for due_ms in loses_time.then_some(last_tick).into_iter().chain([last_tick + TICK_MS]) {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(due_ms));
        sleepers.push(Sleeper { id: format!("{APP}:tick:{time}"), due_ms });
    }
    for sleeper in sleepers {
        check(world, &sleeper, back_ms);
    }
}

fn inject(world: &mut World, fault: Fault, faulty: usize, dice: &mut SeededRng) {
    match fault {
        Fault::Outage => restart_all(world),
        Fault::Restore => {
            let backups: Vec<_> = world.nodes.iter().map(|node| node.disk.back_up()).collect();
            world.pass(Duration::from_secs(5), |_| false);
            restart_all(world);
            for restore in backups {
                restore();
            }
            world.checks = Checks::default();
        }
        Fault::WrongClock => {
            let wall = &mut world.machines[faulty].clocks.wall;
            let jump = Duration::from_millis(100 * HOUR_MS);
            *wall = if dice.below(2) == 0 { *wall + jump } else { wall.saturating_sub(jump) };
        }
        Fault::Suspend | Fault::Drift => {}
    }
}

fn restart_all(world: &mut World) {
    let back = world.now() + Duration::from_millis(10);
    for at in 0..world.nodes.len() {
        world.kill(at, back);
    }
}

fn true_time_ms(world: &mut World) -> u64 {
    perform(world, "reading the time", |_| async { wall_clock_ms() })
}

/// Runs a task on the clients' machine, and the world until it returns.
fn perform<T, F>(world: &mut World, what: &str, task: impl FnOnce(Client) -> F) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel();
    world.load.operate(&mut world.machines[world.nodes.len()], |client| {
        let task = task(client);
        async move {
            let result = task.await;
            drop(sender.send(result));
        }
    });
    world.pass(TASK_TIMEOUT, |world| !world.load.is_operating());
    receiver.try_recv().unwrap_or_else(|_| broken(TIME, format!("{what} has not finished within {TASK_TIMEOUT:?}")))
}

async fn deploy(client: Client) {
    let cron = format!("*/{} * * * * *", TICK_MS / 1_000);
    let manifest = json!({
        "name": APP,
        "protocol": "app.scr",
        "command": ["model"],
        "roles": {"sleeper": {}, "witness": {}},
        "result_role": "sleeper",
        "evict_after_ms": 150,
        "schedules": [{"name": "tick", "cron": cron, "input": {"ms": 1}, "overlap": "allow"}],
    });
    let request = v1::DeployRequest {
        manifest: manifest.to_string(),
        sources: [("app.scr".to_owned(), PROTOCOL.to_owned())].into(),
        directory: "/".to_owned(),
        ..Default::default()
    };
    while client.deploy(request.clone()).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Starts a session that sleeps for `ms`, or until the date that is `ms` from now.
fn start(world: &mut World, id: String, ms: u64, is_date: bool) -> Sleeper {
    let due_ms = true_time_ms(world) + ms;
    // With a date, an SDK derives `ms` from the role's logical clock, which may be far behind.
    let input = if is_date { json!({"ms": ms + HOUR_MS, "at": due_ms}) } else { json!({"ms": ms}) };
    let input = Some(v1::Payload { content_type: "application/json".to_owned(), data: input.to_string().into() });
    let request = v1::AppStartRequest { app: APP.to_owned(), id: id.clone(), input, ..Default::default() };
    perform(world, "a start", |client| async move {
        while client.start_app_session(request.clone()).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    });
    Sleeper { id, due_ms }
}

/// A sleeper's logical clock after its timer, true time in its step, and its logical clock after that.
async fn result(client: Client, id: String) -> [u64; 3] {
    loop {
        let result = client.get_app_session(&id).await.ok().and_then(|session| session.result);
        if let Some(times) = result.and_then(|result| serde_json::from_slice(&result.data).ok()) {
            return times;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// `back_ms` is the true time at which the fault ended.
fn check(world: &mut World, Sleeper { id, due_ms }: &Sleeper, back_ms: u64) {
    let [woke, truth, stepped] = perform(world, &format!("session `{id}`"), |client| result(client, id.clone()));
    let rules = [
        ("woke early", truth + CLOCK_ERROR_MS >= *due_ms),
        ("woke late", truth <= back_ms.max(*due_ms) + LATENESS_MS),
        ("had a wrong time after its timer", (truth - LATENESS_MS..=truth + CLOCK_ERROR_MS).contains(&woke)),
        ("had a wrong time after its step", stepped.abs_diff(truth) <= CLOCK_ERROR_MS),
        ("saw time go backwards", stepped >= woke),
    ];
    if let Some((fault, _)) = rules.iter().find(|(_, holds)| !holds) {
        broken(
            TIME,
            format!("session `{id}` {fault}: due at {due_ms}, it ran at {truth}, and read {woke} and {stepped}"),
        );
    }
    world.coverage.app_sessions += 1;
}
