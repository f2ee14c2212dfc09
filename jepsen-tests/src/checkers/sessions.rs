//! Checks that sessions lose nothing, repeat nothing, and reach the same result as a fault-free run.
//!
//! Each role's *surviving* events are rebuilt from the workers' external logs: what its processes did, truncated where
//! a later process resumed. In a completed session they must equal those of a fault-free run of the same session,
//! message by message, and each role must finish with the same result. Events that a recovery undid do not count.

use std::collections::BTreeMap;

use serde_json::Value;

use super::CheckResult;
use crate::outside::{Line, WorkerAction};

/// A surviving event of a role.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A message to `peer`.
    Send {
        /// The receiver.
        peer: String,
        /// Its label.
        label: String,
        /// Its payload.
        payload: Value,
    },
    /// A message from `peer`.
    Receive {
        /// The sender.
        peer: String,
        /// Its label.
        label: String,
        /// Its payload.
        payload: Value,
    },
    /// A receive that happened, although the process died before logging it.
    Unseen,
}

/// The part of one role's history that no recovery has undone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SurvivingHistory {
    /// Its events.
    pub events: Vec<Event>,
    /// The role's result, if the last process that acted has finished.
    pub result: Option<Value>,
}

/// A session as the harness observed it.
#[derive(Clone, Debug)]
pub struct ObservedSession {
    /// Its name.
    pub session: String,
    /// Whether the cluster reports it as completed.
    pub completed: bool,
    /// Its workers' event log.
    pub lines: Vec<Line>,
}

/// Rebuilds each role's surviving history. Also returns the inconsistencies found.
pub fn standing(lines: &[Line]) -> (BTreeMap<String, SurvivingHistory>, Vec<String>) {
    let mut by_role: BTreeMap<&str, Vec<&Line>> = BTreeMap::new();
    for line in lines {
        by_role.entry(&line.role).or_default().push(line);
    }
    let (mut roles, mut findings) = (BTreeMap::new(), Vec::new());
    for (role, mut lines) in by_role {
        // A lingering process may log after its successor started, so order by incarnation.
        lines.sort_by_key(|line| line.incarnation);
        let mut stands = SurvivingHistory::default();
        let mut asked = false;
        for line in lines {
            if let WorkerAction::Start { base, .. } = line.what
                && let Err(finding) = begin(&mut stands, base, asked)
            {
                findings.push(format!("role `{role}`, incarnation {}: {finding}", line.incarnation));
            }
            asked = line.what == WorkerAction::Ask;
            match &line.what {
                WorkerAction::Start { .. } | WorkerAction::Ask => {}
                WorkerAction::Send { peer, label, payload } => stands.events.push(Event::Send {
                    peer: peer.clone(),
                    label: label.clone(),
                    payload: payload.clone(),
                }),
                WorkerAction::Receive { peer, label, payload } => stands.events.push(Event::Receive {
                    peer: peer.clone(),
                    label: label.clone(),
                    payload: payload.clone(),
                }),
                WorkerAction::Finish { result } => stands.result = Some(result.clone()),
            }
        }
        roles.insert(role.to_owned(), stands);
    }
    (roles, findings)
}

/// Handles a process that resumes after `base` events. `asked` is set if its predecessor died while waiting for a message.
fn begin(stands: &mut SurvivingHistory, base: u64, asked: bool) -> Result<(), String> {
    let base = usize::try_from(base).unwrap_or(usize::MAX);
    let known = stands.events.len();
    stands.result = None;
    if base == known + 1 && asked {
        stands.events.push(Event::Unseen);
    } else if base > known {
        return Err(format!("it resumes after {base} events, but earlier incarnations completed {known}"));
    }
    stands.events.truncate(base);
    Ok(())
}

/// Checks each session against its fault-free reference run.
pub fn check(sessions: &[(ObservedSession, BTreeMap<String, SurvivingHistory>)]) -> CheckResult {
    let mut findings = Vec::new();
    let mut examined = 0;
    for (seen, calm) in sessions {
        examined += seen.lines.len();
        let (roles, broken) = standing(&seen.lines);
        let mut found = broken;
        if seen.completed {
            for (role, calm) in calm {
                compare(role, roles.get(role).unwrap_or(&SurvivingHistory::default()), calm, &mut found);
            }
            channels(&roles, &mut found);
        }
        findings.extend(found.into_iter().map(|finding| format!("session `{}`: {finding}", seen.session)));
    }
    CheckResult::from_findings(findings, examined)
}

fn compare(role: &str, stands: &SurvivingHistory, calm: &SurvivingHistory, findings: &mut Vec<String>) {
    let matches = |(one, other): (&Event, &Event)| {
        one == other || (*one == Event::Unseen && matches!(other, Event::Receive { .. }))
    };
    if let Some(place) = stands.events.iter().zip(&calm.events).position(|pair| !matches(pair)) {
        findings.push(format!(
            "event {place} of role `{role}` is {:?}, but {:?} in the fault-free run",
            stands.events[place], calm.events[place]
        ));
    } else if stands.events.len() != calm.events.len() {
        findings.push(format!(
            "role `{role}` completed {} events, but {} in the fault-free run",
            stands.events.len(),
            calm.events.len()
        ));
    }
    if stands.result != calm.result {
        findings.push(format!(
            "role `{role}` has the result {:?}, but {:?} in the fault-free run",
            stands.result, calm.result
        ));
    }
}

/// Checks that each channel delivered exactly what was sent, in order.
fn channels(roles: &BTreeMap<String, SurvivingHistory>, findings: &mut Vec<String>) {
    for (from, sender) in roles {
        for (to, receiver) in roles {
            if receiver.events.contains(&Event::Unseen) {
                continue;
            }
            let sent = sender.events.iter().filter_map(|event| match event {
                Event::Send { peer, label, payload } if peer == to => Some((label, payload)),
                _ => None,
            });
            let received = receiver.events.iter().filter_map(|event| match event {
                Event::Receive { peer, label, payload } if peer == from => Some((label, payload)),
                _ => None,
            });
            let (sent, received): (Vec<_>, Vec<_>) = (sent.collect(), received.collect());
            if sent != received {
                let place = sent.iter().zip(&received).position(|(one, other)| one != other);
                let place = place.unwrap_or(sent.len().min(received.len()));
                findings.push(format!(
                    "from `{from}` to `{to}`: {} messages sent, {} received; the first difference is at \
                     message {place}",
                    sent.len(),
                    received.len()
                ));
            }
        }
    }
}
