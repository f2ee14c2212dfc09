//! Publishes how many steps wait for a place in an attached worker.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rekindle_app_core::Engine;

/// By app, and by the roles of the service, which are joined with commas.
pub type WaitingSteps = BTreeMap<(String, String), usize>;

/// The names come from a worker, and the metrics' encoder escapes nothing.
fn label(name: &str) -> String {
    name.replace(['"', '\\', '\n'], "_")
}

#[derive(Default)]
pub(super) struct Backlog(Mutex<WaitingSteps>);

impl Backlog {
    pub(super) fn steps(&self) -> MutexGuard<'_, WaitingSteps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, engine: &Engine) {
        let mut steps = WaitingSteps::new();
        for (service, count) in engine.waiting_steps() {
            let roles: Vec<_> = service.roles.iter().map(|role| label(role)).collect();
            *steps.entry((label(&service.app), roles.join(","))).or_default() += count;
        }
        *self.steps() = steps;
    }
}
