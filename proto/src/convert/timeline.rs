//! Builds a session's timeline for clients: one row for each step with its attempts, message, signal, timer, child, branch and recovery.

use std::collections::BTreeMap;

use rekindle_model::interactions::ledger::split_id;
use rekindle_model::journal::{Attempt, BACKOFF_KEY, DEADLINE_KEY, Verdict};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::timeline::{Entry, Kind, Operation, Timeline};
use rekindle_protocol::image::RoleId;

use crate::v1::{self, AppOutcome as Outcome, AppTimelineEntry as Row, AppTimelineKind as RowKind};

/// Workers begin the key of a compensation with this.
const COMPENSATION_KEY: &str = "undo/";

/// Builds the timeline that clients see. `session` supplies the roles, recoveries and branches.
/// `borrowed` has the step outcomes that a fork has from its original.
pub fn timeline(recorded: &Timeline, borrowed: Vec<Entry>, session: &v1::AppSession) -> v1::AppTimeline {
    let mut entries = rows_of(borrowed, session);
    for step in &mut entries {
        step.borrowed = true;
        step.duration_ms = None;
        for attempt in &mut step.attempts {
            attempt.duration_ms = None;
        }
    }
    entries.extend(rows_of(recorded.entries(), session));
    if entries.is_empty() {
        // The session ran before the cluster recorded timelines.
        entries = session.steps.iter().map(summarised_step).collect();
    }
    for row in &mut entries {
        settle(row, session);
    }
    let requested = |time_ms: u64| {
        let mut rollbacks =
            session.rollbacks.iter().filter(|it| ["rewind", "repair", "fork"].contains(&it.origin.as_str()));
        rollbacks.find(|it| it.time_ms == time_ms).map_or_default(|it| it.origin.clone())
    };
    let recoveries = session.recoveries.iter().map(|it| Row {
        error: it.cause.clone(),
        roles: it.restarted.clone(),
        ..row(RowKind::Recovery, it.time_ms, String::new(), requested(it.time_ms))
    });
    let branches =
        session.branches.iter().map(|it| row(RowKind::Branch, it.time_ms, it.role.clone(), it.trigger.clone()));
    for other in branches.chain(recoveries) {
        // A branch precedes the messages that it sends, and a recovery follows what the failed role did last.
        let precedes =
            |row: &Row| row.borrowed || row.time_ms + u64::from(other.kind() == RowKind::Branch) <= other.time_ms;
        let at = entries.iter().rposition(precedes).map_or(0, |at| at + 1);
        entries.insert(at, other);
    }
    let model_usage = recorded.model_usage().map(|total| v1::AppModelUsage {
        calls: total.calls,
        input_tokens: total.input_tokens,
        output_tokens: total.output_tokens,
    });
    let operations = recorded.entries().filter_map(operation).collect();
    v1::AppTimeline { entries, model_usage, operations, omitted: recorded.omitted(), ..v1::AppTimeline::default() }
}

fn operation(entry: Entry) -> Option<v1::AppOperation> {
    let Kind::Operated(Operation { verb, who, reason }) = entry.kind else { return None };
    Some(v1::AppOperation { time_ms: entry.time.0, verb, who, reason })
}

/// Marks the rows that a rollback has passed, and whose effects are among these steps, which were not undone.
pub fn mark_standing(timeline: &mut v1::AppTimeline, steps: impl IntoIterator<Item = v1::AppAffectedStep>) {
    let rows = &mut timeline.entries;
    // By role, and by a step's key or a child's id.
    let mut passed: BTreeMap<(String, String), Vec<usize>> = BTreeMap::new();
    for (at, row) in rows.iter().enumerate() {
        if let Some(key) = row.key.strip_prefix(COMPENSATION_KEY).filter(|_| row.outcome() == Outcome::Succeeded) {
            passed.entry((row.role.clone(), key.to_owned())).or_default().pop();
        } else if row.undone_ms > 0 && !row.replaced {
            let key = if row.kind() == RowKind::Child { &row.session } else { &row.key };
            passed.entry((row.role.clone(), key.clone())).or_default().push(at);
        }
    }
    for step in steps.into_iter().filter(|step| ["uncompensated", "kept"].contains(&step.fate.as_str())) {
        let own = [step.key, step.name].into_iter().filter_map(|key| passed.get(&(step.role.clone(), key))).flatten();
        let unmarked = own.copied().filter(|at| !rows[*at].still_in_effect);
        if let Some(at) = unmarked.max_by_key(|at| (rows[*at].outcome() != Outcome::Failed, *at)) {
            rows[at].still_in_effect = true;
        }
    }
}

