//! Formats a rollback as JSON and as text: which roles go back, how far and why, and what happens to their steps.

use rekindle_proto::v1;
use serde_json::{Value as Json, json};

use crate::terminal::output::shown;

pub fn json(it: &v1::AppRollback) -> Json {
    let cut = |it: &v1::AppCut| json!({"role": it.role, "from_position": it.from_position, "to_position": it.to_position, "reason": it.reason});
    let message = |it: &v1::AppRollbackMessage| {
        json!({
            "sender": it.sender, "receiver": it.receiver, "label": it.label, "sent_position": it.sent_position,
            "received_position": it.received_position, "undone": it.undone,
        })
    };
    json!({
        "time_ms": it.time_ms, "origin": it.origin, "cause": it.cause, "unaffected": it.unaffected,
        "cuts": it.cuts.iter().map(cut).collect::<Vec<_>>(), "steps": it.steps.iter().map(step).collect::<Vec<_>>(),
        "messages": it.messages.iter().map(message).collect::<Vec<_>>(),
        "borrowed": it.borrowed.iter().map(step).collect::<Vec<_>>(),
    })
}

pub fn step(it: &v1::AppAffectedStep) -> Json {
    let mut step = json!({"role": it.role, "key": it.key, "name": it.name, "fate": it.fate, "arguments": it.arguments});
    if it.count > 0 {
        step["count"] = it.count.into();
    }
    step
}

pub fn resolution(it: &v1::AppResolution) -> Json {
    json!({"step": it.step.as_ref().map(step), "time_ms": it.time_ms, "who": it.who, "reason": it.reason})
}

/// Text lines that describe which roles roll back, how far and why, and what happens to their steps.
pub fn lines(it: &v1::AppRollback) -> Vec<String> {
    let cuts = it.cuts.iter().map(|cut| {
        let (from, to) = (cut.from_position, cut.to_position);
        format!("{} goes back from event {from} to event {to}: {}", shown(&cut.role), shown(&cut.reason))
    });
    let mut steps: Vec<_> = it.steps.iter().chain(&it.borrowed).collect();
    let is_rewind = it.origin == "rewind";
    let is_repair = it.origin == "repair";
    let group = |step: &v1::AppAffectedStep| {
        is_rewind.then(|| group_of(&step.fate)).or(is_repair.then(|| group_in_repair(&step.fate)))
    };
    steps.sort_by_key(|step| group(step));
    let steps = steps.chunk_by(|one, other| group(one) == group(other)).flat_map(|steps| {
        let heading = group(steps[0]).map(|(_, heading)| heading.to_owned());
        let indent = if is_rewind || is_repair { "  " } else { "" };
        heading.into_iter().chain(steps.iter().map(move |step| format!("{indent}{}", describe(step, &it.origin))))
    });
    let spared = (!it.unaffected.is_empty()).then(|| format!("not affected: {}", shown(&it.unaffected.join(", "))));
    is_repair.then(|| shown(&it.cause)).into_iter().chain(cuts).chain(steps).chain(spared).collect()
}

/// The place and the heading of a fate in the plan of a rewind.
fn group_of(fate: &str) -> (u8, &'static str) {
    match fate {
        "supplied" => (0, "repaired:"),
        "repeated" => (1, "reads and failed steps:"),
        "compensated" | "unsettled" | "undone" => (2, "effects that are undone:"),
        "answered" | "undecided" => (4, "answers:"),
        "withdrawn" => (5, "lost:"),
        _ => (3, "effects that stay, and may happen twice:"),
    }
}

/// The place and the heading of a fate in the plan of a repair.
fn group_in_repair(fate: &str) -> (u8, &'static str) {
    match fate {
        "unchanged" => (1, "kept:"),
        "kept" | "reversible" | "irreversible" => (2, "kept, if the same call follows the same effects:"),
        "answered" | "withdrawn" | "undecided" => (3, "answers:"),
        "emitted" => (4, "outputs:"),
        _ => (0, "redone:"),
    }
}

fn describe(step: &v1::AppAffectedStep, origin: &str) -> String {
    let (role, is_rewind, is_repair) = (shown(&step.role), origin == "rewind", origin == "repair");
    let answer = |fate: &str| {
        let number = format!("number {} {}", step.key, step.arguments);
        let number = if step.key.is_empty() { String::new() } else { format!(" ({})", shown(number.trim_end())) };
        format!("the answer {} to {role} {fate}{number}", shown(&step.name))
    };
    let fate = match step.fate.as_str() {
        "kept" if is_repair => "otherwise runs again",
        "unchanged" => "does not run again",
        "reversible" => "is otherwise compensated",
        "irreversible" if step.confirmed => "otherwise stays in effect, as confirmed",
        "uncompensated" if step.confirmed => "stays in effect, as confirmed",
        "irreversible" => "cannot be undone, so the session otherwise pauses",
        "uncompensated" if is_repair => "cannot be undone, so the session first pauses unless --confirm names it",
        "answered" => return answer("counts again"),
        "undecided" => return answer("needs --keep or --ask-again"),
        "withdrawn" if is_repair || step.name != "callback" => return answer("no longer counts"),
        "compensated" => "is compensated",
        "kept" if is_rewind => "is a child: the same call reuses it, and otherwise its effects may stay",
        "kept" => "keeps its outcome for the same call",
        "repeated" => "runs again",
        "retried" => "may have taken effect: the same call keeps its idempotency key, and otherwise it stays listed",
        "supplied" => "gets the supplied result, and does not run",
        "undone" => "is declared undone, and runs again under a new idempotency key",
        "unsettled" => "has no outcome yet: it is compensated if it succeeds, and listed if that stays unknown",
        "withdrawn" => return format!("a delivered callback of {role} is withdrawn, and its value is lost"),
        "emitted" => return format!("an output of {role} stays with the clients that have read it"),
        "borrowed" => "is borrowed",
        "revocable" => "is borrowed, and the original may still undo it",
        _ => "is NOT compensated, and may run again",
    };
    if step.key.is_empty() {
        return format!("the work of {role} before its checkpoint {fate}");
    }
    format!("step {} of {role} ({}) {fate}", shown(&step.name), shown(&step.key))
}
