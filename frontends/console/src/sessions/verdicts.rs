//! Formats the results of trial replays, which test new code against recorded sessions, as JSON and as text, wherever they ran.

use std::collections::BTreeMap;

use rekindle_proto::v1::{CheckedSession, DeployCheckReply, ServiceRelease, SessionGroup};
use serde_json::{Value as Json, json};

use crate::terminal::output::shown;

/// The text has at most this many causes for a verdict.
const SHOWN_CAUSES: usize = 50;
/// The text names at most this many sessions of a group.
const SHOWN_SESSIONS: usize = 5;
const HINT: &str = "; hint: ";
const NO_PATCH_HINT: &str =
    "hint: no patch was found; let them finish on their version, or write `patch NAME { NEW } else { OLD }` yourself";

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
    let named = |groups: &[SessionGroup]| -> Vec<_> {
        groups
            .iter()
            .map(|group| json!({"name": group.name, "count": group.count, "sessions": group.sessions}))
            .collect()
    };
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
        "patches_off": named(&checked.patches_off),
        "loops": named(&checked.loops),
        "suggested_patches": checked.suggested_patches,
        "affected_roles": checked.affected_roles,
        "unaffected_roles": checked.unaffected_roles,
        "services": checked.services.iter().map(release_json).collect::<Vec<_>>(),
    })
}

pub fn release_json(release: &ServiceRelease) -> Json {
    json!({"roles": release.roles, "released": release.released, "versions": release.versions})
}

/// Names a service that has to release a new protocol, and says whether it has.
pub fn release_text(ServiceRelease { roles, released, versions }: &ServiceRelease) -> String {
    let (name, running) = (shown(&roles.join(", ")), shown(&versions.join("`, `")));
    match (released, versions.is_empty()) {
        (true, _) => format!("service `{name}` has released the new protocol, in version `{running}`"),
        (false, true) => format!("service `{name}` must release the new protocol, and has no worker yet"),
        (false, false) => format!("service `{name}` must release the new protocol, which version `{running}` lacks"),
    }
}

/// The first line. It counts an unchecked session as such, even if that can move.
fn summary(checked: &DeployCheckReply) -> String {
    let DeployCheckReply { app, compatible, incompatible, unchecked, unverified, .. } = checked;
    let total = compatible + incompatible + unchecked;
    let noun = if total == 1 { "session" } else { "sessions" };
    let mut line = format!("{compatible} of {total} {noun} of app {} can move to this code", shown(app));
    if *unverified > 0 {
        line += &format!(", {unverified} of them unchecked");
    }
    if *unchecked > 0 {
        line += &format!("; {unchecked} could not be checked, and may or may not move");
    }
    line
}

pub fn text(checked: &DeployCheckReply) -> String {
    let mut lines = vec![summary(checked)];
    for group in &checked.patches_off {
        lines.push(format!("{} would run with patch `{}` off: {}", group.count, shown(&group.name), members(group)));
    }
    for group in &checked.loops {
        let (count, name) = (group.count, shown(&group.name));
        lines
            .push(format!("{count} would move at loop `{name}`, after `rekindle session upgrade`: {}", members(group)));
    }
    let groups = [
        (checked.changed, &checked.changed_sessions, "of them changed, and would take the outcome of another request"),
        (checked.unverified, &checked.unverified_sessions, "of them replayed with unchecked calls or messages"),
        (checked.incompatible, &checked.incompatible_sessions, "cannot move"),
        (checked.unchecked, &checked.unchecked_sessions, "could not be checked"),
    ];
    for (count, sessions, what) in groups.into_iter().filter(|(count, ..)| *count > 0) {
        lines.push(format!("{count} {what}:"));
        let mut more = count;
        for (CheckedSession { id, reason, .. }, total) in by_cause(sessions).into_iter().take(SHOWN_CAUSES) {
            let others = if total > 1 { format!(" and {} more", total - 1) } else { String::new() };
            let mut parts = reason.split("\nhint: ").next().unwrap_or(reason).split(HINT);
            lines.push(format!("  {}{others}: {}", shown(id), shown(parts.next().unwrap_or_default())));
            lines.extend(parts.next().map(|remedy| format!("    hint: {}", shown(remedy))));
            more = more.saturating_sub(total);
        }
        lines.extend((more > 0).then(|| format!("  and {more} more")));
    }
    if checked.suggested_patches.is_empty() && checked.incompatible_sessions.iter().any(|it| it.needs_patch) {
        lines.push(NO_PATCH_HINT.to_owned());
    }
    for patch in &checked.suggested_patches {
        lines.push("hint: put the change under a patch, and guard its code with `ctx.patched`:".to_owned());
        lines.extend(patch.lines().map(|line| format!("  {}", shown(line))));
    }
    for (roles, verdict) in
        [(&checked.affected_roles, "must be redeployed"), (&checked.unaffected_roles, "are unaffected")]
    {
        if !roles.is_empty() {
            lines.push(format!("the services of these roles {verdict}: {}", shown(&roles.join(", "))));
        }
    }
    lines.extend(checked.services.iter().map(release_text));
    lines.join("\n")
}

