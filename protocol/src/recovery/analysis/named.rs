//! Converts the estimated cost of a protocol's crashes to the form that `-o json` prints, with names in place of role and state numbers.

use serde::Serialize;

use super::{Advice, Analysis, Change, Cost, Crash, RollbackDepth};
use crate::image::{Image, RoleId};

/// The cost of crashes in one protocol.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedAnalysis {
    /// Name of the protocol.
    pub protocol: String,
    /// The unit of work: `events`, or `ms` if their duration is known.
    pub unit: &'static str,
    /// Events of the longest of the runs that were simulated.
    pub longest_run: u64,
    /// All crashes together.
    #[serde(flatten)]
    pub cost: NamedCost,
    /// By role in the order of declaration.
    pub roles: Vec<NamedRole>,
    /// The single change that saves the most work; `null` if none saves enough.
    pub advice: Option<NamedAdvice>,
}

/// A change of a deployment file.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedAdvice {
    /// The role whose table has the key; `null` for a top-level key.
    pub role: Option<String>,
    /// The setting, as it is written in the file.
    pub key: String,
    /// The work redone after a crash, without the change.
    pub redone: f64,
    /// The same with the change.
    pub redone_then: f64,
    /// Whether every other role in mode `restart` needs the same change.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_other_roles: bool,
}

/// The average cost of a crash.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedCost {
    /// Work that is done again.
    pub redone: f64,
    /// Work that restarting all would do again.
    pub restarting_all: f64,
    /// `redone` as a share of `restarting_all`; `null` if that is zero.
    pub share: Option<f64>,
    /// Roles that are restarted.
    pub restarted: f64,
}

/// Crashes of one role.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedRole {
    pub role: String,
    /// The average over all its states.
    #[serde(flatten)]
    pub cost: NamedCost,
    /// The roles that these crashes restart, most frequent first.
    pub restarts: Vec<NamedEffect>,
    /// By state.
    pub states: Vec<NamedCrash>,
}

/// Crashes of one role in one state.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedCrash {
    /// Name of the state.
    pub state: String,
    #[serde(flatten)]
    pub cost: NamedCost,
    /// The roles that these crashes restart, most frequent first.
    pub restarts: Vec<NamedEffect>,
}

/// The effect of one role's crashes on another role, or on itself.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedEffect {
    /// The role that is restarted.
    pub role: String,
    /// The share of the crashes that restart it.
    pub in_cases: f64,
    /// Its deepest rollback: `where it was`, `an earlier step`, `this round`, `an earlier round`, `the start`.
    pub worst: &'static str,
}

impl RollbackDepth {
    /// The printed description.
    pub fn word(self) -> &'static str {
        match self {
            RollbackDepth::Nowhere => "where it was",
            RollbackDepth::EarlierStep => "an earlier step",
            RollbackDepth::ThisRound => "this round",
            RollbackDepth::EarlierRound => "an earlier round",
            RollbackDepth::Start => "the start",
        }
    }
}

impl NamedCost {
    fn new(cost: &Cost, timed: bool) -> Self {
        NamedCost {
            redone: in_unit(cost.redone_each(), timed),
            restarting_all: in_unit(cost.all_each(), timed),
            share: cost.share().map(rounded),
            restarted: rounded(cost.restarted_each()),
        }
    }
}

impl NamedAdvice {
    fn new(advice: &Advice, image: &Image, timed: bool) -> Self {
        let (role, key) = match advice.change {
            Change::Mode(role, mode) => (Some(role), format!("mode = {}", quoted(&mode))),
            Change::CheckpointAll(role) => (Some(role), "mode = \"checkpoint\"".to_owned()),
            Change::Retention(retention) => (None, format!("retention = {}", quoted(&retention))),
            Change::EveryBorder => (None, "checkpoint_every = 1".to_owned()),
        };
        let (now, then) = advice.redone_each;
        let role = role.map(|role| image.role_name(role).to_owned());
        let with_other_roles = matches!(advice.change, Change::CheckpointAll(_));
        NamedAdvice { role, key, redone: in_unit(now, timed), redone_then: in_unit(then, timed), with_other_roles }
    }
}

/// Quotes a value for a deployment file, which uses JSON's quoting.
fn quoted(word: &impl Serialize) -> String {
    serde_json::to_string(word).unwrap_or_default()
}

/// Converts work to the output unit: events or milliseconds.
fn in_unit(work: f64, timed: bool) -> f64 {
    rounded(if timed { work / 1_000.0 } else { work })
}

/// Rounds to three decimals; more digits would only be sampling noise.
fn rounded(figure: f64) -> f64 {
    (figure * 1_000.0).round() / 1_000.0
}

/// An analysis with names in place of numbers.
pub fn named_analysis(analysis: &Analysis, advice: Option<&Advice>, image: &Image) -> NamedAnalysis {
    let role = |role: RoleId| {
        let crashes: Vec<&Crash> = analysis.crashes.iter().filter(|crash| crash.role == role).collect();
        NamedRole {
            role: image.role_name(role).to_owned(),
            cost: NamedCost::new(&analysis.cost_of(|other| other == role), analysis.timed),
            restarts: effects(&crashes, image),
            states: crashes.iter().map(|crash| state(crash, image, analysis.timed)).collect(),
        }
    };
    NamedAnalysis {
        protocol: image.name.clone(),
        unit: if analysis.timed { "ms" } else { "events" },
        longest_run: analysis.longest,
        cost: NamedCost::new(&analysis.cost(), analysis.timed),
        roles: image.role_ids().map(role).collect(),
        advice: advice.map(|advice| NamedAdvice::new(advice, image, analysis.timed)),
    }
}

fn state(crash: &Crash, image: &Image, timed: bool) -> NamedCrash {
    let state = image.machine(crash.role).and_then(|machine| machine.state(crash.state));
    NamedCrash {
        state: state.map_or_default(|state| state.name.clone()),
        cost: NamedCost::new(&crash.cost, timed),
        restarts: effects(&[crash], image),
    }
}

fn effects(crashes: &[&Crash], image: &Image) -> Vec<NamedEffect> {
    let count: u64 = crashes.iter().map(|crash| crash.cost.crashes).sum();
    let of = |role: RoleId| {
        let effects = || crashes.iter().map(move |crash| &crash.effects[role.index()]);
        let restarted: u64 = effects().map(|effect| effect.restarted).sum();
        let worst = effects().filter_map(|effect| effect.worst).max()?;
        let in_cases = rounded(super::ratio(restarted, count));
        Some(NamedEffect { role: image.role_name(role).to_owned(), in_cases, worst: worst.word() })
    };
    let mut effects: Vec<NamedEffect> = image.role_ids().filter_map(of).collect();
    effects.sort_by(|one, other| other.in_cases.total_cmp(&one.in_cases));
    effects
}
