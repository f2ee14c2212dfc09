//! Tries changes to a deployment file's recovery modes, retention and checkpoint interval, to find the one that makes crashes cheapest.
//!
//! A protocol does not show whether a worker has state. So `stateless` and `fresh_at_borders` are never advised: they
//! always look cheapest, and they silently lose the state of a worker that has any.

use super::{Analysis, Deployment, RoleDeployment, Sampling, analyse, within};
use crate::image::{Image, RoleId};
use crate::recovery::policy::{Mode, Retention};

/// The event budget for trying changes, smaller than that of the analysis itself.
const ADVICE_EVENT_BUDGET: u64 = 2_000_000;
/// Changes are tried for this many roles: those whose crashes cost most.
const MAX_CANDIDATE_ROLES: usize = 12;
/// A change must save at least this share of the redone work.
const MIN_SAVING: f64 = 0.05;

/// A change of one key of the deployment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// `mode` of a role.
    Mode(RoleId, Mode),
    /// Mode `checkpoint` for this role and every other one in mode `restart`. Changing one role gains nothing if its
    /// peers still restart from the beginning.
    CheckpointAll(RoleId),
    /// `retention`.
    Retention(Retention),
    /// `checkpoint_every = 1`.
    EveryBorder,
}

/// The best of all single changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Advice {
    /// What to change.
    pub change: Change,
    /// The average work redone after a crash, without and with the change, in events or microseconds.
    pub redone_each: (f64, f64),
}

/// Finds the change that saves the most work; `None` if none saves enough.
pub fn advise(image: &Image, deployment: &Deployment, analysis: &Analysis) -> Option<Advice> {
    let mut roles: Vec<(u64, RoleId)> =
        image.role_ids().map(|role| (analysis.cost_of(|other| other == role).redone, role)).collect();
    roles.sort_by_key(|(redone, role)| (std::cmp::Reverse(*redone), *role));
    let changes = roles
        .iter()
        .take(MAX_CANDIDATE_ROLES)
        .flat_map(|(_, role)| changes_of(image, *role, deployment.roles[role.index()]));
    let retention = (deployment.retention == Retention::Volatile).then_some(Change::Retention(Retention::Retained));
    let every = (deployment.checkpoint_every > 1).then_some(Change::EveryBorder);
    let mut restarting = image.role_ids().filter(|role| deployment.roles[role.index()].mode == Mode::Restart);
    let all = restarting.next().filter(|_| restarting.next().is_some()).map(Change::CheckpointAll);
    let cost = |deployment: &Deployment| {
        within(image, deployment, Sampling::rough(image, ADVICE_EVENT_BUDGET)).cost().redone_each()
    };
    let now = cost(deployment);
    let tried =
        changes.chain(retention).chain(every).chain(all).map(|change| (change, cost(&changed(deployment, change))));
    // Ties go to the first, so that the same protocol gives the same advice.
    let best = tried.reduce(|best, next| if next.1 < best.1 { next } else { best });
    let (change, _) = best.filter(|(_, then)| *then < now * (1.0 - MIN_SAVING))?;
    // Recompute with the full sampling, so that the figure is comparable with the analysis.
    let (now, then) = (analysis.cost(), analyse(image, &changed(deployment, change)).cost());
    Some(Advice { change, redone_each: (now.redone_each(), then.redone_each()) })
}

/// The modes that a role could have instead. Any worker can save checkpoints; `replay` needs determinism, so it comes second.
fn changes_of(image: &Image, role: RoleId, now: RoleDeployment) -> impl Iterator<Item = Change> {
    // In a loop, replay from the start gets ever more expensive, which these short runs do not show.
    let bounded = now.fresh_at_borders || !image.machines[role.index()].has_loop();
    let modes =
        [Mode::Checkpoint].into_iter().chain(bounded.then_some(Mode::Replay)).filter(move |mode| *mode != now.mode);
    modes.map(move |mode| Change::Mode(role, mode))
}

fn changed(deployment: &Deployment, change: Change) -> Deployment {
    let mut changed = deployment.clone();
    match change {
        Change::Mode(role, mode) => changed.roles[role.index()].mode = mode,
        Change::CheckpointAll(_) => {
            changed
                .roles
                .iter_mut()
                .filter(|role| role.mode == Mode::Restart)
                .for_each(|role| role.mode = Mode::Checkpoint);
        }
        Change::Retention(retention) => changed.retention = retention,
        Change::EveryBorder => changed.checkpoint_every = 1,
    }
    changed
}
