//! Explains what the roles of a stuck test session are waiting for.

use std::collections::BTreeMap;

use super::messages::State;
use super::plan::{Plan, Scripted};
use super::players::{Player, Players, Wait};
use crate::simulated::World;

/// One indented line for each role that has yet to act. `unsent` are the signals that are not due yet.
pub(super) fn describe(plan: &Plan, world: &World, players: &Players, unsent: &[&Scripted]) -> String {
    let expected: BTreeMap<_, _> = world.expectations().into_iter().collect();
    let alive = players.all.iter().filter(|player| player.state != State::Gone);
    let with_code = alive.filter_map(|player| of_player(plan, player, expected.get(&player.name).map(String::as_str)));
    let external = expected.iter().filter(|(role, _)| plan.target.is_external(role) && !plan.parts.has(role));
    let external = external.filter_map(|(role, expected)| of_external(plan, role, expected, unsent));
    with_code.chain(external).map(|line| format!("\n  {line}")).collect()
}

fn of_player(plan: &Plan, player: &Player, expected: Option<&str>) -> Option<String> {
    let mut waits: Vec<_> = player.waits.values().map(Wait::to_string).collect();
    match &player.state {
        State::Busy(Some(cause)) => waits.push(cause.clone()),
        State::Busy(None) if waits.is_empty() => waits.push("something outside the session".to_owned()),
        _ if !waits.is_empty() => {}
        _ if expected.is_none_or(|action| action == "return") => return None,
        _ => waits.push("other roles".to_owned()),
    }
    let kind = if player.spec.is_plain { "workflow" } else { "role" };
    let mut line = format!("{kind} `{}` waits for {}", player.name, waits.join(" and "));
    let flag = |wait: &Wait| if let Wait::Signal { name, .. } = wait { Some(format!("{name}=JSON")) } else { None };
    let flags: Vec<_> = player.waits.values().filter_map(flag).collect();
    if !flags.is_empty() {
        line += &format!(": {}", hint(plan, &flags));
    }
    if let Some(action) = expected.filter(|_| !player.spec.is_plain) {
        line += &format!("; the protocol expects it to {action}");
    }
    Some(line)
}

fn of_external(plan: &Plan, role: &str, expected: &str, unsent: &[&Scripted]) -> Option<String> {
    let labels: Vec<_> = expected.split("send `").skip(1).filter_map(|rest| rest.split('`').next()).collect();
    let is_answer = |signal: &&Scripted| signal.role.as_deref() == Some(role) && labels.contains(&signal.name.as_str());
    let flags: Vec<_> = labels.iter().map(|label| format!("{role}:{label}")).collect();
    let hint = if unsent.iter().any(is_answer) { "its signal is not due yet".to_owned() } else { hint(plan, &flags) };
    (!labels.is_empty()).then(|| format!("the external role `{role}` must {expected}: {hint}"))
}

fn hint(plan: &Plan, flags: &[String]) -> String {
    let as_flags = || flags.iter().map(|value| format!("`--signal {value}`")).collect::<Vec<_>>().join(" or ");
    format!("pass {}", plan.options.terms.signals.clone().unwrap_or_else(as_flags))
}
