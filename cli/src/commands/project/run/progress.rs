//! Draws the progress bar of `rekindle run`, for a session that publishes `{"done": N, "total": N}`.

use std::convert::Infallible;
use std::time::Duration;

use rekindle_console::terminal::stderr_log::{has_status_line, say, set_status_line};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Deserialize;
use tokio::time::sleep;

const BAR_CHARACTERS: u64 = 24;
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between updates without a terminal, where each update is printed on a new line.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Progress {
    done: u64,
    total: Option<u64>,
    #[serde(default)]
    dead_letters: u64,
}

impl Progress {
    async fn of(client: &Client, id: &str) -> Option<Self> {
        let request = v1::AppQueryRequest { id: id.to_owned(), ..Default::default() };
        serde_json::from_slice(&client.query_app_session(request).await.ok()?.value?.data).ok()
    }

    fn text(&self) -> String {
        let Progress { done, total, dead_letters } = *self;
        let count = match total.filter(|total| *total > 0) {
            Some(total) => {
                let share = |whole: u64| done.min(total).saturating_mul(whole) / total;
                let bar: String =
                    (0..BAR_CHARACTERS).map(|at| if at < share(BAR_CHARACTERS) { '#' } else { '-' }).collect();
                format!("[{bar}] {done}/{total} ({}%)", share(100))
            }
            None => format!("{done} done"),
        };
        if dead_letters > 0 { format!("{count}, dead letters: {dead_letters}") } else { count }
    }
}

/// Removes the bar when the run ends, also if it is interrupted.
struct Bar;

impl Drop for Bar {
    fn drop(&mut self) {
        set_status_line("");
    }
}

/// Shows the progress until the future is dropped.
pub(crate) async fn show(client: &Client, id: &str, is_plain: bool) -> Infallible {
    let (_bar, mut shown, redraws) = (Bar, String::new(), has_status_line() && !is_plain);
    loop {
        sleep(if redraws { REDRAW_INTERVAL } else { LINE_INTERVAL }).await;
        if let Some(text) = Progress::of(client, id).await.map(|progress| progress.text()).filter(|text| *text != shown)
        {
            (if redraws { set_status_line } else { say })(&text);
            shown = text;
        }
    }
}

/// Prints the final progress as a permanent line.
pub(crate) async fn conclude(client: &Client, id: &str) {
    if let Some(progress) = Progress::of(client, id).await {
        say(&progress.text());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_needs_a_total_and_never_overflows() {
        let text = |done, total, dead_letters| Progress { done, total, dead_letters }.text();
        assert_eq!(text(5, Some(20), 1), "[######------------------] 5/20 (25%), dead letters: 1");
        assert_eq!(text(3, Some(2), 0), "[########################] 3/2 (100%)");
        assert_eq!([text(7, None, 0), text(0, Some(0), 0)], ["7 done", "0 done"]);
    }
}