fn members(group: &SessionGroup) -> String {
    let named = &group.sessions[..group.sessions.len().min(SHOWN_SESSIONS)];
    let more = Some(group.count.saturating_sub(named.len() as u64)).filter(|more| *more > 0);
    format!("{}{}", shown(&named.join(", ")), more.map_or_default(|more| format!(" and {more} more")))
}

/// The first session with each cause and the number of such sessions, most frequent first.
fn by_cause(sessions: &[CheckedSession]) -> Vec<(&CheckedSession, u64)> {
    let mut causes = BTreeMap::new();
    for session in sessions {
        causes.entry(cause(&session.reason)).or_insert((session, 0_u64)).1 += 1;
    }
    let mut causes: Vec<_> = causes.into_values().collect();
    causes.sort_by_key(|(_, total)| std::cmp::Reverse(*total));
    causes
}

/// A reason without what differs between sessions: the values of arguments, and the number of an event.
fn cause(reason: &str) -> String {
    let head = reason.split(HINT).next().unwrap_or_default().split('(').next().unwrap_or_default();
    head.split("event ").map(|part| part.trim_start_matches(|it: char| it.is_ascii_digit())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_about_patches_does_not_depend_on_the_wording_of_a_reason() {
        let has_hint = |reason: &str, needs_patch| {
            let session = CheckedSession { id: "a".to_owned(), reason: reason.to_owned(), needs_patch };
            let checked = DeployCheckReply { incompatible: 1, incompatible_sessions: vec![session], ..<_>::default() };
            text(&checked).contains(NO_PATCH_HINT)
        };
        assert!(has_hint("it does not fit", true));
        assert!(!has_hint("the protocol has changed", false));
    }

    #[test]
    fn sessions_with_one_cause_share_a_line_and_a_remedy() {
        let session = |id: &str, reason: &str| CheckedSession {
            id: id.to_owned(),
            reason: reason.to_owned(),
            needs_patch: false,
        };
        let incompatible_sessions = vec![
            session("a", "at event 3: it sleeps"),
            session("b", "at app.py:4: `pay(2)` was `pay(1)`; hint: patch it; hint: accept it"),
            session("c", "at app.py:4: `pay(6)` was `pay(5)`; hint: patch it; hint: accept it"),
        ];
        let checked =
            DeployCheckReply { app: "shop".to_owned(), incompatible: 4, incompatible_sessions, ..<_>::default() };
        let expected = [
            "0 of 4 sessions of app shop can move to this code",
            "4 cannot move:",
            "  b and 1 more: at app.py:4: `pay(2)` was `pay(1)`",
            "    hint: patch it",
            "  a: at event 3: it sleeps",
            "  and 1 more",
        ];
        assert_eq!(text(&checked), expected.join("\n"));
    }
}
