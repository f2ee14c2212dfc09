//! Computes a digest of each role's state machine in a revision, and compares the digests to find the roles that a changed protocol
//! affects.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::shared::Shared;
use rekindle_proto::status::RequestError;
use rekindle_protocol::network::Network;

use super::sizes::{self, Sizes};
use crate::leader::handle::ClusterHandle;

/// The digests of the machines in a revision's protocols, by workflow and role.
pub(crate) type Machines = BTreeMap<(String, String), u64>;

/// The digest of each role's machine. It also covers the machine with the patches off, because the role's code has to follow both.
pub(crate) async fn of(cluster: &ClusterHandle, spec: &RevisionSpec) -> Result<BTreeMap<String, u64>, RequestError> {
    let newest = typical(cluster, spec, BTreeSet::new()).await?;
    let mut machines = spec.machines_in(&newest);
    if newest.patches.is_empty() {
        return Ok(machines);
    }
    let oldest = match typical(cluster, spec, newest.patches.keys().cloned().collect()).await {
        // No session can have that protocol.
        Err(RequestError::Invalid { .. }) => return Ok(machines),
        oldest => oldest?,
    };
    let (new_roles, old_roles) = (newest.declared(), oldest.declared());
    for (role, old) in spec.machines_in(&oldest).into_iter().filter(|(role, _)| old_roles.contains(&role.as_str())) {
        let new = machines.get(&role).filter(|new| **new != old && new_roles.contains(&role.as_str()));
        let both = old ^ new.map_or(0, |new| new.rotate_left(1));
        machines.insert(role, both);
    }
    Ok(machines)
}

/// The protocol with these patches off. Families have its typical sizes, because a service does not know another's `count`.
async fn typical(
    cluster: &ClusterHandle,
    spec: &RevisionSpec,
    off: BTreeSet<String>,
) -> Result<Shared<Network>, RequestError> {
    if !spec.network.families.is_empty() {
        let roles = (Sizes::new(), spec.external_roles(), None);
        match sizes::compile_variant(cluster, spec.source.clone(), roles, off.clone()).await {
            // The protocol is valid only at the sizes in the manifest.
            Err(RequestError::Invalid { .. }) => {}
            typical => return Ok(typical?.network),
        }
    }
    sizes::with_patches_off(cluster, spec, spec.network.sizes(), off).await
}

/// The digests of a revision that no worker has registered.
pub(crate) async fn compiled(cluster: &ClusterHandle, revision: &RevisionSpec) -> Result<Machines, RequestError> {
    let mut machines = Machines::new();
    let protocols: Vec<_> = revision.protocols().filter(|spec| !spec.is_plain).collect();
    for spec in protocols {
        machines.extend(of(cluster, spec).await?.into_iter().map(|(role, it)| ((spec.workflow.clone(), role), it)));
    }
    Ok(machines)
}

/// The digests of an attached revision.
pub(crate) fn stored(revision: &RevisionSpec) -> Machines {
    let mut machines = Machines::new();
    for spec in revision.protocols().filter(|spec| !spec.is_plain) {
        let own = spec.attached.iter().flat_map(|attached| &attached.machines);
        machines.extend(own.map(|(role, machine)| ((spec.workflow.clone(), role.clone()), *machine)));
    }
    machines
}

/// The roles of `new` whose machines are not those in the attached revision `old`, and the other roles.
pub(crate) fn changes(old: &RevisionSpec, new: &Machines) -> (Vec<String>, Vec<String>) {
    let known = Service::of(old).machines;
    let unknown = new.iter().filter(|(_, machine)| !known.contains_key(machine));
    let changed: BTreeSet<&String> = unknown.map(|((_, role), _)| role).collect();
    let all: BTreeSet<&String> = new.keys().map(|(_, role)| role).collect();
    all.into_iter().cloned().partition(|role| changed.contains(role))
}
