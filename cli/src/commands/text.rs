//! Formats app sessions as text for the terminal. Everything that users wrote passes through `shown` or `printable`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use rekindle_console::families::{fold_names, fold_rows};
use rekindle_console::sessions::payload::Value;
use rekindle_console::sessions::views::status_name;
use rekindle_console::terminal::output::{Output, Tone, columns, shell_word, shown};
use rekindle_model::limits::SUMMARY_ENTRIES;
use rekindle_model::printable::{excerpt, positional, printable, with_flags};
use rekindle_proto::v1;

/// Maximum characters of a value in `session show`; `-o json` prints the whole value.
const VALUE_CHARS: usize = 2_000;
/// The end of the year 9999, the last time that RFC 3339 can express.
const MAX_TIME_MS: u64 = 253_402_300_799_000;

pub(super) fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIME_MS))).to_string()
}

pub(super) fn deployed(reply: &v1::DeployReply) -> String {
    let app = shown(&reply.app);
    let version = version(&reply.version, reply.revision);
    if reply.created { format!("deployed {app}, {version}") } else { format!("{app} is unchanged at {version}") }
}

/// Names code by its version. Code without one, such as that of a directory on the agents, has only the number of its revision.
pub(super) fn version(name: &str, revision: u64) -> String {
    if name.is_empty() { format!("revision {revision}") } else { format!("version {}", shown(name)) }
}

pub(super) fn value(payload: Option<&v1::Payload>) -> String {
    Value::of(payload).standalone()
}

/// Indents continuation lines, so that user text cannot be mistaken for the CLI's own output.
fn indented(text: &str) -> String {
    text.trim_end().split('\n').map(printable).collect::<Vec<_>>().join("\n    ")
}

/// A message of the cluster, with each of its hints on an indented line.
pub(super) fn with_hints(message: &str) -> String {
    message.split("\nhint: ").map(shown).collect::<Vec<_>>().join("\n    hint: ")
}

pub(super) fn status(session: &v1::AppSession) -> String {
    let status = status_name(session.status());
    if session.reason.is_empty() { status.to_owned() } else { format!("{status}: {}", indented(&session.reason)) }
}

/// The caller makes it printable.
pub(super) fn retry(retry: &v1::AppRetry) -> String {
    format!("retrying {}: {} (attempt {} failed)", retry.step, retry.error, retry.attempts)
}

pub(super) fn log_line(line: &v1::AppLogLine) -> String {
    format!("{}: {}: {}", shown(&line.role), shown(&line.level), indented(&line.text))
}

pub(super) fn recovery(recovery: &v1::AppRecovery) -> String {
    let names = |roles: &[String]| if roles.is_empty() { "none".to_owned() } else { shown(&fold_names(roles)) };
    let (restarted, unaffected) = (names(&recovery.restarted), names(&recovery.unaffected));
    format!("{} (restarted: {restarted}; unaffected: {unaffected})", indented(&recovery.cause))
}

pub(super) fn question(role: &str, question: &v1::AppQuestion) -> String {
    let (sender, label, payload) =
        (&question.sender, &question.label, excerpt(&value(question.payload.as_ref()), VALUE_CHARS));
    let (number, answers) = (question.number, question.answers.join(", "));
    let expiry =
        if question.expires_ms > 0 { format!("; expires {}", time(question.expires_ms)) } else { String::new() };
    if question.sender == role {
        let kind = if question.type_name.is_empty() { String::new() } else { format!(" ({})", question.type_name) };
        let about = if question.exclusive { format!(" about {payload}") } else { String::new() };
        return shown(&format!("question {number}: {role} waits for {label}{kind}{about}{expiry}"));
    }
    shown(&format!("question {number} for {role}: {label} {payload} from {sender}; answers: {answers}{expiry}"))
}

/// The command that answers this question and no later one.
fn answer_hint(id: &str, role: &str, question: &v1::AppQuestion) -> String {
    let word = |text: &str| shell_word(text.as_ref());
    let role = if question.sender == role { String::new() } else { format!(" --role {}", word(role)) };
    let label = if let [only] = &question.answers[..] { word(only) } else { "LABEL".to_owned() };
    let arguments = with_flags(&positional(id), format!("{role} --question {}", question.number).trim_start());
    shown(&format!("hint: rekindle session signal {arguments} {label} JSON"))
}

