//! Reports the worker crashes that `rekindle run --crash` injects, and kills the leader with the first of them for `--kill-leader`.

use std::convert::Infallible;

use rekindle_console::terminal::stderr_log::say;
use rekindle_local::LocalSite;
use rekindle_local::tracker::{Point, Tracker};
use tokio::sync::mpsc;

/// Reports each crash as it happens. With `kills_leader`, the leader dies together with the first worker.
pub(super) async fn report(
    site: &LocalSite,
    mut crashes: mpsc::UnboundedReceiver<Point>,
    mut kills_leader: bool,
) -> Infallible {
    while let Some(Point { role, events }) = crashes.recv().await {
        say(&format!("injected: worker of {role} killed at {events} events (SIGKILL)"));
        if std::mem::take(&mut kills_leader)
            && let Some(node) = site.kill_leader().await
        {
            say(&format!("injected: node {node}, the leader, killed (SIGKILL)"));
        }
    }
    std::future::pending().await
}

pub(super) fn warn_of_missed(tracker: &Tracker) {
    for Point { role, events } in &tracker.progress().crashes {
        say(&format!("warning: --crash {role}@{events} did not happen: the role did not reach that event"));
    }
}
