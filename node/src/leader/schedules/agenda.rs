//! The leader's index of all schedules by their next tick.
//!
//! It is derived from the replicated tables, so a new leader needs no handover: the state machine accepts each tick once, whoever
//! proposes it. A round visits only the rows that have changed or are due.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::command::{Command, Tick};
use rekindle_model::ids::EntryTime;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::schedules::ScheduleTable;
use rekindle_model::revision::{App, RevisionId};
use rekindle_state::tables::Apps;
use rekindle_state::tables::schedules::ScheduleRef;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::rules::lifecycle::schedules::capacity;

use super::times::{Times, session_id};
use super::zones::Zones;

/// The ticks of one round. Timers wait for no more than these.
const TICKS_PER_ROUND: usize = 256;
/// The changed rows of one app whose next tick a round computes. For a new leader, all rows have changed.
const ROWS_PER_ROUND: usize = 1_024;
const FULL_QUEUE_CHECK_MS: u64 = 1_000;
const ZONE_CHECK_MS: u64 = 3_600_000;

#[derive(Default)]
pub(crate) struct Agenda {
    apps: BTreeMap<String, AppAgenda>,
    zones: Zones,
    next_zone_check: EntryTime,
}

#[derive(Default)]
struct AppAgenda {
    /// The table and the latest revision in the previous round.
    table: ScheduleTable,
    revision: Option<RevisionId>,
    /// The rows whose entries below may be outdated.
    changed: BTreeSet<String>,
    /// The workflow and the next tick of each row that has one.
    planned: BTreeMap<String, (String, EntryTime)>,
    /// The same by workflow and time, because a full queue or a removed workflow delays all ticks of a workflow.
    lanes: BTreeMap<String, BTreeSet<(EntryTime, String)>>,
}

impl Agenda {
    /// Adds the ticks that are due to `commands`, and returns when to plan again.
    pub(crate) fn plan(
        &mut self,
        machine: &StateMachine,
        now: EntryTime,
        commands: &mut Vec<Command>,
    ) -> Option<EntryTime> {
        if now >= self.next_zone_check {
            if self.zones.have_changed() {
                *self = Agenda::default();
            }
            self.next_zone_check = EntryTime(now.0.saturating_add(ZONE_CHECK_MS));
        }
        let apps = machine.state().apps();
        self.apps.retain(|name, _| apps.app(name).is_some_and(|app| !app.schedules.is_empty()));
        for (name, app) in apps.apps().filter(|(_, app)| !app.schedules.is_empty()) {
            self.apps.entry(name.clone()).or_default().follow(apps, (name, app), &mut self.zones, now);
        }
        let lanes = || self.apps.values().flat_map(|agenda| agenda.lanes.values());
        let due_lanes = lanes().filter(|lane| lane.first().is_some_and(|(at, _)| *at <= now)).count();
        let share = TICKS_PER_ROUND.div_ceil(due_lanes.max(1));
        let zones = &mut self.zones;
        let wakes =
            self.apps.iter_mut().map(|(name, agenda)| agenda.fire(machine, name, (zones, now), share, commands));
        wakes.flatten().min()
    }
}

impl AppAgenda {
    /// Brings the index closer to the app's table.
    fn follow(&mut self, apps: &Apps, (name, app): (&str, &App), zones: &mut Zones, now: EntryTime) {
        self.changed.extend(app.schedules.changed_since(&self.table).cloned());
        self.table.clone_from(&app.schedules);
        if self.revision != app.latest {
            self.revision = app.latest;
            let declared = apps.latest(name).into_iter().flat_map(|(_, latest)| &latest.spec.schedules);
            self.changed.extend(declared.map(|schedule| schedule.name.clone()));
        }
        for _ in 0..ROWS_PER_ROUND {
            let Some(row) = self.changed.pop_first() else { break };
            if let Some((workflow, at)) = self.planned.remove(&row)
                && let Some(lane) = self.lanes.get_mut(&workflow)
            {
                lane.remove(&(at, row.clone()));
            }
            if let Some(found) = apps.schedule(name, &row)
                && let Some(at) = Times::next_of(found, zones, now)
            {
                self.lanes.entry(found.workflow.to_owned()).or_default().insert((at, row.clone()));
                self.planned.insert(row, (found.workflow.to_owned(), at));
            }
        }
        self.lanes.retain(|_, lane| !lane.is_empty());
    }

    /// Proposes up to `share` ticks of each workflow, and returns when to plan again. An entry stays in its lane until its row changes.
    fn fire(
        &mut self,
        machine: &StateMachine,
        app: &str,
        (zones, now): (&mut Zones, EntryTime),
        share: usize,
        commands: &mut Vec<Command>,
    ) -> Option<EntryTime> {
        let apps = machine.state().apps();
        let mut wakes = Vec::new();
        for lane in self.lanes.values() {
            for (proposed, (planned, name)) in lane.iter().take(share).enumerate() {
                if *planned > now {
                    wakes.push(*planned);
                    break;
                }
                // After an outage, the tick to fire is later than the planned one.
                let found = apps.schedule(app, name);
                let due = found.and_then(|found| Times::next_of(found, zones, now)).filter(|at| *at <= now);
                let Some((found, at)) = found.zip(due) else {
                    self.changed.insert(name.clone());
                    continue;
                };
                match capacity(apps, machine.index(), found) {
                    Ok(free) if proposed < free => commands.push(tick(apps, found, at)),
                    Ok(_) | Err(Refusal::QueueFull(_)) => {
                        wakes.push(EntryTime(now.0.saturating_add(FULL_QUEUE_CHECK_MS)));
                        break;
                    }
                    // Only a release can bring the workflow back, and that starts a round.
                    Err(_) => break,
                }
            }
        }
        if self.changed.is_empty() { wakes.into_iter().min() } else { Some(now) }
    }
}

fn tick(apps: &Apps, found: ScheduleRef<'_>, at: EntryTime) -> Command {
    let app = found.app;
    let schedule = found.schedule.name.clone();
    if let Some(earlier) = found.blocker(apps) {
        tracing::warn!(app, schedule, session = earlier.id.0, "skipping a tick: an earlier session is unfinished");
    }
    let id = session_id(app, found.series(), at);
    Command::Tick(Box::new(Tick { app: app.to_owned(), schedule, at, id, seed: rand::random() }))
}
