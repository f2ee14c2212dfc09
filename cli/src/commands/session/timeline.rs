//! Implements `rekindle session show --steps`, which prints the timeline of a session's steps and messages.

use anyhow::Result;
use rekindle_console::families::fold_names;
use rekindle_console::sessions::timeline::{ModelCall, ToolCall, interrupted_calls, kind_name, outcome_name, view};
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_model::printable::printable;
use rekindle_proto::v1::{self, AppTimelineKind as Kind};
use rekindle_rpc::Client;
use serde::Serialize;

use super::Keyed;
use crate::commands::text;

#[derive(Serialize)]
struct WithTimeline<'a> {
    #[serde(flatten)]
    session: views::Session<'a>,
    timeline: serde_json::Value,
}

pub(crate) async fn show(client: &Client, session: &v1::AppSession, output: &Output) -> Result<()> {
    let timeline = client.app_session_timeline(&session.id).await?;
    let both = WithTimeline { session: views::Session::of(session), timeline: view(&timeline) };
    output.value(&Keyed::new(session, both), |_| {
        let (steps, branches, recoveries) = (Vec::new(), Vec::new(), Vec::new());
        let head = text::session(&v1::AppSession { steps, branches, recoveries, ..session.clone() }, output);
        let parts = [head, table(&timeline, session.started_ms), operations(&timeline), places(&timeline)];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n").trim_end().to_owned()
    })
}

fn duration(ms: u64) -> String {
    match ms {
        ..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        _ => humantime::format_duration(std::time::Duration::from_secs(ms / 1_000)).to_string(),
    }
}

/// One row for each entry, with its values on indented lines below.
fn table(timeline: &v1::AppTimeline, started_ms: u64) -> String {
    if timeline.entries.is_empty() {
        return "the timeline is empty".to_owned();
    }
    let cells = |it: &v1::AppTimelineEntry| {
        let name = if it.kind() == Kind::Message {
            format!("{} to {}", it.name, fold_names(&it.roles))
        } else {
            it.name.clone()
        };
        let role = if it.kind() == Kind::Recovery { fold_names(&it.roles) } else { it.role.clone() };
        let mut outcome = outcome_name(it.outcome()).unwrap_or_default();
        if let Some(last) = it.attempts.last().filter(|last| last.number > 1) {
            outcome += &format!(" (attempt {})", last.number);
        }
        if it.supplied {
            outcome += ", supplied by an operator";
        }
        if it.undone_ms > 0 {
            outcome += if outcome.is_empty() { "" } else { ", " };
            outcome += match (it.replaced, it.still_in_effect, it.outcome()) {
                (true, ..) => "replaced",
                (_, true, v1::AppOutcome::Succeeded) => "still in effect",
                (_, true, _) => "possibly still in effect",
                (_, false, _) => "rolled back",
            };
        }
        if it.borrowed {
            outcome += ", borrowed";
        }
        let time = format!("+{}", duration(it.time_ms.saturating_sub(started_ms)));
        let kind = if it.awaits_signal { "wait".to_owned() } else { kind_name(it.kind()) };
        vec![time, role, kind, name, outcome, it.duration_ms.map_or_default(duration)]
    };
    let rows = tabulate(&["TIME", "ROLE", "KIND", "NAME", "OUTCOME", "DURATION"], timeline.entries.iter().map(cells));
    let details = [Vec::new()].into_iter().chain(timeline.entries.iter().map(details));
    let mut lines = Vec::new();
    for (row, details) in rows.lines().zip(details) {
        lines.push(row.to_owned());
        lines.extend(details.iter().map(|(name, value)| format!("    {name}: {}", printable(value))));
    }
    if let Some(v1::AppModelUsage { calls, input_tokens, output_tokens }) = &timeline.model_usage {
        let interrupted = interrupted_calls(timeline);
        lines.push(format!(
            "model calls: {calls} finished, {interrupted} interrupted; tokens: {input_tokens} in, {output_tokens} out"
        ));
    }
    if timeline.omitted > 0 {
        lines.push(format!("({} earlier entries are not kept)", timeline.omitted));
    }
    lines.join("\n")
}

fn details(it: &v1::AppTimelineEntry) -> Vec<(String, String)> {
    let input = if it.kind() == Kind::Step { "arguments" } else { "payload" };
    let due =
        if it.outcome() == v1::AppOutcome::Waiting && it.due_ms > 0 { text::time(it.due_ms) } else { String::new() };
    let earlier = it.attempts.split_last().map_or_default(|(_, earlier)| earlier).iter().map(|attempt| {
        let took = attempt.duration_ms.map_or_default(|ms| format!(" after {}", duration(ms)));
        let outcome = format!("{}{took}", outcome_name(attempt.outcome()).unwrap_or_default());
        let text = if attempt.error.is_empty() { outcome } else { format!("{outcome}: {}", attempt.error) };
        (format!("attempt {}", attempt.number), text)
    });
    let named = |(name, value): (&str, &String)| (name.to_owned(), value.clone());
    let call = ModelCall::of(it);
    let (arguments, result) = call.as_ref().map_or((&it.input, &it.result), |call| (&call.arguments, &call.result));
    let before = [("session", &it.session), (input, arguments), ("due", &due)].map(named);
    let error = if it.kind() == Kind::Recovery { "cause" } else { "error" };
    let after = [("progress", &it.progress), ("result", result), (error, &it.error)].map(named);
    let exchange = call.as_ref().map_or_default(model_lines);
    before.into_iter().chain(earlier).chain(exchange).chain(after).filter(|(_, value)| !value.is_empty()).collect()
}

fn model_lines(call: &ModelCall) -> Vec<(String, String)> {
    let tool = |it: &ToolCall| ("tool call".to_owned(), format!("{}({})", it.name, it.arguments));
    let mut lines = vec![("model".to_owned(), call.model.clone().unwrap_or_default())];
    lines.extend((call.omitted > 0).then(|| ("messages left out".to_owned(), call.omitted.to_string())));
    for message in &call.messages {
        lines.push((printable(&message.role).to_string(), message.text.clone()));
        lines.extend(message.tool_calls.iter().map(tool));
    }
    lines.push(("reply".to_owned(), call.text.clone().unwrap_or_default()));
    lines.extend(call.tool_calls.iter().map(tool));
    let tokens = call.input_tokens.zip(call.output_tokens);
    lines.extend(tokens.map(|(input, output)| ("tokens".to_owned(), format!("{input} in, {output} out"))));
    lines
}

fn operations(timeline: &v1::AppTimeline) -> String {
    if timeline.operations.is_empty() {
        return String::new();
    }
    let cells =
        |it: &v1::AppOperation| vec![text::time(it.time_ms), it.verb.clone(), it.who.clone(), it.reason.clone()];
    tabulate(&["TIME", "OPERATION", "BY", "REASON"], timeline.operations.iter().map(cells)).trim_end().to_owned()
}

fn places(timeline: &v1::AppTimeline) -> String {
    let line = |place: &v1::AppRolePlace| {
        let next = if place.next.is_empty() {
            "has no more messages".to_owned()
        } else {
            format!("may {}", place.next.join(", or "))
        };
        shown(&format!("{} {next}", fold_names(&place.roles)))
    };
    timeline.graphs.iter().flat_map(|graph| &graph.places).map(line).collect::<Vec<_>>().join("\n")
}
