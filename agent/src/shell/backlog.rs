//! Sums up for the agent's metrics how many steps run in attached workers, and how many wait because those are at their `max_steps`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rekindle_agent_core::{Engine, StepCounts};

/// By app, and by the roles of the service, which are joined with commas.
pub type ServiceSteps = BTreeMap<(String, String), StepCounts>;

/// The names come from a worker, and the metrics' encoder escapes nothing.
fn label(name: &str) -> String {
    name.replace(['"', '\\', '\n'], "_")
}

#[derive(Default)]
pub(super) struct Backlog(Mutex<ServiceSteps>);

impl Backlog {
    pub(super) fn steps(&self) -> MutexGuard<'_, ServiceSteps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, engine: &Engine) {
        let mut steps = ServiceSteps::new();
        for (service, counts) in engine.step_counts() {
            let roles: Vec<_> = service.roles.iter().map(|role| label(role)).collect();
            let total = steps.entry((label(&service.app), roles.join(","))).or_default();
            total.running += counts.running;
            total.waiting += counts.waiting;
        }
        *self.steps() = steps;
    }
}
