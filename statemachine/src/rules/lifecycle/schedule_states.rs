//! Decides which schedule of the previous revision a schedule continues, and so whether it is paused, when it last ticked, and
//! which ids its sessions get.
//!
//! The SDKs name an unnamed schedule by its position, which changes when another one is declared above it. So such a schedule is
//! recognised by what it starts and when. If a release edits several similar ones, they keep their order, unless their inputs suggest
//! another.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::encoding::bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::schedules::{PAUSED, ScheduleRow, ScheduleTable};
use rekindle_model::revision::{RevisionSpec, Schedule, unknown_app};
use rekindle_state::tables::Apps;

/// What two schedules must have in common, from the most to the least: the workflow, the input and the times.
const LIKENESSES: [[bool; 3]; 5] =
    [[true, true, true], [true, true, false], [true, false, true], [true, false, false], [false, true, true]];

/// Only so much of an input is compared word by word.
const COMPARED_BYTES: usize = 1024;

/// A schedule with the workflow that it starts.
type Job<'a> = (&'a Schedule, &'a str);

/// The table of an app once `next` has replaced `previous` as its latest revision. The rows of clients stay, and keep their names.
pub(super) fn follow_release(
    (previous, table): (Option<&RevisionSpec>, &ScheduleTable),
    next: &RevisionSpec,
    now: EntryTime,
    level: Level,
) -> ScheduleTable {
    let mut result = table.clone();
    let names = previous.into_iter().flat_map(jobs).map(|(old, _)| &old.name).filter(|name| !table.is_of_client(name));
    let declared: ScheduleTable = names.filter_map(|name| Some((name.clone(), result.remove(name)?))).collect();
    for (name, row) in carry_over((previous, &declared), next, now, level) {
        if !table.is_of_client(&name) {
            result.insert(name, row);
        }
    }
    result
}

/// The state of each schedule of `next`, given the rows of `previous`.
fn carry_over(
    (previous, rows): (Option<&RevisionSpec>, &ScheduleTable),
    next: &RevisionSpec,
    now: EntryTime,
    level: Level,
) -> BTreeMap<String, ScheduleRow> {
    let (follows_unnamed, follows_edits) = (level.has(Feature::UnnamedSchedules), level.has(Feature::EditedSchedules));
    let is_named = |schedule: &Schedule| !(follows_unnamed && is_positional(&schedule.name));
    let fresh = |series: &str, new: &Schedule| {
        let series = (!is_named(new) && series != new.name).then(|| series.to_owned());
        ScheduleRow { series, ..ScheduleRow::since(now) }
    };
    // A schedule whose times change starts counting now, so that it does not catch up on ticks from before the change.
    let continued = |old: &Schedule, new: &Schedule| {
        let kept = rows.get(&old.name).filter(|last| old.has_same_times(new) || last.is_paused());
        let (at, session) = kept.map_or((now, None), |last| (last.at, last.session));
        let skipped = rows.get(&old.name).map_or_default(|last| last.skipped);
        ScheduleRow { at, session, skipped, ..fresh(rows.series(&old.name), new) }
    };
    let (named, mut unnamed): (Vec<_>, Vec<_>) =
        previous.into_iter().flat_map(jobs).partition(|(old, _)| is_named(old));
    let (mut states, mut open) = (BTreeMap::new(), Vec::new());
    for job @ (new, _) in jobs(next) {
        match named.iter().find(|(old, _)| old.name == new.name) {
            Some((old, _)) => drop(states.insert(new.name.clone(), continued(old, new))),
            None => open.push(job),
        }
    }
    for likeness in LIKENESSES {
        let mut unmatched = Vec::new();
        while let Some(&first) = open.first() {
            let news: Vec<_> = open.extract_if(.., |job| is_like(*job, first, likeness)).collect();
            let olds: Vec<_> = unnamed.extract_if(.., |job| is_like(*job, first, likeness)).collect();
            if olds.is_empty() {
                unmatched.extend(news);
            } else if likeness == LIKENESSES[0]
                || (olds.len(), news.len()) == (1, 1)
                || (follows_edits && keep_their_order(&olds, &news, likeness))
            {
                states
                    .extend(olds.iter().zip(&news).map(|((old, _), (new, _))| (new.name.clone(), continued(old, new))));
                unmatched.extend(news.iter().skip(olds.len()));
                unnamed.extend(olds.iter().skip(news.len()));
            } else {
                // Any of them may be the job that an operator has paused.
                let is_paused = olds.iter().any(|(old, _)| rows.get(&old.name).is_some_and(ScheduleRow::is_paused));
                let at = if is_paused { PAUSED } else { now };
                let mut inherited = olds.iter().map(|(old, _)| rows.series(&old.name).to_owned());
                for job @ (new, _) in news {
                    let series = inherited.next().unwrap_or_else(|| unused_series(rows, job));
                    states.insert(new.name.clone(), ScheduleRow { at, ..fresh(&series, new) });
                }
            }
        }
        open = unmatched;
    }
    states.extend(open.into_iter().map(|job @ (new, _)| (new.name.clone(), fresh(&unused_series(rows, job), new))));
    states
}

