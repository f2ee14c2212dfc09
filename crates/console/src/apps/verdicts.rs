//! The results of trial replays as JSON and as text, wherever they ran.

use rekindle_proto::v1::{CheckedSession, DeployCheckReply};
use serde_json::{Value as Json, json};

use crate::terminal::output::shown;

/// The text names at most this many sessions of a kind.
const SHOWN_SESSIONS: usize = 1_000;

pub fn json(checked: &DeployCheckReply) -> Json {
    let listed = |sessions: &[CheckedSession]| -> Vec<_> {
        sessions.iter().map(|session| json!({"session": session.id, "reason": session.reason})).collect()
    };
    let groups = [
        ("differs", &checked.incompatible_sessions),
        ("changed", &checked.changed_sessions),
        ("unchecked", &checked.unchecked_sessions),
        ("unchecked", &checked.unverified_sessions),
        ("same", &checked.same_sessions),
    ];
    let sessions = groups.into_iter().flat_map(|(verdict, sessions)| {
        sessions.iter().map(move |session| json!({"session": session.id, "verdict": verdict, "reason": session.reason}))
    });
    json!({
        "app": checked.app,
        "verdicts": {
            "same": checked.compatible.saturating_sub(checked.changed + checked.unverified),
            "changed": checked.changed,
            "unchecked": checked.unchecked + checked.unverified,
            "differs": checked.incompatible,
        },
        "sessions": sessions.collect::<Vec<_>>(),
        "compatible": checked.compatible,
        "incompatible": checked.incompatible,
        "unchecked": checked.unchecked,
        "incompatible_sessions": listed(&checked.incompatible_sessions),
        "unchecked_sessions": listed(&checked.unchecked_sessions),
        "affected_roles": checked.affected_roles,
        "unaffected_roles": checked.unaffected_roles,
    })
}

pub fn text(checked: &DeployCheckReply) -> String {
    let total = checked.compatible + checked.incompatible + checked.unchecked;
    let noun = if total == 1 { "session" } else { "sessions" };
    let mut lines =
        vec![format!("{} of {total} {noun} of app {} can move to this code", checked.compatible, shown(&checked.app))];
    let groups = [
        (checked.changed, &checked.changed_sessions, "of them changed, and would take the outcome of another request"),
        (checked.unverified, &checked.unverified_sessions, "of them replayed with unchecked calls"),
        (checked.incompatible, &checked.incompatible_sessions, "cannot move"),
        (checked.unchecked, &checked.unchecked_sessions, "could not be checked"),
    ];
    for (count, sessions, what) in groups.into_iter().filter(|(count, ..)| *count > 0) {
        lines.push(format!("{count} {what}:"));
        for CheckedSession { id, reason } in sessions.iter().take(SHOWN_SESSIONS) {
            lines.push(format!("  {}: {}", shown(id), shown(reason.split("\nhint: ").next().unwrap_or(reason))));
        }
        let more = count.saturating_sub(sessions.len().min(SHOWN_SESSIONS) as u64);
        lines.extend((more > 0).then(|| format!("  and {more} more")));
    }
    for (roles, verdict) in
        [(&checked.affected_roles, "must be redeployed"), (&checked.unaffected_roles, "are unaffected")]
    {
        if !roles.is_empty() {
            lines.push(format!("the services of these roles {verdict}: {}", shown(&roles.join(", "))));
        }
    }
    lines.join("\n")
}
