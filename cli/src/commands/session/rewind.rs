//! Implements `rekindle session rewind`, which takes a session back to an earlier point, and `session fork`, which does so in a copy.

use anyhow::Result;
use rekindle_console::sessions::rollbacks;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;

use crate::args::apps::{Repair, RewindPoint};
use crate::commands::inputs::read_json;
use crate::commands::text;

const OWN_KEY_NOTE: &str = "note: a compensated step runs again under a new idempotency key. If its provider gets another key, \
                            such as an order number, it may ignore the repeat, and the effect stays undone";

pub(crate) fn request(id: &str, point: &RewindPoint, dry_run: bool) -> v1::AppRewindRequest {
    let (role, step) = (point.role.clone().unwrap_or_default(), point.step.clone().unwrap_or_default());
    v1::AppRewindRequest {
        id: id.to_owned(),
        role,
        step,
        upgrade: point.upgrade,
        dry_run,
        reason: point.why.text(),
        ..Default::default()
    }
}

pub(crate) fn with_repair(request: v1::AppRewindRequest, repair: &Repair) -> Result<v1::AppRewindRequest> {
    let Repair { result, confirm, undone, keep, ask_again, force } = repair.clone();
    let result = result.map(|argument| read_json("--result", &argument)).transpose()?.map(|json| json.get().to_owned());
    Ok(v1::AppRewindRequest { result, confirm, undone, keep, ask_again, force, ..request })
}

pub(crate) fn warn_of_trial(id: &str, reason: &str, warning: &str) {
    if !warning.is_empty() {
        say(&format!("warning: session {} {}", shown(id), text::with_hints(warning)));
    }
    if !reason.is_empty() {
        say(&format!(
            "warning: session {} was not replayed against the new code: {}",
            shown(id),
            text::with_hints(reason)
        ));
    }
}

pub(crate) async fn run(client: &Client, request: v1::AppRewindRequest, output: &Output) -> Result<()> {
    let (id, fork, dry_run) = (request.id.clone(), request.fork_as.clone(), request.dry_run);
    let reply = client.rewind_app_session(request).await?;
    warn_of_trial(&id, &reply.unchecked, &reply.warning);
    let plan = reply.plan.unwrap_or_default();
    let (outcome, summary) = match (dry_run, fork.is_empty(), reply.created) {
        (true, ..) => ("planned", "dry run: nothing was changed".to_owned()),
        // The warning may be that the rewind is still pending.
        (false, true, _) if !reply.warning.is_empty() => {
            ("rewound", format!("the rewind of session {} is requested", shown(&id)))
        }
        (false, true, _) => ("rewound", format!("session {} is rewound", shown(&id))),
        (false, false, true) => ("forked", format!("session {} is a fork of {}", shown(&fork), shown(&id))),
        (false, false, false) => ("exists", format!("session {} already exists, so nothing was forked", shown(&fork))),
    };
    let session = if fork.is_empty() { &id } else { &fork };
    let value = json!({"session": session, "original": id, "outcome": outcome, "plan": rollbacks::json(&plan)});
    let mut lines = if outcome == "exists" { Vec::new() } else { rollbacks::lines(&plan) };
    if dry_run && fork.is_empty() && plan.steps.iter().any(|step| step.fate == "compensated") {
        lines.push(OWN_KEY_NOTE.to_owned());
    }
    output.value(&value, |_| [lines, vec![summary]].concat().join("\n"))
}
