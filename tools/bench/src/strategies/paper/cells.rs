//! Aggregates the timed runs. All contenders get the same crashes, so the means of a cell compare equal situations.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::strategies::app::RoleCode;
use crate::strategies::report::as_figure;
use crate::strategies::workload::Kind;
use crate::strategies::{ALL_FOR_ONE, Outcome, Run, erlang};

/// The checkpoint interval, in a role's events.
pub(super) const CHECKPOINT_EVERY: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contender {
    App,
    AppWithCheckpoints,
    Steps,
    PythonSteps,
    RestartAll,
    Erlang,
    /// It is computed, not measured.
    Limit,
}

impl Contender {
    pub(super) const APPS: [Self; 4] = [Self::App, Self::AppWithCheckpoints, Self::Steps, Self::PythonSteps];
    pub(super) const ALL: [Self; 7] = [
        Self::Erlang,
        Self::RestartAll,
        Self::App,
        Self::AppWithCheckpoints,
        Self::Steps,
        Self::PythonSteps,
        Self::Limit,
    ];

    /// The strategy of its runs.
    pub(super) fn strategy(self) -> &'static str {
        match self {
            Self::App => "app",
            Self::AppWithCheckpoints => "app with checkpoints",
            Self::Steps => "steps",
            Self::PythonSteps => "steps in Python",
            Self::Limit => "limit",
            Self::RestartAll => ALL_FOR_ONE,
            Self::Erlang => erlang::ONE_FOR_ALL,
        }
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::App => "recovery line",
            Self::AppWithCheckpoints => "with checkpoints",
            Self::Steps | Self::PythonSteps | Self::Limit => self.strategy(),
            Self::RestartAll => "restart all",
            Self::Erlang => "Erlang one_for_all",
        }
    }

    pub(super) fn code(self) -> RoleCode {
        match self {
            Self::Steps => RoleCode::Steps,
            Self::PythonSteps => RoleCode::PythonSteps,
            _ => RoleCode::Nondeterministic,
        }
    }

    pub(super) fn checkpoint_every(self) -> Option<usize> {
        (self == Self::AppWithCheckpoints).then_some(CHECKPOINT_EVERY)
    }
}

/// One workload, size of work and number of crashes.
#[derive(Serialize)]
pub(super) struct Cell {
    pub(super) unit_ms: u64,
    pub(super) workload: Kind,
    pub(super) crashes: usize,
    pub(super) runs: usize,
    pub(super) app: Mean,
    pub(super) app_with_checkpoints: Mean,
    pub(super) steps: Mean,
    /// `None` where Python is not installed.
    pub(super) python_steps: Option<Mean>,
    pub(super) limit: Mean,
    pub(super) restart_all: Mean,
    /// `None` where Erlang is not installed.
    pub(super) erlang: Option<Mean>,
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct Mean {
    pub(super) ms: f64,
    /// The sends and receives that were done again; with steps, the steps that ran to their end again.
    pub(super) redone: f64,
}

impl Cell {
    pub(super) fn of(&self, contender: Contender) -> Option<Mean> {
        match contender {
            Contender::App => Some(self.app),
            Contender::AppWithCheckpoints => Some(self.app_with_checkpoints),
            Contender::Steps => Some(self.steps),
            Contender::PythonSteps => self.python_steps,
            Contender::Limit => Some(self.limit),
            Contender::RestartAll => Some(self.restart_all),
            Contender::Erlang => self.erlang,
        }
    }

    /// Erlang, if it was measured. "Restart all" starts its processes on the clock, so it is easier to beat.
    pub(super) fn baseline(&self) -> (Contender, Mean) {
        self.erlang.map_or((Contender::RestartAll, self.restart_all), |erlang| (Contender::Erlang, erlang))
    }

    /// The contender's time beyond the baseline's, in percent. It is negative if the contender finishes first.
    pub(super) fn excess(&self, contender: Contender) -> Option<f64> {
        self.of(contender).map(|own| 100.0 * (own.ms / self.baseline().1.ms - 1.0))
    }
}

/// The cells, ordered by unit, workload and crashes. Fails if a timed run did not finish, because no mean could include it.
pub(super) fn aggregate(runs: &[Run]) -> Result<Vec<Cell>> {
    let mut groups: BTreeMap<_, Vec<&Run>> = BTreeMap::new();
    for run in runs.iter().filter(|run| Contender::ALL.iter().any(|it| it.strategy() == run.strategy)) {
        ensure!(run.outcome == Outcome::Done, "a timed run did not finish: {run:?}");
        groups.entry((run.unit_ms, run.workload, run.crashes)).or_default().push(run);
    }
    let cell = |((unit_ms, workload, crashes), group): (_, Vec<&Run>)| {
        let of = |contender: Contender| group.iter().filter(move |run| run.strategy == contender.strategy());
        let mean = |contender| {
            let count = as_figure(of(contender).count() as u64);
            let ms = of(contender).map(|run| run.ms).sum::<f64>() / count;
            let redone = as_figure(of(contender).map(|run| run.redone).sum()) / count;
            (count > 0.0).then_some(Mean { ms, redone })
        };
        Some(Cell {
            unit_ms,
            workload,
            crashes,
            runs: of(Contender::App).count(),
            app: mean(Contender::App)?,
            app_with_checkpoints: mean(Contender::AppWithCheckpoints)?,
            steps: mean(Contender::Steps)?,
            python_steps: mean(Contender::PythonSteps),
            limit: mean(Contender::Limit)?,
            restart_all: mean(Contender::RestartAll)?,
            erlang: mean(Contender::Erlang),
        })
    };
    groups.into_iter().map(cell).collect::<Option<_>>().context("a contender has no runs")
}

/// The name of a cell's number of crashes.
pub(super) fn crashes_text(crashes: usize) -> String {
    match crashes {
        0 => "no crash".to_owned(),
        1 => "1 crash".to_owned(),
        _ => format!("{crashes} crashes"),
    }
}
