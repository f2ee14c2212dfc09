//! `rekindle session list`: the sessions of deployment files, then those of apps.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::apps::views::{Summary, status_name};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_console::views::session::Row;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;

use super::Keyed;
use crate::args::Global;
use crate::args::apps::SessionFilter;
use crate::commands::apps::text;
use crate::commands::{block_on, client};

const DEFAULT_LIMIT: u32 = 100;

#[derive(Serialize)]
struct List<'a> {
    sessions: Vec<Listed<'a>>,
    /// The revision to pass to `session watch --after`.
    revision: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    next_page_token: &'a str,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Listed<'a> {
    Deployment(&'a Row),
    App(Box<Keyed<'a, Summary<'a>>>),
}

/// The sessions of both kinds that match a filter.
pub(crate) struct Matches {
    pub(crate) deployments: Vec<Row>,
    pub(crate) apps: v1::AppListReply,
    revision: u64,
}

pub(crate) fn run(stale: bool, filter: &SessionFilter, global: &Global, output: &Output) -> Result<ExitCode> {
    let Matches { deployments: rows, apps, revision } = block_on(async {
        let client = client(global)?;
        if stale {
            return Matches::of(client.list_all_sessions(true).await?, filter);
        }
        matches(&client, filter, &filter.status, filter.limit.unwrap_or(DEFAULT_LIMIT)).await
    })?;
    let of_apps = apps.sessions.iter().map(|it| Listed::App(Box::new(Keyed::new(it, Summary::of(it)))));
    let sessions = rows.iter().map(Listed::Deployment).chain(of_apps).collect();
    let list = List { sessions, revision, next_page_token: &apps.next_page_token };
    output.value(&list, |_| table(&rows, &apps.sessions))?;
    if output.is_text() && !apps.next_page_token.is_empty() {
        say(&format!("hint: more sessions follow with --page-token {}", shown(&apps.next_page_token)));
    }
    Ok(ExitCode::SUCCESS)
}

impl Matches {
    /// Filters the sessions of deployment files. The node has already filtered those of apps.
    fn of(reply: v1::ListSessionsReply, filter: &SessionFilter) -> Result<Self> {
        let times = times(filter);
        let in_time = reply.sessions.into_iter().filter(|it| times.covers_times(it.started_at_ms, it.ended_at_ms));
        let mut rows = in_time.map(Row::try_from).collect::<Result<Vec<_>, _>>()?;
        let search = filter.search.as_deref().unwrap_or_default().to_ascii_lowercase();
        rows.retain(|row| {
            let has_status = filter.status.is_empty() || filter.status.iter().any(|it| status_name(*it) == row.phase);
            has_status && !filter.orphaned && row.session.to_ascii_lowercase().contains(&search)
        });
        Ok(Matches { deployments: rows, apps: reply.apps.unwrap_or_default(), revision: reply.revision })
    }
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

/// `statuses` and `limit` replace those of the filter for the sessions of apps. Several pages may be read, since a page may be short.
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
            retrying: filter.retrying,
            orphaned: filter.orphaned,
            limit,
            page_token,
            ..times(filter)
        })
    };
    let mut all = Matches::of(page(filter.page_token.clone().unwrap_or_default(), limit).await?, filter)?;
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

fn details(session: &v1::AppSession) -> String {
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

fn table(deployments: &[Row], apps: &[v1::AppSession]) -> String {
    if deployments.is_empty() && apps.is_empty() {
        return "no sessions".to_owned();
    }
    let deployments = deployments.iter().map(|row| {
        let has_only_recoveries = row.reason.is_empty() && row.recoveries > 0;
        let details = if has_only_recoveries { format!("recoveries: {}", row.recoveries) } else { row.reason.clone() };
        vec![row.session.clone(), row.protocol.clone(), row.phase.to_owned(), text::time(row.started_at_ms), details]
    });
    let apps = apps.iter().map(|it| {
        let status = status_name(it.status()).to_owned();
        vec![it.id.clone(), it.name(), status, text::time(it.started_ms), details(it)]
    });
    tabulate(&["SESSION", "APP/PROTOCOL", "STATUS", "STARTED", "DETAILS"], deployments.chain(apps))
}
