//! Attached workers: `rekindle worker` with a Python app, each on a host of its own.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::process::done;
use super::site::Member;
use crate::checkers::attached::{Event, Line, TAKEOVER_MS};
use crate::schedule::SeededRng;

/// The name and the text of the app's file, which needs `order.scr` beside it.
pub(super) const APP: (&str, &str) = ("attached_orders.py", include_str!("../load/apps/attached_orders.py"));
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a fault waits for a step to begin.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// A little less than a step takes.
const MAX_STRIKE_DELAY: Duration = Duration::from_millis(300);

fn python() -> String {
    std::env::var("REKINDLE_PYTHON").unwrap_or_else(|_| "python3".to_owned())
}

/// The reason why this machine cannot run attached workers, if any.
pub fn obstacle() -> Option<String> {
    let python = python();
    done(Command::new(&python).args(["-c", "import grpc, google.protobuf"])).err()?;
    Some(format!("`{python}` lacks grpcio or protobuf; run `make venv` and activate it, or set REKINDLE_PYTHON"))
}

/// The variables that a worker needs.
pub(super) fn environment() -> [(&'static str, String); 2] {
    [("REKINDLE_PYTHON", python()), ("REKINDLE_JEPSEN_TAKEOVER", format!("{TAKEOVER_MS}ms"))]
}

/// Waits for a random moment of the next step, and returns the index of its worker. If no step begins, it picks any worker.
pub(super) async fn aim(workers: &[Arc<Member>], ledger: &Path, dice: &mut SeededRng) -> usize {
    let read = || std::fs::read_to_string(ledger).unwrap_or_default();
    let known = read().len();
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let text = read();
        let added = text.get(known..).unwrap_or_default().lines();
        let start = added.flat_map(serde_json::from_str::<Line>).find(|line| line.event == Event::Began);
        if let Some(start) = start
            && let Some((host, _)) = start.process.split_once('/')
            && let Some(index) = workers.iter().position(|worker| worker.host.name == host)
        {
            sleep(dice.between(Duration::ZERO, MAX_STRIKE_DELAY)).await;
            return index;
        }
    }
    dice.below(workers.len())
}
