//! Checks that sessions lose nothing, repeat nothing, and reach the same result as a fault-free run.
//!
//! Every run of a role must do what the role did in the fault-free session, message by message, from the checkpoint at which it
//! resumed. That includes replays, and events that a rollback has undone. In a completed session, every role has finished.

use std::collections::BTreeMap;

use super::CheckResult;
use crate::outside::{Line, WorkerAction};

/// What each role has done in a fault-free session: its sends and receives, and then its result.
#[derive(Clone, Debug)]
pub struct Reference(BTreeMap<String, Vec<WorkerAction>>);

/// The lines of each role, in the order of its runs. A lingering run may log after its successor has started.
fn by_role(lines: &[Line]) -> BTreeMap<&str, Vec<&Line>> {
    let mut roles: BTreeMap<&str, Vec<&Line>> = BTreeMap::new();
    for line in lines.iter().filter(|line| line.what != WorkerAction::End) {
        roles.entry(&line.role).or_default().push(line);
    }
    for lines in roles.values_mut() {
        lines.sort_by_key(|line| line.run);
    }
    roles
}

fn index(base: u64) -> usize {
    usize::try_from(base).unwrap_or(usize::MAX)
}

impl Reference {
    /// Reads the log of a completed session. Fails unless each channel has delivered exactly what was sent, in order.
    pub fn read(lines: &[Line]) -> Result<Self, String> {
        let mut roles = BTreeMap::new();
        for (role, lines) in by_role(lines) {
            let mut actions = Vec::new();
            for line in lines {
                match line.what {
                    WorkerAction::Start { base, .. } => actions.truncate(index(base)),
                    _ => actions.push(line.what.clone()),
                }
            }
            roles.insert(role.to_owned(), actions);
        }
        let reference = Reference(roles);
        reference.check_channels().map(|()| reference)
    }

    /// The number of roles.
    pub fn roles(&self) -> usize {
        self.0.len()
    }

    fn check_channels(&self) -> Result<(), String> {
        let mut channels: BTreeMap<(&str, &str), [Vec<_>; 2]> = BTreeMap::new();
        for (role, actions) in &self.0 {
            for action in actions {
                match action {
                    WorkerAction::Send { peer, label, payload } => {
                        channels.entry((role, peer)).or_default()[0].push((label, payload));
                    }
                    WorkerAction::Receive { peer, label, payload } => {
                        channels.entry((peer, role)).or_default()[1].push((label, payload));
                    }
                    WorkerAction::Start { .. } | WorkerAction::Finish { .. } | WorkerAction::End => {}
                }
            }
        }
        match channels.into_iter().find(|(_, [sent, received])| sent != received) {
            Some(((from, to), _)) => Err(format!("`{to}` has not received what `{from}` has sent")),
            None => Ok(()),
        }
    }

    /// Checks the log of a session. `is_completed` is what the cluster reports.
    pub fn check(&self, session: &str, lines: &[Line], is_completed: bool) -> CheckResult {
        let roles = by_role(lines);
        let finding = |(role, expected): (&String, &Vec<WorkerAction>)| {
            let lines = roles.get(role.as_str()).map_or(&[][..], Vec::as_slice);
            let fault = compare(lines, expected, is_completed).err()?;
            Some(format!("session `{session}`, role `{role}`: {fault}"))
        };
        CheckResult::from_findings(self.0.iter().filter_map(finding).collect(), lines.len())
    }
}

/// Returns the first fault in the lines of one role.
fn compare(lines: &[&Line], expected: &[WorkerAction], is_completed: bool) -> Result<(), String> {
    let mut position = 0;
    let mut furthest = 0;
    for Line { run, what, .. } in lines {
        if let WorkerAction::Start { base, .. } = what {
            position = index(*base);
            if position > furthest {
                return Err(format!("run {run} resumes after {base} events, but earlier runs completed {furthest}"));
            }
            continue;
        }
        let reference = expected.get(position);
        if reference != Some(what) {
            return Err(format!("event {position} of run {run} is {what:?}, but {reference:?} in the fault-free run"));
        }
        position += 1;
        furthest = furthest.max(position);
    }
    if is_completed && furthest < expected.len() {
        return Err(format!("it has not finished, and stopped after {furthest} events"));
    }
    Ok(())
}