fn rows_of(entries: impl IntoIterator<Item = Entry>, session: &v1::AppSession) -> Vec<Row> {
    let mut rows = Rows { roles: &session.roles, rows: Vec::new(), steps: BTreeMap::new(), waits: BTreeMap::new() };
    for entry in entries {
        rows.add(entry);
    }
    rows.rows
}

fn row(kind: RowKind, time_ms: u64, role: String, name: String) -> Row {
    Row { kind: kind.into(), time_ms, role, name, ..Row::default() }
}

fn summarised_step(step: &v1::AppStep) -> Row {
    let outcome = match (step.running, step.succeeded) {
        (true, _) => Outcome::Running,
        (false, true) => Outcome::Succeeded,
        (false, false) if step.retrying => Outcome::Retrying,
        (false, false) => Outcome::Failed,
    };
    let error = step.errors.last().filter(|_| !step.succeeded).cloned().unwrap_or_default();
    Row { outcome: outcome.into(), error, ..row(RowKind::Step, step.time_ms, step.role.clone(), step.name.clone()) }
}

/// Closes a row that has no recorded end and cannot still be in progress.
fn settle(row: &mut Row, session: &v1::AppSession) {
    let has_finished = session.finished_ms > 0;
    match (row.kind(), row.outcome()) {
        (RowKind::Step, Outcome::Running) if !is_still_running(row, session) => {
            interrupt(row);
        }
        (RowKind::Step, Outcome::Retrying) if has_finished => row.set_outcome(Outcome::Failed),
        (_, Outcome::Running | Outcome::Waiting) if has_finished => row.set_outcome(Outcome::Cancelled),
        _ => {}
    }
}

/// A repair lets a step finish. Any other recovery of its role ends it.
fn is_still_running(step: &Row, session: &v1::AppSession) -> bool {
    let is_repaired = || session.rollbacks.iter().any(|it| it.origin == "repair" && it.time_ms == step.undone_ms);
    let began_ms = step.attempts.last().map_or(step.time_ms, |attempt| attempt.time_ms);
    let ends_it = |it: &v1::AppRecovery| {
        it.time_ms >= began_ms && it.time_ms != step.undone_ms && !it.unaffected.contains(&step.role)
    };
    session.status() == v1::AppStatus::Running
        && (step.undone_ms == 0 || (is_repaired() && !session.recoveries.iter().any(ends_it)))
}

fn interrupt(step: &mut Row) {
    step.set_outcome(Outcome::Interrupted);
    step.attempts.last_mut().into_iter().for_each(|attempt| attempt.set_outcome(Outcome::Interrupted));
}

struct Rows<'a> {
    roles: &'a [v1::AppRole],
    rows: Vec<Row>,
    /// The latest row of each step, by its key.
    steps: BTreeMap<(RoleId, String), usize>,
    /// The rows of the timers and children that have not ended.
    waits: BTreeMap<(RoleId, String), usize>,
}

