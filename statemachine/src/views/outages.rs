//! Finds the services that have no workers in any version.

use std::sync::Arc;

use rekindle_model::directive::outages::Outages;
use rekindle_model::revision::attached::Service;
use rekindle_state::tables::Apps;

/// `present` are the services that have workers.
pub fn outages(apps: &Apps, present: &[Arc<Service>]) -> Outages {
    let of_app = |app: &String| {
        let absent = apps.rollout(app)?.absent_services(app, present);
        (!absent.is_empty()).then(|| (app.clone(), absent))
    };
    apps.apps().filter_map(|(app, _)| of_app(app)).collect()
}
