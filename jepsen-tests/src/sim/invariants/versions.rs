//! No worker replays events that a different version of its code produced.

use std::collections::BTreeMap;

use rekindle_deployment_core::Launch;
use rekindle_protocol::image::RoleId;

use super::broken;

/// Each role's code version, and the versions that produced its surviving events.
#[derive(Debug, Default)]
pub(crate) struct Versions(BTreeMap<RoleId, RoleVersions>);

#[derive(Debug, Default)]
struct RoleVersions {
    /// The version that a newly started process runs.
    now: u64,
    /// Pairs of (first position, version).
    did: Vec<(u64, u64)>,
}

impl Versions {
    /// Deploys a new version of a role's code.
    pub(crate) fn change(&mut self, role: RoleId) {
        self.0.entry(role).or_default().now += 1;
    }

    /// A role's current version.
    pub(crate) fn now(&self, role: RoleId) -> u64 {
        self.0.get(&role).map_or(0, |known| known.now)
    }

    /// Checks that a starting process only replays events of its own version.
    pub(crate) fn begin(&mut self, launch: &Launch) {
        let (role, base, position) = (launch.role, launch.start.base, launch.start.position);
        let known = self.0.entry(role).or_default();
        known.did.retain(|(from, _)| *from < position);
        let ends = known.did.iter().skip(1).map(|(from, _)| *from).chain([position]);
        let other = known.did.iter().zip(ends).find(|((_, code), end)| *end > base && *code != known.now);
        if let Some(((from, code), _)) = other.filter(|_| base < position) {
            let now = known.now;
            broken(
                "versions",
                format!(
                    "{role:?} replays with version {now} from event {base}, but version {code} ran from event {from}"
                ),
            );
        }
        if known.did.last().is_none_or(|(_, code)| *code != known.now) {
            known.did.push((position, known.now));
        }
    }
}
