//! Formats session events as text.

use rekindle_proto::convert::closed::{EnumError, WireEnum};
use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::recovery::{Scope, Stage};

use super::{Summary, scope};
use crate::terminal::output::{Output, Tone, columns, shown};

/// Lines of a stderr tail that are shown: enough for the end of most stack traces.
const STDERR_TAIL_LINES: usize = 8;

/// The line or lines for an event; `None` for events that add nothing.
pub(super) fn event(event: &v1::SessionEvent, output: &Output) -> Result<Option<String>, EnumError> {
    let Some(kind) = &event.kind else { return Ok(None) };
    let body = match kind {
        Kind::Started(_) => "starting".to_owned(),
        Kind::Running(_) => output.paint(Tone::Good, "running"),
        Kind::RoleFailed(failed) => {
            let position = failed.position;
            let Some(failed) = &failed.failed else { return Ok(None) };
            let what = format!("{} failed at {position}: {}", shown(&failed.role), shown(&failed.cause));
            output.paint(Tone::Bad, what)
        }
        Kind::RecoveryOpened(recovery) => {
            let number = recovery.number;
            if recovery.frozen.is_empty() || recovery.decided_ms.is_some() {
                return Ok(None);
            }
            format!("recovery {number}: asking {} for their positions", shown(&recovery.frozen.join(", ")))
        }
        Kind::Decided(recovery) => decided(recovery, output)?,
        Kind::Resumed(recovery) => {
            let head = format!("recovery {}: resumed", recovery.number);
            let after = after_crash(recovery, recovery.resumed_ms);
            let by = format!(" (node {})", recovery.resumed_by);
            format!("{}{after}{}", output.paint(Tone::Good, head), output.paint(Tone::Dim, by))
        }
        Kind::RoleDone(done) => {
            output.paint(Tone::Dim, format!("{} is done, {} events", shown(&done.role), done.position))
        }
        Kind::RoleHeld(held) => output.paint(Tone::Bad, format!("{} {}", shown(&held.role), shown(&held.why))),
        Kind::StandsStill(still) => output.paint(Tone::Change, shown(&still.why)),
        Kind::LastWords(last) => {
            let Some(words) = last_words(&last.words) else { return Ok(None) };
            return Ok(Some(words.map(|line| output.paint(Tone::Dim, line)).collect::<Vec<_>>().join("\n")));
        }
        Kind::EndedBadly(ended) => {
            let what = format!("{} was done, and then {}", shown(&ended.role), shown(&ended.how));
            output.paint(Tone::Change, what)
        }
        Kind::Paused(paused) => output.paint(Tone::Bad, format!("paused: {}", shown(&paused.reason))),
        Kind::Continued(continued) => {
            let text = match (continued.role.as_str(), continued.from_stable) {
                ("", true) => "resumes from the stable line".to_owned(),
                ("", false) => "resumes from the recovery line".to_owned(),
                (role, _) => format!("resumes, {} without its checkpoints since the stable line", shown(role)),
            };
            output.paint(Tone::Good, text)
        }
        Kind::Released(released) => output.paint(Tone::Good, format!("{} is no longer waiting", shown(&released.role))),
        Kind::Warned(warned) => output.paint(Tone::Change, format!("{} {}", shown(&warned.role), shown(&warned.what))),
        Kind::Ended(_) => return Ok(None),
    };
    let time = output.paint(Tone::Dim, seconds(event.at_ms));
    Ok(Some(format!("{time}  {body}")))
}

/// The last lines of a process's stderr tail, indented; `None` if it is empty.
pub(super) fn last_words(words: &str) -> Option<impl Iterator<Item = String> + '_> {
    let lines = words.lines().count();
    let newest = words.lines().skip(lines.saturating_sub(STDERR_TAIL_LINES));
    (lines > 0).then(|| newest.map(|line| format!("              | {}", shown(line))))
}

pub(super) fn seconds(ms: u64) -> String {
    format!("{:>4}.{:03} s", ms / 1000, ms % 1000)
}

fn after_crash(recovery: &v1::Recovery, at_ms: Option<u64>) -> String {
    match (recovery.detected_ms, at_ms) {
        (Some(detected), Some(at)) => format!(", {} ms after the crash was detected", at.saturating_sub(detected)),
        _ => String::new(),
    }
}

