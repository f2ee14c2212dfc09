//! Lists the points of a test's first run at which later runs crash a role or cancel the session.

use super::faults::{Fault, Kind};
use super::messages::{Crash, Selection};
use super::outcome::Outcome;
use super::plan::Plan;
use super::players::Player;

/// A crash with its description.
pub(super) type Point = (Crash, String);

/// Cancels the session when a role makes its n-th request, counted from 1.
#[derive(Clone)]
pub(super) struct Cancellation {
    pub(super) role: String,
    pub(super) request: usize,
}

pub(super) fn cancellations(plan: &Plan, baseline: &Outcome) -> Vec<Cancellation> {
    let players: Vec<_> = baseline.players.all.iter().filter(|_| plan.options.cancel).collect();
    sample(&players, plan.options.max_crashes, |player| {
        (1..=player.requests.len()).map(|request| Cancellation { role: player.name.clone(), request }).collect()
    })
}

/// The crash points that the test has selected.
pub(super) fn choose(plan: &Plan, baseline: &Outcome) -> Result<Vec<Point>, Fault> {
    let Some(Selection { role, event }) = &plan.options.crash else { return Ok(Vec::new()) };
    let is_chosen = |player: &&Player| role.as_ref().is_none_or(|name| player.is_called(name));
    let chosen: Vec<_> = baseline.players.all.iter().filter(is_chosen).collect();
    if let Some(name) = role.as_ref().filter(|_| chosen.is_empty()) {
        count_events("crash", name, plan, baseline)?;
    }
    let points_of = |player: &Player| -> Vec<Point> {
        match event {
            Some(event) => after_event(player, *event).into_iter().collect(),
            None => all_points(player, baseline),
        }
    };
    if let Some(player) = chosen.first().filter(|_| chosen.iter().all(|player| points_of(player).is_empty())) {
        return Err(too_few_events(&player.name, player.events.len()));
    }
    Ok(sample(&chosen, plan.options.max_crashes, points_of))
}

/// Each family gets an even sample of its own.
fn sample<T: Clone>(players: &[&Player], limit: usize, points_of: impl Fn(&Player) -> Vec<T>) -> Vec<T> {
    let mut families: Vec<(&str, Vec<T>)> = Vec::new();
    for player in players {
        let points = points_of(player);
        match families.iter_mut().find(|(family, _)| *family == player.family) {
            Some((_, known)) => known.extend(points),
            None => families.push((&player.family, points)),
        }
    }
    let thin = |(_, points): (_, Vec<T>)| {
        let count = points.len().min(limit);
        (0..count).map(move |index| points[index * points.len() / count].clone())
    };
    families.into_iter().flat_map(thin).collect()
}

/// Fails if the crash that the test wanted in the first run has not happened.
pub(super) fn check_injection(plan: &Plan, baseline: &Outcome) -> Result<(), Fault> {
    let Some(crash) = plan.options.inject.as_ref().filter(|crash| crash.is_failure) else { return Ok(()) };
    let events = count_events("kill", &crash.role, plan, baseline)?;
    for role in &crash.others {
        count_events("kill", role, plan, baseline)?;
    }
    if baseline.has_crashed { Ok(()) } else { Err(too_few_events(&crash.role, events)) }
}

fn all_points(player: &Player, baseline: &Outcome) -> Vec<Point> {
    let role = &player.name;
    let during_steps = baseline.attempts.successes(role).into_iter().map(|key| {
        let crash = Crash { role: role.clone(), step: Some(key.to_owned()), ..Crash::default() };
        (crash, format!("role `{role}` crashes during the step `{key}`"))
    });
    (0..=player.events.len()).filter_map(|event| after_event(player, event)).chain(during_steps).collect()
}

fn after_event(player: &Player, event: usize) -> Option<Point> {
    let role = &player.name;
    let description = match event.checked_sub(1) {
        None => format!("role `{role}` crashes at its start"),
        Some(at) => format!("role `{role}` crashes after its event {event} ({})", player.events.get(at)?),
    };
    Some((Crash { role: role.clone(), event, ..Crash::default() }, description))
}

/// Fails if the role that `option` names does not exist.
fn count_events(option: &str, role: &str, plan: &Plan, baseline: &Outcome) -> Result<usize, Fault> {
    let events = baseline.players.events(&plan.target);
    events.iter().find(|(name, _)| name == role).map(|(_, events)| events.len()).ok_or_else(|| {
        let known = events.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        let problem =
            format!("`{option}` names `{role}`, which the session does not have; its roles with code are {known}");
        Fault::new(Kind::Usage, problem)
    })
}

fn too_few_events(role: &str, events: usize) -> Fault {
    Fault::new(Kind::Usage, format!("role `{role}` has only {events} events"))
}