pub(super) fn signalled(role: Option<&str>, label: &str, is_buffered: bool) -> String {
    let sent = format!("sent `{}`{}", shown(label), role.map_or_default(|role| format!(" as {}", shown(role))));
    if !is_buffered {
        return sent;
    }
    format!(
        "{sent}; no open question takes it, so the signal is buffered for the next one that does\n\
         hint: with `--question NUMBER`, a signal is rejected unless that question is open"
    )
}

fn branch(branch: &v1::AppBranch) -> String {
    let closed =
        if branch.question > 0 { format!("; question {} was not answered", branch.question) } else { String::new() };
    shown(&format!("{}  `{}` for {}{closed}", time(branch.time_ms), branch.trigger, branch.role))
}

pub(super) fn session(session: &v1::AppSession, output: &Output) -> String {
    let (id, app) = (output.paint(Tone::Strong, shown(&session.id)), shown(&session.name()));
    let version = version(&session.version, session.revision);
    let mut lines = vec![format!("session {id} of {app}, {version}: {}", status(session))];
    let mut labels: Vec<_> = session.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.sort();
    let is_completed = session.status() == v1::AppStatus::Completed;
    let fields = [
        ("started", time(session.started_ms)),
        ("finished", if session.finished_ms > 0 { time(session.finished_ms) } else { String::new() }),
        ("step", session.retrying.as_ref().map_or_default(retry)),
        (
            "waiting",
            if session.awaits_worker_since_ms > 0 {
                format!("for a worker, since {}", time(session.awaits_worker_since_ms))
            } else {
                String::new()
            },
        ),
        ("patches", session.patches_off.iter().map(|name| name.clone() + " off").collect::<Vec<_>>().join(", ")),
        ("agent", session.agent.clone()),
        ("parent", session.parent.clone()),
        ("key", session.key.clone()),
        ("fair key", session.fair_key.clone()),
        ("priority", if session.priority == 0 { String::new() } else { session.priority.to_string() }),
        ("labels", labels.join(", ")),
        ("input", value(session.input.as_ref())),
        ("result", if is_completed { value(session.result.as_ref()) } else { String::new() }),
    ];
    for (name, text) in fields.iter().filter(|(_, text)| !text.is_empty()) {
        lines.push(format!("{name:9}{}", excerpt(text, VALUE_CHARS)));
    }
    lines.extend(placement(session));
    lines.extend(family_hint(session));
    for role in session.roles.iter().filter(|role| role.published.is_some()) {
        let published = excerpt(&value(role.published.as_ref()), VALUE_CHARS);
        lines.push(format!("{} has published {published}", shown(&role.name)));
    }
    lines.extend(session.questions().map(|(role, it)| question(role, it)));
    lines.extend(session.questions().next().map(|(role, it)| answer_hint(&session.id, role, it)));
    if !session.steps.is_empty() {
        lines.push(format!("\n{}", steps(&session.steps).trim_end()));
    }
    if session.steps.len() >= SUMMARY_ENTRIES {
        lines.push(format!("(only the {SUMMARY_ENTRIES} most recent steps are counted)"));
    }
    if !session.branches.is_empty() {
        lines.push("\nbranches taken by the runtime".to_owned());
        lines.extend(session.branches.iter().map(branch));
    }
    if !session.orphaned_steps.is_empty() {
        lines.push(format!("\n{}", orphans(&session.orphaned_steps, usize::MAX)));
        let arguments = shown(&with_flags(&positional(&session.id), "--reason TEXT"));
        lines.push(format!("hint: once you have handled them, run `rekindle session resolve {arguments}`"));
    }
    if !session.resolved_steps.is_empty() {
        lines.push("\nresolved steps".to_owned());
        lines.extend(session.resolved_steps.iter().map(resolution));
    }
    if !session.recoveries.is_empty() {
        lines.push("\nrecoveries".to_owned());
        lines.extend(session.recoveries.iter().map(|it| format!("{}  {}", time(it.time_ms), recovery(it))));
    }
    lines.join("\n")
}

