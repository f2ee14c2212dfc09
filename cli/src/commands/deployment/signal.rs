//! `rekindle session signal`: sends a message as an external role.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_statemachine::spec::EXTERNAL_COMMAND;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::Global;
use crate::commands::{block_on, client};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A message that an external role is to send.
#[derive(Serialize)]
pub(crate) struct Signal {
    pub(crate) role: String,
    pub(crate) to: Option<String>,
    pub(crate) label: String,
    pub(crate) payload: String,
}

/// Sends a signal. `after` is how many messages the role has sent before, if the caller knows.
pub(crate) fn say(
    session: &str,
    signal: &Signal,
    after: Option<u64>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    let Signal { role, to, label, payload } = signal;
    crate::commands::parse_json("the payload", payload, "")?;
    block_on(async {
        let client = client(global)?;
        let end = Instant::now() + global.timeout;
        let mut first = None;
        let (generation, to, after) = loop {
            let known = client.get_session(session, false).await?;
            let summary = known.summary.unwrap_or_default();
            let found = known.roles.iter().find(|known| known.name == *role);
            let found = found.with_context(|| {
                let names: Vec<&str> = known.roles.iter().map(|role| role.name.as_str()).collect();
                format!("session {session} has no role {}\nhint: its roles are {}", shown(role), names.join(", "))
            })?;
            if known.ended_at_ms > 0 {
                let phase = SessionPhase::from_wire(summary.phase)?.word();
                bail!("session {session} has ended and accepts no signals: it is {phase}");
            }
            if !found.outside {
                let outside = format!("{EXTERNAL_COMMAND:?}");
                bail!(
                    "{} is not an external role: only a role whose `command` is {outside} accepts signals",
                    shown(role)
                );
            }
            let next = found.now.as_ref().map(|now| now.next.clone()).unwrap_or_default();
            let may = next.iter().filter_map(|event| event.split_once('!'));
            let mut peers = may.filter(|(_, known)| known == label).map(|(peer, _)| peer.to_owned());
            if let Some(to) = to {
                break (summary.generation, to.clone(), after);
            }
            // Pin the current question. If another client answers it meanwhile, the next one is a question that this
            // user has not seen.
            let asked = *first.get_or_insert_with(|| given(found));
            if let (Some(after), Some(given)) = (after, asked)
                && after < given
            {
                if after + found.skipped_questions >= given {
                    bail!(
                        "{} was asked a different question after a recovery\n\
                         hint: read it with `rekindle session logs {session} --role {role}`, and answer with --after {given}",
                        shown(role)
                    );
                }
                bail!(
                    "{} already has a different signal at that position: it has {given} signals so far, and this \
                     one was to come after {after}",
                    shown(role)
                );
            }
            let comes_back = summary.phase != v1::SessionPhase::Running as i32 || is_behind(found, &known.recoveries);
            if let Some(to) = peers.next().filter(|_| !comes_back) {
                break (summary.generation, to, after.or(asked));
            }
            if !comes_back || found.done || Instant::now() >= end {
                bail!(
                    "{} cannot send `{}` now\nhint: the protocol allows {}; with --to, the signal is queued for later",
                    shown(role),
                    shown(label),
                    if next.is_empty() { "not known".to_owned() } else { next.join(" or ") }
                );
            }
            sleep(POLL_INTERVAL).await;
        };
        let saying = Some(v1::Saying { to, label: label.clone(), payload: payload.clone() });
        let (session_id, role_name) = (session.to_owned(), role.clone());
        let request =
            v1::SayRequest { session: session_id, generation, role: role_name, saying, after, ..Default::default() };
        client.say(request).await?;
        output.value(signal, |_| format!("{} will send `{}`", shown(role), shown(label)))?;
        Ok(ExitCode::SUCCESS)
    })
}

/// How many signals have been submitted for a role. A node of an earlier release only reports how many the role has sent.
fn given(role: &v1::Role) -> Option<u64> {
    role.given.or_else(|| role.now.as_ref().map(|now| now.sent))
}

/// Whether a role is still replaying after a failure: receiving its earlier messages and resending its earlier signals.
fn is_behind(role: &v1::Role, recoveries: &[v1::Recovery]) -> bool {
    let Some(now) = &role.now else { return true };
    let lines = recoveries.iter().flat_map(|recovery| &recovery.line).filter(|line| line.role == role.name);
    let reached = lines.filter_map(|line| Some(line.position? + line.undone)).max();
    // If it is the role's turn and no signal is queued, its earlier answer was withdrawn: it will not catch up by itself.
    let has_turn = now.next.iter().any(|event| event.contains('!'));
    given(role) > Some(now.sent) || (reached > Some(now.position) && !has_turn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rolled_back_role_is_behind_until_it_has_caught_up() {
        let role = |position, sent| {
            let now = Some(v1::RoleNow { position, sent, ..Default::default() });
            v1::Role { name: "editor".to_owned(), given: Some(1), now, ..Default::default() }
        };
        let line = v1::RoleLine { role: "editor".to_owned(), position: Some(1), undone: 2, ..Default::default() };
        let recoveries = [v1::Recovery { line: vec![line], ..Default::default() }];
        assert!(is_behind(&role(1, 0), &recoveries), "it has to say something again");
        assert!(is_behind(&role(2, 1), &recoveries), "it has to receive the question again");
        assert!(!is_behind(&role(3, 1), &recoveries));
        assert!(!is_behind(&role(1, 1), &[]));
        let mut asked_again = role(2, 1);
        asked_again.now.get_or_insert_default().next = vec!["writer!approve".to_owned()];
        assert!(!is_behind(&asked_again, &recoveries), "its answer was withdrawn");
        assert!(is_behind(&v1::Role { now: None, ..role(3, 1) }, &recoveries), "nobody knows where it is");
    }
}