/// Whether the first old schedule has become the first new one, and so on. That holds unless another pairing has more words of the
/// inputs in common. A tie is enough only if no schedule was added or removed, and each has kept its input or its times.
fn keep_their_order(olds: &[Job<'_>], news: &[Job<'_>], likeness: [bool; 3]) -> bool {
    let (olds, news): (Vec<_>, Vec<_>) = (olds.iter().map(words).collect(), news.iter().map(words).collect());
    let common =
        |old: usize, new: usize| olds.get(old).zip(news.get(new)).map_or(0, |(old, new)| old.intersection(new).count());
    let (paired, all) = (olds.len().min(news.len()), olds.len().max(news.len()));
    let accepts_tie = paired == all && (likeness[1] || likeness[2]);
    (0..paired).all(|one| {
        (one + 1..all).all(|other| {
            let (kept, swapped) = (common(one, one) + common(other, other), common(one, other) + common(other, one));
            kept > swapped || (accepts_tie && kept == swapped)
        })
    })
}

fn words<'a>(&(schedule, _): &Job<'a>) -> BTreeSet<&'a [u8]> {
    let input = &schedule.input.data[..schedule.input.data.len().min(COMPARED_BYTES)];
    input.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect()
}

/// The schedule's name, with a suffix if another schedule has had that series. It is the same whenever the schedule is added again.
fn unused_series(rows: &ScheduleTable, (schedule, workflow): Job<'_>) -> String {
    let mut series = schedule.name.clone();
    while rows.rows_from("").any(|(name, _)| rows.series(name) == series) {
        let [first, second, third, ..] = bytes::digest(0, &(workflow, &schedule.input, &schedule.cron));
        series = format!("{series}-{first:02x}{second:02x}{third:02x}");
    }
    series
}

fn jobs(spec: &RevisionSpec) -> impl Iterator<Item = Job<'_>> {
    spec.schedules.iter().map(|schedule| (schedule, spec.workflow_of(schedule)))
}

/// A borrowed schedule may have its workflow's name in front.
fn is_positional(name: &str) -> bool {
    name.rsplit_once("schedule-").is_some_and(|(_, position)| position.parse::<u32>().is_ok())
}

fn is_like((one, its_workflow): Job<'_>, (other, workflow): Job<'_>, likeness: [bool; 3]) -> bool {
    let shared = [its_workflow == workflow, one.input == other.input, one.has_same_times(other)];
    likeness.into_iter().zip(shared).all(|(is_needed, is_shared)| is_shared || !is_needed)
}

pub(crate) fn table<'a>(apps: &'a mut Apps, app: &str) -> Result<&'a mut ScheduleTable, Refusal> {
    apps.apps.get_mut(&app.to_owned()).map(|app| &mut app.schedules).ok_or_else(|| unknown_app(app))
}

/// Refuses new code that declares a schedule under the name of a client's.
pub(super) fn check_deploy(apps: &Apps, spec: &RevisionSpec) -> Result<(), Refusal> {
    let app = &spec.app;
    let mut names = spec.schedules.iter().map(|schedule| &schedule.name);
    match names.find(|name| apps.app(app).is_some_and(|it| it.schedules.is_of_client(name))) {
        None => Ok(()),
        Some(name) => Err(Refusal::Invalid(format!(
            "the code declares schedule `{name}`, but a client has set one of that name\n\
             hint: choose another name, or run `rekindle schedule delete {app} {name}`"
        ))),
    }
}