fn resolution(v1::AppResolution { step, time_ms, who, reason }: &v1::AppResolution) -> String {
    let v1::AppAffectedStep { role, key, name, .. } = step.clone().unwrap_or_default();
    format!("{}  {}: {}", time(*time_ms), shown(&format!("{role}  {name} ({key}), by {who}")), shown(reason))
}

/// A heading, and a line for each of the first `limit` steps.
pub(super) fn orphans(steps: &[v1::AppAffectedStep], limit: usize) -> String {
    // The first group takes the other fates.
    let groups = [
        ("", "orphaned steps, which may have taken effect and were not undone", ""),
        ("unreceived", "unreceived results, of calls that succeeded without a caller or beside a cancelled one", ""),
        ("refused", "refused steps, which a stopped role asked for outside `ctx.cleanup`", ""),
        ("failed", "failed cleanups", ": "),
        ("changed", "changed requests, which got the outcomes of the recorded ones", ": "),
        ("unclear", "unclear failures, whose errors do not show whether the steps have taken effect", ""),
    ];
    let group_of = |step: &v1::AppAffectedStep| groups.iter().position(|(fate, ..)| *fate == step.fate).unwrap_or(0);
    let mut lines = Vec::new();
    for (at, (_, heading, separator)) in groups.iter().enumerate() {
        let mut group = steps.iter().take(limit).filter(|step| group_of(step) == at).peekable();
        lines.extend(group.peek().map(|_| (*heading).to_owned()));
        for v1::AppAffectedStep { role, key, name, arguments, count, .. } in group {
            let key = if key.is_empty() { String::new() } else { format!(" ({key})") };
            let others = if *count > 1 { format!(", and {} more of this name", count - 1) } else { String::new() };
            lines.push(shown(&format!("{role}  {name}{separator}{arguments}{key}{others}")));
        }
    }
    if steps.len() > limit {
        lines.push(format!("and {} more, which `-o json` lists", steps.len() - limit));
    }
    lines.join("\n")
}

/// The command that leads to a paused descendant, or else to all descendants.
fn family_hint(session: &v1::AppSession) -> Option<String> {
    let hint = if session.paused_descendant.is_empty() {
        format!("hint: `rekindle session tree {}` shows its children", positional(&session.id))
    } else {
        format!("hint: `rekindle session show {}` shows its paused descendant", positional(&session.paused_descendant))
    };
    (session.has_children || !session.paused_descendant.is_empty()).then(|| shown(&hint))
}

/// The roles on each agent, if the session runs on several agents.
fn placement(session: &v1::AppSession) -> Vec<String> {
    let mut roles: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for role in &session.roles {
        for agent in role.agents.iter().collect::<BTreeSet<_>>() {
            roles.entry(agent).or_default().push(role.name.clone());
        }
    }
    let line = |(agent, roles): (&str, Vec<String>)| shown(&format!("roles    on {agent}: {}", fold_names(&roles)));
    roles.into_iter().map(line).collect()
}

fn steps(steps: &[v1::AppStep]) -> String {
    let heading = ["ROLE", "STEP", "COUNT", "ATTEMPTS", "OUTCOME", "ERRORS"];
    let cells = |step: &v1::AppStep| {
        let outcome = match (step.running, step.succeeded) {
            (true, _) => "running",
            (false, true) => "succeeded",
            (false, false) if step.retrying => "retrying",
            (false, false) => "failed",
        };
        let cells = [step.role.clone(), step.name.clone(), step.attempts.to_string(), outcome.to_owned()];
        cells.into_iter().chain(step.errors.iter().cloned()).collect()
    };
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for (mut row, count) in fold_rows(steps.iter().map(cells)) {
        row.insert(2, count.to_string());
        let further_errors = row.split_off(row.len().min(heading.len()));
        rows.push(row);
        let continuation = |error| std::iter::repeat_n(String::new(), heading.len() - 1).chain([error]).collect();
        rows.extend(further_errors.into_iter().map(continuation));
    }
    columns(&rows)
}

pub(super) fn sessions(count: u64) -> String {
    format!("{count} session{}", if count == 1 { "" } else { "s" })
}
