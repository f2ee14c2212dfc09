//! Finds the orphaned steps that no operator has marked as handled with `session resolve`, and drops the marks of steps that are no longer
//! listed. It applies from feature level 10 on.

use crate::rollback::{AffectedStep, Resolution, Rollbacks};

/// The listed steps without a resolution. A step that is listed twice needs two.
pub fn open_steps(listed: impl IntoIterator<Item = AffectedStep>, resolutions: &[Resolution]) -> Vec<AffectedStep> {
    let mut resolved: Vec<&AffectedStep> = resolutions.iter().map(|it| &it.step).collect();
    listed.into_iter().filter(|step| !take(&mut resolved, step)).collect()
}

/// Removes one equal step, and returns whether there was one.
pub fn take(steps: &mut Vec<&AffectedStep>, step: &AffectedStep) -> bool {
    steps.iter().position(|it| *it == step).map(|at| steps.swap_remove(at)).is_some()
}

impl Rollbacks {
    pub fn open_steps(&self) -> Vec<AffectedStep> {
        open_steps(self.orphaned(), &self.resolutions)
    }

    /// Drops the resolutions of steps that are no longer listed, so that none covers what a later rollback lists under the same key.
    pub(crate) fn drop_stale_resolutions(&mut self) {
        if self.resolutions.is_empty() {
            return;
        }
        let listed: Vec<AffectedStep> = self.orphaned().collect();
        let mut listed: Vec<&AffectedStep> = listed.iter().collect();
        self.resolutions.retain(|it| take(&mut listed, &it.step));
    }
}
