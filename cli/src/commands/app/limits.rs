//! Implements `rekindle app limit`, which lists and overrides an app's rate and concurrency limits.

use anyhow::Result;
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_model::revision::unknown_app;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;

use crate::args::apps::AppLimit;

const COLUMNS: [&str; 7] = ["LIMIT", "KEY", "RATE", "BURST", "CONCURRENT", "RUNNING", "WAITING"];
const PERIODS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];

pub(super) async fn run(client: &Client, args: &AppLimit, output: &Output) -> Result<()> {
    let AppLimit { app, limit, key, rate, concurrent, burst } = args.clone();
    let Some(name) = limit else { return list(client, &app, output).await };
    let keys = key.as_ref().map_or_else(|| "all keys".to_owned(), |key| format!("key {}", shown(key)));
    let change = if rate.is_none() && concurrent.is_none() { "has no override" } else { "is overridden" };
    let text = format!("limit {} {change} for {keys}", shown(&name));
    let value = json!({"app": app, "name": name, "key": key, "rate": rate, "concurrent": concurrent, "burst": burst});
    client.set_limit(v1::SetLimitRequest { app, name, key, rate, concurrent, burst }).await?;
    output.value(&value, |_| text)?;
    Ok(())
}

async fn list(client: &Client, name: &str, output: &Output) -> Result<()> {
    let apps = client.list_apps().await?;
    let app = apps.iter().find(|app| app.name == name).ok_or_else(|| unknown_app(name))?;
    let overrides = client.limit_overrides(name).await?;
    let described: Vec<_> = overrides.iter().map(views::limit_override).collect();
    let value = json!({"limits": views::app(app)["limits"], "overrides": described});
    output.value(&value, |_| table(&app.limits, &overrides))?;
    Ok(())
}

fn table(limits: &[v1::AppLimit], overrides: &[v1::LimitOverride]) -> String {
    if limits.is_empty() && overrides.is_empty() {
        return "no limits".to_owned();
    }
    let declared = limits.iter().map(|it| {
        let rate = rate_text(it.rate, it.period_ms);
        let usage = [it.held, it.waiting].map(|count| count.to_string());
        let values = [it.name.clone(), "(declared)".to_owned(), rate, cell(None), cell(it.concurrent)];
        values.into_iter().chain(usage).collect()
    });
    let overridden = overrides.iter().map(|it| {
        let key = it.key.clone().unwrap_or_else(|| "(all keys)".to_owned());
        let rate = rate_text(it.rate, it.period_ms);
        vec![it.name.clone(), key, rate, cell(it.burst), cell(it.concurrent), cell(None), cell(None)]
    });
    let mut rows: Vec<Vec<String>> = declared.chain(overridden).collect();
    rows.sort_by(|one, other| one[0].cmp(&other[0]));
    tabulate(&COLUMNS, rows.into_iter())
}

fn cell(count: Option<u32>) -> String {
    count.map_or_else(|| "-".to_owned(), |count| count.to_string())
}

/// A rate as `--rate` accepts it.
fn rate_text(count: Option<u32>, period_ms: Option<u64>) -> String {
    let Some((count, period_ms)) = count.zip(period_ms) else { return cell(None) };
    let (unit, unit_ms) = PERIODS.into_iter().find(|(_, ms)| period_ms.is_multiple_of(*ms)).unwrap_or(("ms", 1));
    match period_ms / unit_ms {
        1 => format!("{count}/{unit}"),
        units => format!("{count}/{units}{unit}"),
    }
}