fn decided(recovery: &v1::Recovery, output: &Output) -> Result<String, EnumError> {
    let head = format!("recovery {}: decided", recovery.number);
    let scope = match scope(recovery)? {
        None | Some(Scope::Minimal) => "",
        Some(Scope::Affected) => ", too many restarts: every role that may be affected starts over",
        Some(Scope::All) => ", too many restarts: every role starts over",
    };
    let after = after_crash(recovery, recovery.decided_ms);
    let by = output.paint(Tone::Dim, format!(" (node {})", recovery.decided_by));
    Ok(format!("{}{after}{scope}{by}\n{}", output.paint(Tone::Change, head), lines(recovery, INDENT, output)))
}

/// The indentation of lines below an event.
const INDENT: &str = "              ";

/// One line per role, with its name, position and reason.
pub(super) fn lines(recovery: &v1::Recovery, indent: &str, output: &Output) -> String {
    let width = recovery.line.iter().map(|line| shown(&line.role).chars().count()).max().unwrap_or(0);
    let text: Vec<_> = recovery
        .line
        .iter()
        .map(|line| {
            let (tone, action) = match (line.restarted, line.position) {
                (true, Some(position)) => {
                    let replaying =
                        if line.base < position { format!(", replaying from {}", line.base) } else { String::new() };
                    let undone = match line.undone {
                        0 => String::new(),
                        1 => ", 1 event undone".to_owned(),
                        events => format!(", {events} events undone"),
                    };
                    (Tone::Change, format!("restarted at {position}{undone}{replaying}"))
                }
                (true, None) => (Tone::Change, "restarted".to_owned()),
                (false, _) => (Tone::Good, "unaffected".to_owned()),
            };
            let role = output.paint(Tone::Strong, format!("{:width$}", shown(&line.role)));
            let because = output.paint(Tone::Dim, shown(&line.because));
            format!("{indent}{role}  {}  {because}", output.paint(tone, action))
        })
        .collect();
    text.join("\n")
}

/// How a session ended.
pub fn summary(summary: &Summary, output: &Output) -> String {
    let tone = if summary.is_completed() { Tone::Good } else { Tone::Bad };
    let mut text = format!("{}  {}", output.paint(Tone::Dim, seconds(summary.duration_ms)), {
        output.paint(tone, summary.outcome.word())
    });
    match summary.recoveries.len() {
        0 => {}
        1 => text.push_str(" after 1 recovery"),
        count => text.push_str(&format!(" after {count} recoveries")),
    }
    if !summary.reason.is_empty() {
        text.push_str(": ");
        text.push_str(&shown(&summary.reason));
    }
    text
}

/// The full description of one recovery.
pub fn recovery(recovery: &v1::Recovery, output: &Output) -> Result<String, EnumError> {
    let time = |ms: Option<u64>, by: u64| match ms {
        Some(ms) if by > 0 => format!("{ms} ms, node {by}"),
        Some(ms) => format!("{ms} ms"),
        None => "not yet".to_owned(),
    };
    let failed = |failed: &v1::FailedRole| {
        let kind = FailureKind::from_wire(failed.kind)?.word();
        Ok(format!("{} ({kind}, incarnation {}): {}", failed.role, failed.incarnation, failed.cause))
    };
    let words = recovery.failed.iter().filter_map(|failed| last_words(&failed.last_words));
    let words: String = words.flatten().map(|line| line + "\n").collect();
    let failed: Vec<_> = recovery.failed.iter().map(failed).collect::<Result<_, EnumError>>()?;
    let rows = [
        ("recovery", recovery.number.to_string()),
        ("phase", Stage::from_wire(recovery.stage)?.word().to_owned()),
        ("scope", scope(recovery)?.map_or("", WireEnum::word).to_owned()),
        ("epoch", recovery.epoch.to_string()),
        ("failed", failed.join("; ")),
        ("paused", if recovery.frozen.is_empty() { "nobody".to_owned() } else { recovery.frozen.join(", ") }),
        ("detected", time(recovery.detected_ms, 0)),
        ("opened", time(recovery.opened_ms, recovery.opened_by)),
        ("decided", time(recovery.decided_ms, recovery.decided_by)),
        ("resumed", time(recovery.resumed_ms, recovery.resumed_by)),
    ];
    let rows: Vec<_> = rows.into_iter().map(|(key, value)| vec![key.to_owned(), value]).collect();
    Ok(format!("{}{words}{}", columns(&rows), lines(recovery, INDENT, output)))
}
