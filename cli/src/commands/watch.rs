//! Waits until an app session finishes or pauses, and can report its events meanwhile, for commands such as `rekindle run` and `demo`.

use std::collections::BTreeMap;
use std::pin::pin;

use anyhow::Result;
use futures::stream::{SelectAll, StreamExt, TryStreamExt};
use rekindle_console::sessions::views::{self, status_name};
use rekindle_console::terminal::output::shown;
use rekindle_proto::v1;
use rekindle_rpc::{Client, Feed};
use serde::Serialize;
use serde_json::json;

use super::text;

pub(super) enum Event {
    Output(String, v1::AppOutput),
    Log(v1::AppLogLine),
    Recovery(v1::AppRecovery),
    Question(String, v1::AppQuestion),
    /// The session is delayed or queued, or a descendant has paused, for this reason.
    Held(v1::AppStatus, String),
}

impl Event {
    pub(super) fn text(&self) -> String {
        match self {
            Event::Output(role, output) => format!("{}: output: {}", shown(role), text::value(output.payload.as_ref())),
            Event::Log(line) => text::log_line(line),
            Event::Recovery(recovery) => format!("recovery: {}", text::recovery(recovery)),
            Event::Question(role, question) => text::question(role, question),
            Event::Held(status @ (v1::AppStatus::Running | v1::AppStatus::Waiting), reason) => {
                format!("{}: {}", status_name(*status), shown(reason))
            }
            Event::Held(status, reason) => format!("{} {}", status_name(*status), shown(reason)).trim_end().to_owned(),
        }
    }

    pub(super) fn json(&self) -> serde_json::Result<String> {
        fn tagged(event: &str, fields: impl Serialize) -> serde_json::Result<String> {
            #[derive(Serialize)]
            struct Tagged<'a, T> {
                event: &'a str,
                #[serde(flatten)]
                fields: T,
            }
            serde_json::to_string(&Tagged { event, fields })
        }
        match self {
            Event::Output(role, output) => tagged("output", views::output(role, output)),
            Event::Log(line) => tagged("log", views::log_line(line)),
            Event::Recovery(recovery) => tagged("recovery", views::recovery(recovery)),
            Event::Question(role, question) => tagged("question", views::question(role, question)),
            Event::Held(status, reason) => tagged("status", json!({"status": status_name(*status), "reason": reason})),
        }
    }
}

/// The events that have been reported.
#[derive(Default)]
struct Progress {
    log: u64,
    outputs: BTreeMap<String, u64>,
    details: v1::AppSession,
}

impl Progress {
    async fn open(&self, client: &Client, follow: bool) -> Result<SelectAll<Feed<Event>>> {
        let (id, mut feeds) = (&self.details.id, SelectAll::new());
        let request = v1::AppLogsRequest { id: id.clone(), after: self.log, follow };
        feeds.push(client.app_logs(request).await?.map_ok(Event::Log).boxed());
        for role in self.details.roles.iter().filter(|role| !role.external) {
            let (role, after) = (role.name.clone(), self.outputs.get(&role.name).copied().unwrap_or(0));
            let request = v1::AppOutputsRequest { id: id.clone(), role: role.clone(), after, follow };
            let outputs = client.app_outputs(request).await?;
            feeds.push(outputs.map_ok(move |output| Event::Output(role.clone(), output)).boxed());
        }
        Ok(feeds)
    }

    fn advance(&mut self, event: Event) -> Event {
        if let Event::Log(line) = &event {
            self.log = line.number;
        } else if let Event::Output(role, output) = &event {
            self.outputs.insert(role.clone(), output.number);
        }
        event
    }

    /// Stores the session's new details, and returns the events since the previous ones.
    fn update(&mut self, now: v1::AppSession) -> Vec<Event> {
        let before = std::mem::replace(&mut self.details, now);
        let now = &self.details;
        let recoveries = now.recoveries.iter().filter(|recovery| !before.recoveries.contains(recovery));
        let mut events: Vec<_> = recoveries.cloned().map(Event::Recovery).collect();
        let asked = now.questions().filter(|question| !before.questions().any(|old| old == *question));
        events.extend(asked.map(|(role, question)| Event::Question(role.to_owned(), question.clone())));
        let is_held =
            now.status != before.status && matches!(now.status(), v1::AppStatus::Delayed | v1::AppStatus::Queued);
        let is_blocked =
            !now.paused_descendant.is_empty() && now.finished_ms == 0 && now.status() != v1::AppStatus::Paused;
        if is_held || (is_blocked && now.paused_descendant != before.paused_descendant) {
            events.push(Event::Held(now.status(), now.reason.clone()));
        }
        events
    }
}

/// Reports each event from the session's start, and returns the session when it has finished or paused.
pub(super) async fn follow(client: &Client, id: &str, report: impl Fn(Event) -> Result<()>) -> Result<v1::AppSession> {
    let mut progress = Progress::default();
    let mut details = client.watch_app_session(id).await?;
    progress.update(details.try_next().await?.unwrap_or_default()).into_iter().try_for_each(&report)?;
    let mut feeds = progress.open(client, true).await?;
    // All calls are polled together, because any of them may be the one that searches for the leader.
    let session = {
        let mut end = pin!(wait(client, id));
        loop {
            tokio::select! {
                session = &mut end => break session?,
                Some(event) = feeds.next() => report(progress.advance(event?))?,
                Some(now) = details.next() => progress.update(now?).into_iter().try_for_each(&report)?,
            }
        }
    };
    drop((feeds, details));
    let mut rest = progress.open(client, false).await?;
    while let Some(event) = rest.try_next().await? {
        report(event)?;
    }
    progress.update(session).into_iter().try_for_each(&report)?;
    Ok(progress.details)
}

/// Returns the session when it has finished or paused.
pub(super) async fn wait(client: &Client, id: &str) -> Result<v1::AppSession> {
    Ok(client.wait_app_session(v1::AppWaitRequest { id: id.to_owned(), or_paused: true, details: true }).await?)
}