impl Rows<'_> {
    fn name(&self, role: RoleId) -> String {
        self.roles.get(role.index()).map_or_default(|role| role.name.clone())
    }

    fn add(&mut self, Entry { time, role, position, kind }: Entry) {
        let new = Row { position, ..row(RowKind::Step, time.0, self.name(role), String::new()) };
        match kind {
            Kind::StepStarted { attempt, arguments } => {
                let step = self.begin_attempt(role, &attempt, new);
                if step.input.is_empty() {
                    step.input = arguments;
                }
            }
            Kind::StepEnded { attempt, verdict, duration_ms, value } => {
                self.end_attempt(role, &attempt, (verdict, duration_ms, value), new);
            }
            Kind::Message { to, label, payload } => {
                let roles = to.into_iter().map(|to| self.name(to)).collect();
                self.rows.push(Row { kind: RowKind::Message.into(), name: label, input: payload, roles, ..new });
            }
            Kind::Signal { label, payload } => {
                self.rows.push(Row { kind: RowKind::Signal.into(), name: label, input: payload, ..new });
            }
            Kind::TimerSet { key, duration_ms } => self.set_timer(role, key, duration_ms, new),
            Kind::StepClaimed { key, from, former_key } => {
                let from = self.name(from);
                if let Some(at) = self.claim(new, |row| row.role == from && row.key == former_key) {
                    self.rows[at].key.clone_from(&key);
                    self.steps.insert((role, key), at);
                }
            }
            Kind::ChildClaimed { id } => {
                self.claim(new, |row| {
                    row.session.strip_prefix(id.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('@'))
                });
            }
            Kind::ModelUsed(_) | Kind::Operated(_) => {}
            Kind::ResultSupplied { key } => self.supply(role, key),
            Kind::RolledBack => self.roll_back(role, &new),
            Kind::WaitBegun { key, name, timeout_ms } => {
                // A rollback also closes the waits from before its line, and the role opens them again.
                self.end_wait(&(role, key.clone()), Outcome::Cancelled, &new);
                self.waits.insert((role, key), self.rows.len());
                let (kind, outcome) = (RowKind::Timer.into(), Outcome::Waiting.into());
                let due_ms = timeout_ms.map_or(0, |ms| time.0.saturating_add(ms));
                let name = format!("wait for {name}");
                self.rows.push(Row { kind, outcome, name, due_ms, awaits_signal: true, ..new });
            }
            Kind::WaitAnswered { key } => _ = self.end_wait(&(role, key), Outcome::Succeeded, &new),
            Kind::TimerFired { key } => _ = self.end_wait(&(role, key), Outcome::Fired, &new),
            Kind::Dropped { key } => _ = self.end_wait(&(role, key), Outcome::Cancelled, &new),
            Kind::ChildRequested { key, app, id, input } => {
                self.waits.insert((role, key), self.rows.len());
                let (kind, outcome) = (RowKind::Child.into(), Outcome::Running.into());
                self.rows.push(Row { kind, outcome, name: app, session: id.0, input, ..new });
            }
            Kind::ChildAnswered { key, id, status, value } => {
                let outcome = match status {
                    Status::Queued => Outcome::Started,
                    Status::Completed => Outcome::Succeeded,
                    Status::Cancelled => Outcome::Cancelled,
                    _ => Outcome::Failed,
                };
                if let Some(child) = self.end_wait(&(role, key), outcome, &new) {
                    child.session = id.0;
                    *(if outcome == Outcome::Succeeded { &mut child.result } else { &mut child.error }) = value;
                } else if let Some(child) = self.rows.iter_mut().rfind(|row| row.supplied && row.session == id.0) {
                    (child.outcome, child.result, child.error) = (outcome.into(), value, String::new());
                }
            }
        }
    }

    /// Marks a role's rows past the recovery line as undone. Signals and compensations survive a rollback.
    fn roll_back(&mut self, role: RoleId, line: &Row) {
        let own = self.rows.iter_mut().filter(|row| row.role == line.role && row.kind() != RowKind::Signal);
        for row in own.filter(|row| row.undone_ms == 0 && !row.compensation) {
            let is_open_step = row.kind() == RowKind::Step && row.outcome() == Outcome::Running;
            if row.position >= line.position || is_open_step {
                (row.undone_ms, row.kept_ms) = (line.time_ms, 0);
            }
        }
        let rows = &mut self.rows;
        self.waits.retain(|(its, _), at| {
            let is_over = *its == role && rows[*at].undone_ms > 0 && rows[*at].kind() == RowKind::Timer;
            if is_over {
                rows[*at].set_outcome(Outcome::Cancelled);
            }
            !is_over
        });
    }

    /// Returns the newest matching row that a rollback has undone to the run, at the place of `claim`.
    fn claim(&mut self, claim: Row, matches: impl Fn(&Row) -> bool) -> Option<usize> {
        let at = self.rows.iter().rposition(|row| row.undone_ms > 0 && matches(row))?;
        let row = &mut self.rows[at];
        row.kept_ms = std::mem::take(&mut row.undone_ms);
        (row.role, row.position) = (claim.role, claim.position);
        self.steps.retain(|_, its| *its != at);
        Some(at)
    }

    /// Marks the step that has just started and the run that it replaces, or the child with this id.
    fn supply(&mut self, role: RoleId, key: String) {
        if let Some(child) = self.rows.iter_mut().rfind(|row| row.kind() == RowKind::Child && row.session == key) {
            child.supplied = true;
            return;
        }
        let Some(at) = self.steps.get(&(role, key)).copied() else { return };
        let Some((step, earlier)) = self.rows[..=at].split_last_mut() else { return };
        step.supplied = true;
        if let Some(first) = earlier.iter_mut().rfind(|row| row.role == step.role && row.key == step.key) {
            first.replaced = true;
        }
    }

    fn set_timer(&mut self, role: RoleId, key: String, duration_ms: u64, new: Row) {
        if let Some((step, _attempt)) =
            split_id(&key).1.strip_suffix(BACKOFF_KEY).and_then(|failed| failed.rsplit_once('/'))
            && let Some(at) = self.steps.get(&(role, step.to_owned()))
        {
            self.rows[*at].set_outcome(Outcome::Retrying);
            return;
        }
        let name = if key.starts_with(DEADLINE_KEY) { "deadline" } else { "sleep" }.to_owned();
        self.waits.insert((role, key), self.rows.len());
        let (kind, outcome) = (RowKind::Timer.into(), Outcome::Waiting.into());
        let due_ms = new.time_ms.saturating_add(duration_ms);
        self.rows.push(Row { kind, outcome, name, due_ms, ..new });
    }

    fn end_wait(&mut self, key: &(RoleId, String), outcome: Outcome, end: &Row) -> Option<&mut Row> {
        let row = &mut self.rows[self.waits.remove(key)?];
        row.set_outcome(outcome);
        row.duration_ms = Some(end.time_ms.saturating_sub(row.time_ms));
        Some(row)
    }

    /// An attempt continues the row of its step, unless the step had ended and now runs from its first attempt again.
    fn begin_attempt(&mut self, role: RoleId, attempt: &Attempt, new: Row) -> &mut Row {
        let (key, time_ms) = ((role, attempt.step().to_owned()), new.time_ms);
        let continues = |at: &usize| {
            let step = &self.rows[*at];
            step.undone_ms == 0 && (attempt.number > 1 || step.outcome() == Outcome::Running)
        };
        let at = self.steps.get(&key).copied().filter(continues).unwrap_or_else(|| {
            let compensation = key.1.starts_with(COMPENSATION_KEY);
            self.rows.push(Row { name: attempt.name.clone(), key: key.1.clone(), compensation, ..new });
            self.rows.len() - 1
        });
        self.steps.insert(key, at);
        let step = &mut self.rows[at];
        if step.outcome() == Outcome::Running {
            interrupt(step);
        }
        let outcome = Outcome::Running.into();
        (step.outcome, step.duration_ms, step.error) = (outcome, None, String::new());
        step.attempts.push(v1::AppAttempt { number: attempt.number, time_ms, outcome, ..v1::AppAttempt::default() });
        step
    }

    fn end_attempt(&mut self, role: RoleId, attempt: &Attempt, ending: (Verdict, u64, String), end: Row) {
        let ((verdict, duration_ms, value), ended_ms, position) = (ending, end.time_ms, end.position);
        let open = self.steps.get(&(role, attempt.step().to_owned())).copied();
        let step = match open.filter(|at| self.rows[*at].outcome() == Outcome::Running) {
            Some(at) => &mut self.rows[at],
            // The start of the attempt is among the omitted entries.
            None => self.begin_attempt(role, attempt, Row { time_ms: ended_ms.saturating_sub(duration_ms), ..end }),
        };
        let (outcome, result, error) = match verdict {
            Verdict::Ok => (Outcome::Succeeded, value, String::new()),
            Verdict::Error => (Outcome::Failed, String::new(), value),
            Verdict::Unknown => (Outcome::Unknown, String::new(), value),
        };
        if let Some(last) = step.attempts.last_mut() {
            (last.outcome, last.duration_ms, last.error) = (outcome.into(), Some(duration_ms), error.clone());
        }
        let total_ms = if step.attempts.len() > 1 { ended_ms.saturating_sub(step.time_ms) } else { duration_ms };
        (step.outcome, step.duration_ms, step.position) = (outcome.into(), Some(total_ms), position);
        (step.result, step.error) = (result, error);
    }
}
