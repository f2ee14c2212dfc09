//! Implements `rekindle session list`, which finds and prints the sessions that match a filter.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::sessions::views::{Summary, status_name};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;

use super::Keyed;
use crate::args::Global;
use crate::args::apps::SessionFilter;
use crate::commands::{block_on, client, text};

const DEFAULT_LIMIT: u32 = 100;

#[derive(Serialize)]
struct List<'a> {
    sessions: Vec<Keyed<'a, Summary<'a>>>,
    /// The revision to pass to `session watch --after`.
    revision: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    next_page_token: &'a str,
}

/// The sessions that match a filter.
pub(crate) struct Matches {
    pub(crate) apps: v1::AppListReply,
    revision: u64,
}

pub(crate) fn run(filter: &SessionFilter, global: &Global, output: &Output) -> Result<ExitCode> {
    let limit = filter.limit.unwrap_or(DEFAULT_LIMIT);
    let Matches { apps, revision } =
        block_on(async { matches(&client(global)?, filter, &filter.status, limit).await })?;
    let sessions = apps.sessions.iter().map(|it| Keyed::new(it, Summary::of(it))).collect();
    let list = List { sessions, revision, next_page_token: &apps.next_page_token };
    output.value(&list, |_| table(&apps.sessions))?;
    if output.is_text() && !apps.next_page_token.is_empty() {
        say(&format!("hint: more sessions follow with --page-token {}", shown(&apps.next_page_token)));
    }
    Ok(ExitCode::SUCCESS)
}

/// A request with only the filter's limits of time.
fn times(filter: &SessionFilter) -> v1::AppListRequest {
    let limit = |time: Option<u64>| time.map_or(0, |time| time.max(1));
    v1::AppListRequest {
        since_ms: filter.since.unwrap_or(0),
        until_ms: limit(filter.until),
        ended_since_ms: limit(filter.ended_since),
        ended_until_ms: limit(filter.ended_until),
        ..Default::default()
    }
}

/// `statuses` and `limit` replace those of the filter. Several pages may be read, since a page may be short.
pub(crate) async fn matches(
    client: &Client,
    filter: &SessionFilter,
    statuses: &[v1::AppStatus],
    limit: u32,
) -> Result<Matches> {
    let page = |page_token: String, limit: u32| {
        client.list_sessions_with(v1::AppListRequest {
            app: filter.app.clone().unwrap_or_default(),
            status: statuses.iter().map(|status| i32::from(*status)).collect(),
            labels: filter.label.iter().cloned().collect(),
            search: filter.search.clone().unwrap_or_default(),
            stranded: filter.stranded,
            awaits_worker: filter.awaits_worker,
            version: filter.version.clone().unwrap_or_default(),
            retrying: filter.retrying,
            roots: filter.roots,
            own_labels: filter.own_labels,
            orphaned: filter.orphaned,
            limit,
            page_token,
            ..times(filter)
        })
    };
    let first = page(filter.page_token.clone().unwrap_or_default(), limit).await?;
    let mut all = Matches { apps: first.apps.unwrap_or_default(), revision: first.revision };
    loop {
        let missing = limit.saturating_sub(u32::try_from(all.apps.sessions.len()).unwrap_or(u32::MAX));
        if missing == 0 || all.apps.next_page_token.is_empty() {
            return Ok(all);
        }
        let next = page(all.apps.next_page_token, missing).await?.apps.unwrap_or_default();
        all.apps.sessions.extend(next.sessions);
        all.apps.next_page_token = next.next_page_token;
    }
}

pub(super) fn details(session: &v1::AppSession) -> String {
    // `session show` has the hints.
    let cause = session.reason.split("\nhint: ").next().unwrap_or_default();
    let reason = format!("{}{cause}", if session.stranded { "stranded: " } else { "" });
    let parts = session.retrying.iter().map(text::retry).chain(Some(reason).filter(|reason| !reason.is_empty()));
    let reason = parts.collect::<Vec<_>>().join("; ");
    match (session.orphaned_step_count, reason.as_str()) {
        (0, reason) => reason.to_owned(),
        (count, "") => format!("orphaned steps: {count}"),
        (count, reason) => format!("orphaned steps: {count}; {reason}"),
    }
}

fn table(apps: &[v1::AppSession]) -> String {
    if apps.is_empty() {
        return "no sessions".to_owned();
    }
    let apps = apps.iter().map(|it| {
        let status = status_name(it.status()).to_owned();
        vec![it.id.clone(), it.name(), status, text::time(it.started_ms), details(it)]
    });
    tabulate(&["SESSION", "APP/PROTOCOL", "STATUS", "STARTED", "DETAILS"], apps)
}
