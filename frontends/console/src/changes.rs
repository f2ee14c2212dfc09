//! Formats each event that a watch of many sessions reports as one line of text or JSON.

use rekindle_proto::v1::{self, AppEventKind};
use serde_json::{Value, json};

use crate::sessions::views::status_name;
use crate::terminal::output::{Output, Tone, shown};

/// Formats one event with its revision and session. `None` if it is not of a kind that this release knows.
pub fn line(change: &v1::Change, output: &Output) -> Option<String> {
    let event = change.app_event.as_ref()?;
    if !output.is_text() {
        return Some(json(change, event).to_string());
    }
    let revision = output.paint(Tone::Dim, change.revision);
    Some(format!("{revision}  {} {}", output.paint(Tone::Strong, shown(&change.session)), text(event, output)?))
}

fn json(change: &v1::Change, event: &v1::AppEvent) -> Value {
    let v1::AppEvent { app, generation, at_ms, agent, role, reason, .. } = event;
    let mut line = match event.kind() {
        AppEventKind::Started => json!({"event": "started"}),
        AppEventKind::Running => json!({"event": "running", "agent": agent}),
        AppEventKind::Waiting => json!({"event": "waiting"}),
        AppEventKind::Recovery => {
            json!({"event": "recovery", "cause": reason, "role": (!role.is_empty()).then_some(role)})
        }
        AppEventKind::Paused => json!({"event": "paused", "reason": reason}),
        AppEventKind::Continued => json!({"event": "continued", "from_stable": false}),
        AppEventKind::Ended => json!({"event": "ended", "outcome": status_name(event.outcome()), "reason": reason}),
        AppEventKind::Unspecified => json!({"event": "unknown"}),
    };
    // App sessions do not number their events.
    let numbers = [("revision", change.revision), ("generation", *generation), ("number", 0), ("at_ms", *at_ms)];
    for (key, number) in numbers {
        line[key] = number.into();
    }
    (line["session"], line["app"]) = (change.session.as_str().into(), app.as_str().into());
    line
}

/// `None` for an event of a newer release.
fn text(event: &v1::AppEvent, output: &Output) -> Option<String> {
    let reason = if event.reason.is_empty() { String::new() } else { format!(": {}", shown(&event.reason)) };
    let body = match event.kind() {
        AppEventKind::Started => format!("starting {}", shown(&event.app)),
        AppEventKind::Running => format!("{} on {}", output.paint(Tone::Good, "running"), shown(&event.agent)),
        AppEventKind::Waiting => "waiting".to_owned(),
        AppEventKind::Recovery => output.paint(Tone::Change, "recovery") + &reason,
        AppEventKind::Paused => output.paint(Tone::Bad, "paused") + &reason,
        AppEventKind::Continued => "resumed".to_owned(),
        AppEventKind::Ended => {
            let tone = if event.outcome() == v1::AppStatus::Completed { Tone::Good } else { Tone::Bad };
            output.paint(tone, status_name(event.outcome())) + &reason
        }
        AppEventKind::Unspecified => return None,
    };
    let seconds = format!("{:>4}.{:03} s", event.at_ms / 1000, event.at_ms % 1000);
    Some(format!("{}  {body}", output.paint(Tone::Dim, seconds)))
}
