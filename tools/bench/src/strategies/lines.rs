//! Checks that an app rolls back to the recovery line that `rekindle protocol plan` computes for the same failure of a worker.
//!
//! A recovery line depends on the positions of all roles, so the failing role first waits until the others are blocked. The workers record
//! the positions at which they resume, so the check does not rely on the agent's own report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rekindle_protocol::recovery::plan::{PlanFailure, PlanInput, PlanRole, plan};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_rpc::Client;
use serde::Serialize;

use super::part::{Crash, STARTS_FILE};
use super::rollbacks::interval_text;
use super::workload::{Kind, Step, Workload};
use super::{Case, RunFiles, app};

/// The checkpoint intervals, in events. With a checkpoint at every event, a failure would never roll another role back.
const CHECKPOINT_INTERVALS: [usize; 2] = [3, 4];

/// The restarted roles, by name, each with the position at which it resumed.
type Line = Vec<(String, usize)>;

/// The result for one workload.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    pub(super) workload: Kind,
    pub(super) crash_points: usize,
    /// Crash points at which a role other than the failed one rolled back.
    pub(super) with_dependants: usize,
    /// Crash points at which some role was unaffected.
    pub(super) with_unaffected: usize,
    pub(super) differences: Vec<Difference>,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    role: String,
    position: usize,
    checkpoint_every: Option<usize>,
    planned: Line,
    app: Line,
}

impl Difference {
    pub(super) fn text(&self) -> String {
        let Difference { role, position, checkpoint_every, planned, app } = self;
        let interval = interval_text(*checkpoint_every);
        format!(
            "{role} fails at {position}, with a checkpoint {interval}: \
             the plan resumes at {planned:?}, and the app at {app:?}"
        )
    }
}

/// The cases for a seeded sample of a workload's crash points, or for all if there are at most `count`.
pub(super) fn cases(kind: Kind, count: usize, seed: u64, site: u16) -> Vec<Case> {
    let workload = Workload::new(kind);
    let (steps, mut points) = (workload.steps(), Vec::new());
    for (role, name) in workload.roles.iter().enumerate() {
        for step in 0..steps.get(name).map_or(0, Vec::len) {
            points.extend(CHECKPOINT_INTERVALS.map(|every| (role, step, every)));
        }
    }
    points.shuffle(&mut StdRng::seed_from_u64(seed));
    let case = |(role, step, every)| Case::settled(kind, (role, step), Some(every), site);
    points.into_iter().take(count).map(case).collect()
}

/// Plays each case, and compares it with its plan. The cases of a workload are adjacent.
pub(super) async fn compare(client: &Client, cases: &[Case], directory: &Path) -> Result<Vec<Comparison>> {
    let mut comparisons = Vec::new();
    for cases in cases.chunk_by(|one, other| one.kind == other.kind) {
        let mut comparison = Comparison {
            workload: cases[0].kind,
            crash_points: cases.len(),
            with_dependants: 0,
            with_unaffected: 0,
            differences: Vec::new(),
        };
        let deployed = app::deploy(client, &cases[0], directory).await?;
        for case in cases {
            let (Crash { role, step, .. }, checkpoint_every) = (case.crashes[0].clone(), case.checkpoint_every);
            let files = case.plan(directory)?;
            app::play(client, case, &deployed, &files).await?;
            let app = restarts(&files)?;
            let planned = planned_line(case)?;
            ensure!(app.iter().any(|(name, _)| *name == role), "{role} failed at {step}, but did not resume");
            comparison.with_dependants += usize::from(planned.len() > 1);
            comparison.with_unaffected += usize::from(planned.len() < case.workload.roles.len());
            if planned != app {
                comparison.differences.push(Difference { role, position: step, checkpoint_every, planned, app });
            }
        }
        comparisons.push(comparison);
    }
    Ok(comparisons)
}

/// The line that `protocol plan` computes for the run up to a case's crash.
fn planned_line(case: &Case) -> Result<Line> {
    let Crash { role: failed, step, .. } = &case.crashes[0];
    let Workload { roles, .. } = &case.workload;
    let failed_at = roles.iter().position(|role| role == failed).context("no such role")?;
    let mut input = PlanInput {
        protocol: String::new(),
        name: String::new(),
        retention: Retention::Retained,
        roles: BTreeMap::new(),
        histories: BTreeMap::new(),
        failed: vec![PlanFailure { role: failed.clone(), kind: FailureKind::Worker }],
        forgotten: BTreeMap::new(),
    };
    let steps = case.workload.steps();
    let event = |step: &Step| match step {
        Step::Send(_, to, label) => format!("{to}!{label}"),
        Step::Receive(from, label) => format!("{from}?{label}"),
    };
    for (role, done) in roles.iter().zip(case.workload.events_without(failed_at, *step)) {
        let own = steps.get(role).context("a role has no steps")?;
        // A role saves before a step, and so not at its end.
        let saved = (0..=done.min(own.len() - 1)).step_by(case.checkpoint_every.unwrap_or(usize::MAX));
        let checkpoints = saved.map(|position| position as u64).collect();
        input.roles.insert(role.clone(), PlanRole { recovery: Mode::Checkpoint, checkpoints, fresh_at_borders: false });
        input.histories.insert(role.clone(), own[..done].iter().map(event).collect());
    }
    let plan = plan(&case.workload.image()?, &input)?;
    let restarted = plan.line.into_iter().filter(|(role, _)| plan.restarted.contains(role));
    let mut line =
        restarted.map(|(role, position)| Ok((role, usize::try_from(position)?))).collect::<Result<Line>>()?;
    line.sort();
    Ok(line)
}

/// All starts except the first of each role.
pub(super) fn restarts(files: &RunFiles) -> Result<Line> {
    let starts = std::fs::read_to_string(files.marks.with_file_name(STARTS_FILE))?;
    let (mut started, mut line) = (BTreeSet::new(), Line::new());
    for (role, position) in starts.lines().filter_map(|start| start.split_once(' ')) {
        if !started.insert(role) {
            line.push((role.to_owned(), position.parse()?));
        }
    }
    line.sort();
    Ok(line)
}
