//! Compares the state machines of roles between revisions.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_proto::status::RequestError;
use rekindle_statemachine::apps::attachment::Service;
use rekindle_statemachine::apps::revision::RevisionSpec;

use super::sizes::{self, Sizes};
use crate::services::cluster::ClusterService;

/// The digest of each role's machine. Families have the protocol's typical sizes, because a service does not know another's `count`.
pub(crate) async fn of(cluster: &ClusterService, spec: &RevisionSpec) -> Result<BTreeMap<String, u64>, RequestError> {
    if !spec.network.families.is_empty() {
        match sizes::compile_in_pool(cluster, spec.source.clone(), Sizes::new(), spec.external_roles()).await {
            // The protocol is valid only at the sizes in the manifest.
            Err(RequestError::Invalid { .. }) => {}
            typical => return Ok(spec.machines_in(&typical?.network)),
        }
    }
    Ok(spec.machines_in(&spec.network))
}

/// The roles of `new` whose machines are not those in the attached revision `old`, and the other roles.
pub(crate) async fn changes(
    cluster: &ClusterService,
    old: &RevisionSpec,
    new: &RevisionSpec,
) -> Result<(Vec<String>, Vec<String>), RequestError> {
    let known = Service::of(old).machines;
    let (mut changed, mut all) = (BTreeSet::new(), BTreeSet::new());
    let protocols: Vec<_> = new.protocols().filter(|spec| !spec.is_plain).collect();
    for spec in protocols {
        for (role, machine) in of(cluster, spec).await? {
            changed.extend((!known.contains_key(&machine)).then(|| role.clone()));
            all.insert(role);
        }
    }
    let same = all.difference(&changed).cloned().collect();
    Ok((changed.into_iter().collect(), same))
}
