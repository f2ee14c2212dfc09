//! Compares the work that an app redoes when only the recovery line rolls back, and when all its roles restart.
//!
//! Both sides run the same roles with the same checkpoints and crashes. The baseline's app has the strategy `all-for-one`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use rekindle_rpc::Client;
use serde::Serialize;

use super::workload::Kind;
use super::{Case, Run, app};

/// The checkpoint intervals, in a role's events. With a checkpoint at every event, no role would redo anything.
const CHECKPOINT_INTERVALS: [Option<usize>; 2] = [None, Some(4)];

/// One case under both strategies.
pub(super) struct Pair {
    checkpoint_every: Option<usize>,
    events: u64,
    pub(super) protocol: Run,
    pub(super) restart_all: Run,
}

/// The aggregate of the pairs with the same configuration.
#[derive(Serialize)]
pub(super) struct Rollbacks {
    pub(super) workload: Kind,
    pub(super) unit_ms: u64,
    pub(super) crashes: usize,
    pub(super) checkpoint_every: Option<usize>,
    pub(super) runs: usize,
    /// The sends and receives of a run without crashes.
    pub(super) events: u64,
    pub(super) protocol: Redone,
    pub(super) restart_all: Redone,
    /// `None` if the baseline has redone nothing.
    pub(super) saved: Option<Saving>,
}

/// The events that a run has done again.
#[derive(Serialize)]
pub(super) struct Redone {
    pub(super) mean: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

/// The part of the baseline's redone events that the protocol avoids.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Saving {
    pub(super) share: f64,
    /// `None` for a single run.
    pub(super) standard_error: Option<f64>,
}

/// Plays a case with each interval. The strategies take turns to go first, so that a change of load favours neither.
pub(super) async fn play(client: &Client, case: &Case, directory: &Path) -> Result<Vec<Pair>> {
    let mut pairs = Vec::new();
    for checkpoint_every in CHECKPOINT_INTERVALS {
        let play = async |restarts_all: bool| {
            let case = Case { checkpoint_every, restarts_all, ..case.clone() };
            let deployed = app::deploy(client, &case, directory).await?;
            let run = app::play(client, &case, &deployed, &case.plan(directory)?).await?;
            let name = if restarts_all { "restart-all" } else { "protocol" };
            let strategy = format!("{name}, checkpoints: {}", interval_text(checkpoint_every));
            anyhow::Ok(Run { strategy, ..run })
        };
        let baseline_leads = case.run.is_multiple_of(2);
        let first = play(baseline_leads).await?;
        let second = play(!baseline_leads).await?;
        let (restart_all, protocol) = if baseline_leads { (first, second) } else { (second, first) };
        pairs.push(Pair { checkpoint_every, events: case.workload.events(), protocol, restart_all });
    }
    Ok(pairs)
}

pub(super) fn interval_text(checkpoint_every: Option<usize>) -> String {
    checkpoint_every.map_or_else(|| "none".to_owned(), |events| format!("every {events} events"))
}

#[expect(clippy::cast_precision_loss, reason = "counts of what happened in a run")]
pub(super) fn aggregate(pairs: &[Pair]) -> Vec<Rollbacks> {
    let mut groups: BTreeMap<_, (Vec<f64>, Vec<f64>)> = BTreeMap::new();
    for Pair { checkpoint_every, events, protocol, restart_all } in pairs {
        let key = (protocol.workload, protocol.unit_ms, protocol.crashes, *checkpoint_every, *events);
        let (ours, baseline) = groups.entry(key).or_default();
        ours.push(protocol.redone as f64);
        baseline.push(restart_all.redone as f64);
    }
    let rows = groups.into_iter().map(|((workload, unit_ms, crashes, checkpoint_every, events), (ours, baseline))| {
        Rollbacks {
            workload,
            unit_ms,
            crashes,
            checkpoint_every,
            runs: ours.len(),
            events,
            protocol: Redone::of(&ours),
            restart_all: Redone::of(&baseline),
            saved: Saving::of(&ours, &baseline),
        }
    });
    rows.collect()
}

#[expect(clippy::cast_precision_loss, reason = "a number of runs")]
fn count(values: &[f64]) -> f64 {
    values.len() as f64
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / count(values)
}

impl Redone {
    fn of(counts: &[f64]) -> Self {
        let min = counts.iter().copied().fold(f64::INFINITY, f64::min);
        let max = counts.iter().copied().fold(0.0, f64::max);
        Redone { mean: mean(counts), min, max }
    }
}

impl Saving {
    /// The ratio estimator for paired samples.
    fn of(ours: &[f64], baseline: &[f64]) -> Option<Self> {
        let scale = Some(mean(baseline)).filter(|mean| *mean > 0.0)?;
        let ratio = mean(ours) / scale;
        let squares: f64 = ours.iter().zip(baseline).map(|(ours, baseline)| (ours - ratio * baseline).powi(2)).sum();
        let runs = count(ours);
        let standard_error = (ours.len() > 1).then(|| (squares / (runs - 1.0) / runs).sqrt() / scale);
        Some(Saving { share: 1.0 - ratio, standard_error })
    }
}

#[cfg(test)]
mod tests {
    use super::Saving;

    #[test]
    fn the_error_of_a_saving_comes_from_the_differences_within_pairs() {
        let half = |standard_error| Some(Saving { share: 0.5, standard_error });
        assert_eq!(Saving::of(&[1.0, 50.0], &[2.0, 100.0]), half(Some(0.0)));
        assert_eq!(Saving::of(&[1.0, 3.0], &[4.0, 4.0]), half(Some(0.25)));
        assert_eq!(Saving::of(&[1.0], &[2.0]), half(None));
        assert_eq!(Saving::of(&[0.0], &[0.0]), None);
    }
}
