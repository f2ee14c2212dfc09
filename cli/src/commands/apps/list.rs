//! `rekindle session list`: the sessions of deployment files, then those of apps.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_client::apps::views::{Summary, status_name};
use rekindle_client::terminal::output::{Output, columns, shown};
use rekindle_client::terminal::stderr_log::say;
use rekindle_client::views::session::Row;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;

use super::session::Keyed;
use super::text;
use crate::args::Global;
use crate::args::apps::SessionFilter;
use crate::commands::{block_on, client};

const DEFAULT_LIMIT: u32 = 100;

#[derive(Serialize)]
struct List<'a> {
    sessions: Vec<Listed<'a>>,
    /// For `session watch --after`; absent if only app sessions are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "str::is_empty")]
    next_page_token: &'a str,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Listed<'a> {
    Deployment(&'a Row),
    App(Box<Keyed<'a, Summary<'a>>>),
}

pub(in crate::commands) fn run(
    stale: bool,
    filter: &SessionFilter,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    let only_apps = is_only_for_apps(filter);
    let (deployments, apps) = block_on(async {
        let client = client(global)?;
        let deployments = if only_apps { None } else { Some(client.list_all_sessions(stale).await?) };
        // Only the leader lists app sessions.
        let apps = if stale { Ok(v1::AppListReply::default()) } else { app_sessions(&client, filter).await };
        Ok(match apps {
            // A node of an earlier release has no such service.
            Err(ClientError::Refused { .. }) if !only_apps => (deployments, v1::AppListReply::default()),
            apps => (deployments, apps?),
        })
    })?;
    let revision = deployments.as_ref().map(|reply| reply.revision);
    let rows = deployment_rows(deployments.map(|reply| reply.sessions).unwrap_or_default(), filter)?;
    let of_apps = apps.sessions.iter().map(|it| Listed::App(Box::new(Keyed::new(it, Summary::of(it)))));
    let sessions = rows.iter().map(Listed::Deployment).chain(of_apps).collect();
    let list = List { sessions, revision, next_page_token: &apps.next_page_token };
    output.value(&list, |_| tables(&rows, &apps.sessions))?;
    if output.is_text() && !apps.next_page_token.is_empty() {
        say(&format!("hint: more sessions follow with --page-token {}", shown(&apps.next_page_token)));
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn is_only_for_apps(filter: &SessionFilter) -> bool {
    filter.app.is_some() || !filter.label.is_empty() || filter.page_token.is_some()
}

/// The sessions of deployment files that match.
pub(super) fn deployment_rows(sessions: Vec<v1::SessionSummary>, filter: &SessionFilter) -> Result<Vec<Row>> {
    let rows = sessions.into_iter().map(Row::try_from);
    let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
    let search = filter.search.as_deref().unwrap_or_default().to_ascii_lowercase();
    rows.retain(|row| {
        let has_status = filter.status.is_empty() || filter.status.iter().any(|it| status_name(*it) == row.phase);
        has_status
            && row.started_at_ms >= filter.since.unwrap_or(0)
            && row.session.to_ascii_lowercase().contains(&search)
    });
    Ok(rows)
}

/// Reads pages until the limit is reached, since a page may be short.
pub(super) async fn app_sessions(client: &Client, filter: &SessionFilter) -> Result<v1::AppListReply, ClientError> {
    let mut all =
        v1::AppListReply { sessions: Vec::new(), next_page_token: filter.page_token.clone().unwrap_or_default() };
    let mut missing = filter.limit.unwrap_or(DEFAULT_LIMIT);
    while missing > 0 {
        let request = v1::AppListRequest {
            app: filter.app.clone().unwrap_or_default(),
            status: filter.status.iter().map(|status| i32::from(*status)).collect(),
            labels: filter.label.iter().cloned().collect(),
            since_ms: filter.since.unwrap_or(0),
            search: filter.search.clone().unwrap_or_default(),
            limit: missing,
            page_token: all.next_page_token,
        };
        let page = client.list_app_sessions(request).await?;
        missing = missing.saturating_sub(u32::try_from(page.sessions.len()).unwrap_or(u32::MAX));
        all.sessions.extend(page.sessions);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            break;
        }
    }
    Ok(all)
}

fn tables(deployments: &[Row], apps: &[v1::AppSession]) -> String {
    let table = |heading: [&str; 5], rows: Vec<Vec<String>>| {
        let heading = heading.map(str::to_owned).to_vec();
        (!rows.is_empty()).then(|| columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>()))
    };
    let deployments = deployments.iter().map(|row| {
        let (phase, recoveries) = (row.phase.to_owned(), row.recoveries.to_string());
        vec![row.session.clone(), row.protocol.clone(), phase, recoveries, row.reason.clone()]
    });
    let apps = apps.iter().map(|it| {
        let status = status_name(it.status()).to_owned();
        vec![it.id.clone(), it.name(), status, text::time(it.started_ms), it.reason.clone()]
    });
    let deployments = table(["SESSION", "PROTOCOL", "PHASE", "RECOVERIES", "REASON"], deployments.collect());
    let apps = table(["SESSION", "APP", "STATUS", "STARTED", "REASON"], apps.collect());
    let tables: Vec<String> = deployments.into_iter().chain(apps).collect();
    if tables.is_empty() { "no sessions".to_owned() } else { tables.join("\n") }
}
