//! `rekindle session repair` and `rekindle session resolve`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::Result;
use futures::{StreamExt, stream};
use rekindle_console::apps::rollbacks;
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::progress_bar::ProgressBar;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;
use serde_json::json;

use super::bulk::CONCURRENCY;
use super::{list, rewind};
use crate::args::apps::SessionFilter;
use crate::args::repair::RepairArgs;
use crate::commands::Interrupts;
use crate::commands::apps::{read_json, text};

/// The sessions that the text names for each outcome.
const EXAMPLES: usize = 5;

pub(super) async fn resolve(
    client: &Client,
    id: &str,
    step: Option<&str>,
    reason: &str,
    output: &Output,
) -> Result<()> {
    let (step, reason) = (step.unwrap_or_default().to_owned(), reason.to_owned());
    let request = v1::AppResolveRequest { id: id.to_owned(), step, reason, ..Default::default() };
    let steps = client.resolve_app_steps(request).await?.steps;
    let value =
        json!({"session": id, "outcome": "resolved", "steps": steps.iter().map(rollbacks::step).collect::<Vec<_>>()});
    let names: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    output.value(&value, |_| format!("resolved in session {}: {}", shown(id), shown(&names.join(", "))))
}

pub(super) async fn run(client: &Client, args: &RepairArgs, output: &Output) -> Result<ExitCode> {
    let result = args.result.as_ref().map(|argument| read_json("--result", argument)).transpose()?;
    let request = |id: &str| v1::AppRepairRequest {
        options: Some(v1::AppRewindRequest {
            id: id.to_owned(),
            role: args.role.clone().unwrap_or_default(),
            step: args.step.clone(),
            result: result.as_ref().map(|json| json.get().to_owned()),
            upgrade: args.upgrade,
            dry_run: args.dry_run,
            force: args.force,
            confirm: args.confirm.clone(),
            undone: args.undone.clone(),
            reason: args.why.text(),
            ..Default::default()
        }),
        keep: args.keep.clone(),
        ask_again: args.ask_again.clone(),
        since_ms: args.since.unwrap_or(0),
        until_ms: args.until.unwrap_or(0),
    };
    let Some(id) = &args.session else { return repair_release(client, args, &request, output).await };
    let reply = client.repair_app_session(request(id)).await?;
    rewind::warn_of_trial(id, &reply.unchecked, &reply.warning);
    let plan = reply.plan.unwrap_or_default();
    let (outcome, summary) = if args.dry_run {
        ("planned", "dry run: nothing was changed".to_owned())
    } else {
        ("accepted", format!("session {} continues with the repair, and pauses if it needs a decision", shown(id)))
    };
    let value = json!({"session": id, "outcome": outcome, "plan": rollbacks::json(&plan)});
    output.value(&value, |_| [rollbacks::lines(&plan), vec![summary]].concat().join("\n")).and(Ok(ExitCode::SUCCESS))
}

/// What a repair means for one of many sessions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Repaired,
    /// It has an effect that cannot be undone, and that the operator has not confirmed.
    MayPause,
    Finished,
    Refused,
}

#[derive(Serialize)]
struct Group<'a> {
    outcome: Outcome,
    detail: String,
    sessions: Vec<&'a str>,
}

