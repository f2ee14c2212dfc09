//! Implements `rekindle session repair`, which redoes the work that depends on a wrong step, and `session resolve`, which marks orphaned
//! steps as handled.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::exit;
use rekindle_console::sessions::rollbacks;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;

use super::{bad_release, rewind};
use crate::args::repair::RepairArgs;
use crate::commands::inputs::read_json;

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
    let (step, steps) = match &args.step[..] {
        [step] => (step.as_str(), Vec::new()),
        _ if args.app.is_some() => return Err(exit::usage("--app takes one --step")),
        // A leader of an earlier release refuses this, and does not repair only one of them.
        steps => ("", steps.to_vec()),
    };
    let request = |id: &str| v1::AppRepairRequest {
        options: Some(v1::AppRewindRequest {
            id: id.to_owned(),
            role: args.role.clone().unwrap_or_default(),
            step: step.to_owned(),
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
        steps: steps.clone(),
        new_uuids: args.new_uuids,
        children: false,
        since_ms: args.since.unwrap_or(0),
        until_ms: args.until.unwrap_or(0),
    };
    let Some(id) = &args.session else { return bad_release::run(client, args, &request, output).await };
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
