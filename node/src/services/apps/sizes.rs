//! Compiles a revision's protocol at the sizes that a start, a resize or an upgrade asks for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::command::{Action, AppCommand, Refusal};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec, unknown_app};
use rekindle_statemachine::apps::roles::ProtocolSource;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable::excerpt;
use rekindle_statemachine::shared::Shared;

use crate::services::cluster::{ClusterService, stopping};

/// Compared within this process only.
const INPUT: Format = Format::wire("input of the protocol compiler", 1);

pub(super) type Sizes = BTreeMap<String, u16>;
pub(crate) type CompiledNetwork = Result<Shared<Network>, RequestError>;

/// `lasts` tells whether the result is still wanted.
pub(super) fn compile(
    source: &ProtocolSource,
    sizes: &Sizes,
    lasts: impl Fn() -> bool + Send + Sync + 'static,
) -> CompiledNetwork {
    let network =
        source.load().and_then(|it| it.while_wanted(lasts).compile_network(source.global_protocol.as_deref(), sizes));
    network.map(Shared::new).map_err(|report| RequestError::Invalid { reason: "PROTOCOL", message: report.to_string() })
}

pub(super) async fn compile_in_pool(cluster: &ClusterService, source: ProtocolSource, sizes: Sizes) -> CompiledNetwork {
    let key = *blake3::hash(&INPUT.encode(&(&source, &sizes))).as_bytes();
    let compiled = cluster.networks.result(key, move |demand| {
        let demand = Arc::clone(demand);
        compile(&source, &sizes, move || demand.lasts())
    });
    compiled.await.ok_or_else(stopping)?
}

/// The sizes of `network`, changed as asked.
fn changed(spec: &RevisionSpec, network: &Network, asked: &HashMap<String, u32>) -> Result<Sizes, RequestError> {
    let mut sizes = network.sizes();
    for (name, size) in asked {
        let shown = excerpt(name, limits::NAME_BYTES);
        if !sizes.contains_key(name) {
            let families = sizes.keys().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
            let hint = if families.is_empty() {
                "declare one as `role NAME[N]`".to_owned()
            } else {
                format!("it has {families}")
            };
            return Err(RequestError::invalid(format!("app `{}` has no family `{shown}`\nhint: {hint}", spec.app)));
        }
        let size = u16::try_from(*size).ok().filter(|size| (1..=limits::ROLES).contains(&usize::from(*size)));
        let size =
            size.ok_or_else(|| RequestError::invalid(format!("the size of `{shown}` must be 1 to {}", limits::ROLES)))?;
        sizes.insert(name.clone(), size);
    }
    Ok(sizes)
}

async fn network(cluster: &ClusterService, spec: &RevisionSpec, sizes: Sizes) -> CompiledNetwork {
    if sizes == spec.network.sizes() {
        return Ok(spec.network.clone());
    }
    compile_in_pool(cluster, spec.source.clone(), sizes).await
}

fn latest(cluster: &ClusterService, app: &str) -> Result<(RevisionId, Arc<RevisionSpec>), Refusal> {
    let state = cluster.replica.state();
    state.apps().latest(app).map(|(id, revision)| (id, Arc::clone(&revision.spec))).ok_or_else(|| unknown_app(app))
}

/// What a start with these sizes carries.
pub(super) async fn for_start(
    cluster: &ClusterService,
    app: &str,
    asked: &HashMap<String, u32>,
) -> Result<Option<(RevisionId, Shared<Network>)>, RequestError> {
    if asked.is_empty() {
        return Ok(None);
    }
    cluster.consensus.read_barrier().await?;
    let (revision, spec) = latest(cluster, app)?;
    if let Some(family) = spec.needs_sizes.iter().find(|family| !asked.contains_key(*family)) {
        return Err(spec.missing_size(family).into());
    }
    let sizes = changed(&spec, &spec.network, asked)?;
    Ok(Some((revision, network(cluster, &spec, sizes).await?)))
}

/// The command for a resize, or with `upgrades` for a move to the latest revision at the session's sizes.
pub(super) async fn reshape(
    cluster: &ClusterService,
    id: SessionId,
    asked: &HashMap<String, u32>,
    upgrades: bool,
) -> Result<AppCommand, RequestError> {
    cluster.consensus.read_barrier().await?;
    let Some((session, revision)) = cluster.replica.state().apps().share(&id) else {
        // The state machine says whether it is unknown or finished.
        return Ok(AppCommand::Control { id, action: Action::Upgrade, reason: String::new() });
    };
    // A request builds on one that is still pending.
    let pending = session.reshape.as_ref().and_then(|reshape| {
        let spec = Arc::clone(&cluster.replica.state().apps().revision(reshape.revision)?.spec);
        Some((reshape.revision, spec, &reshape.network))
    });
    let (mut target, mut spec, current) =
        pending.unwrap_or_else(|| (session.revision, Arc::clone(&revision.spec), session.network(&revision.spec)));
    if upgrades {
        (target, spec) = latest(cluster, &spec.app)?;
    }
    let mut sizes = spec.network.sizes();
    let wanted = changed(&spec, current, asked)?;
    for (family, size) in &mut sizes {
        *size = wanted.get(family).copied().unwrap_or(*size);
    }
    Ok(AppCommand::Reshape { id, revision: target, network: network(cluster, &spec, sizes).await? })
}