/// Repairs every session of an app in which the step has run within the time range.
async fn repair_release(
    client: &Client,
    args: &RepairArgs,
    request: &impl Fn(&str) -> v1::AppRepairRequest,
    output: &Output,
) -> Result<ExitCode> {
    let filter = SessionFilter { app: args.app.clone(), until: args.until, ..SessionFilter::default() };
    let mut sessions = list::matches(client, &filter, &[], u32::MAX).await?.apps.sessions;
    sessions.retain(|it| it.finished_ms == 0 || Some(it.finished_ms) >= args.since);
    let (mut interrupts, mut bar) = (Interrupts::new()?, ProgressBar::new("examined", sessions.len()));
    let mut replies = stream::iter(sessions.iter().rev())
        .map(|it| async move { (it.id.as_str(), client.repair_app_session(request(&it.id)).await) })
        .buffer_unordered(CONCURRENCY);
    let (mut groups, mut left) = (BTreeMap::<_, Vec<&str>>::new(), sessions.len());
    let all = async {
        while let Some((id, reply)) = replies.next().await {
            if let Some(group) = classify(id, reply, args)? {
                groups.entry(group).or_default().push(id);
            }
            left -= 1;
            bar.advance();
        }
        let is_refused = groups.keys().any(|(outcome, _)| *outcome == Outcome::Refused);
        Ok(if is_refused { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    };
    let status = tokio::select! {
        status = all => status,
        signal = interrupts.next() => Ok(signalled(signal)),
    };
    drop(bar);
    let groups: Vec<Group<'_>> =
        groups.into_iter().map(|((outcome, detail), sessions)| Group { outcome, detail, sessions }).collect();
    let value = json!({"dry_run": args.dry_run, "groups": groups, "left": left});
    output.value(&value, |_| describe(&groups, left, args.dry_run))?;
    status
}

/// `None` for a session in which the step did not run. Fails on an error that would affect the remaining sessions too.
fn classify(
    id: &str,
    reply: Result<v1::AppRewindReply, ClientError>,
    args: &RepairArgs,
) -> Result<Option<(Outcome, String)>> {
    let reply = match reply {
        Ok(reply) => reply,
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION" => return Ok(None),
        Err(ClientError::Refused { reason, message, .. }) if !["FORBIDDEN", "UNAUTHENTICATED"].contains(&&*reason) => {
            let message = message.replace(&format!("session `{id}`"), "the session");
            return Ok(Some((Outcome::Refused, message.replace("the session was not repaired: ", ""))));
        }
        Err(error) => return Err(error.into()),
    };
    let steps = reply.plan.map(|plan| plan.steps).unwrap_or_default();
    let is_in = |names: &[String], step: &v1::AppAffectedStep| {
        names.iter().any(|name| {
            [&step.name, &step.key].iter().any(|own| *name == **own || *name == format!("{}:{own}", step.role))
        })
    };
    let unconfirmed = |fates: &[&str]| {
        let own = steps.iter().filter(|step| fates.contains(&step.fate.as_str()) && !is_in(&args.confirm, step));
        Vec::from_iter(own.map(|step| step.name.as_str()).collect::<BTreeSet<_>>()).join(", ")
    };
    let lasting = unconfirmed(&["irreversible", "uncompensated"]);
    Ok(Some(match reply.skipped.as_str() {
        "unaffected" => return Ok(None),
        "finished" => (Outcome::Finished, String::new()),
        _ if args.dry_run && !unconfirmed(&["undecided", "emitted"]).is_empty() => (Outcome::Refused, reply.warning),
        _ if lasting.is_empty() => (Outcome::Repaired, String::new()),
        _ => (Outcome::MayPause, lasting),
    }))
}

fn describe(groups: &[Group<'_>], left: usize, is_dry_run: bool) -> String {
    let would = if is_dry_run { "would be " } else { "" };
    let mut lines = Vec::new();
    for Group { outcome, detail, sessions } in groups {
        let detail = text::with_hints(detail);
        let what = match outcome {
            Outcome::Repaired => format!("{would}repaired"),
            Outcome::MayPause => {
                format!("{would}repaired, with a pause unless this is unchanged or confirmed: {detail}")
            }
            Outcome::Finished => "finished, and not changed".to_owned(),
            Outcome::Refused => format!("{would}refused: {detail}"),
        };
        let more = if sessions.len() > EXAMPLES { ", … (`-o json` lists all)" } else { "" };
        lines.push(format!("{} {what}", text::sessions(sessions.len() as u64)));
        lines.push(format!("    {}{more}", shown(&sessions[..sessions.len().min(EXAMPLES)].join(", "))));
    }
    if left > 0 {
        lines.push(format!("{} left; repeat the command to continue", text::sessions(left as u64)));
    } else if groups.is_empty() {
        lines.push(
            "no session has a run of that step from that time: check its name, unless all are repaired already"
                .to_owned(),
        );
    }
    lines.join("\n")
}
