//! Compiles a revision's protocol at the sizes that a start, a resize or an upgrade asks for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_protocol::MAX_ROLES;
use rekindle_protocol::diagnostics::Report;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::{DeclaredFamily, DeclaredSize, Program};
use rekindle_statemachine::apps::command::{Action, AppCommand, Refusal};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::roles::ProtocolSource;
use rekindle_statemachine::apps::session::Pin;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable::excerpt;
use rekindle_statemachine::shared::Shared;

use crate::services::cluster::{ClusterService, CompiledNetwork, stopping};

/// Encodes the compiler's input for its cache key, which is compared only within this process.
const INPUT: Format = Format::wire("input of the protocol compiler", 1);

pub(crate) type Sizes = BTreeMap<String, u16>;

pub(crate) fn compile(program: &Program, name: Option<&str>, sizes: &Sizes) -> Result<CompiledNetwork, Report> {
    let families = program.families(name);
    let is_given = |family: &DeclaredFamily| {
        matches!(family.size, DeclaredSize::Fixed(_))
            || families.iter().any(|other| other.size == family.size && sizes.contains_key(&other.name))
    };
    let defaulted: Vec<String> = families.iter().filter(|it| !is_given(it)).map(|it| it.name.clone()).collect();
    let mut sizes = sizes.clone();
    if !defaulted.is_empty() {
        sizes.extend(program.typical_sizes(name).into_iter().flatten().filter(|(it, _)| defaulted.contains(it)));
    }
    Ok(CompiledNetwork { network: Shared::new(program.compile_network(name, &sizes)?), defaulted })
}

pub(crate) async fn compile_in_pool(
    cluster: &ClusterService,
    source: ProtocolSource,
    sizes: Sizes,
    external: Vec<String>,
) -> Result<CompiledNetwork, RequestError> {
    let key = *blake3::hash(&INPUT.encode(&(&source, &sizes, &external))).as_bytes();
    let compiled = cluster.networks.result(key, move |demand| {
        let demand = Arc::clone(demand);
        let program = source.load().map(|program| program.with_continue_check(move || demand.is_wanted()));
        program
            .and_then(|program| compile(&program.with_external(external), source.global_protocol.as_deref(), &sizes))
            .map_err(|report| RequestError::Invalid { reason: "PROTOCOL", message: report.to_string() })
    });
    compiled.await.ok_or_else(stopping)?
}

/// The sizes that a client asks for, by family. A name may also be a size parameter, and sets every family that shares it.
fn asked_sizes(spec: &RevisionSpec, asked: &HashMap<String, u32>) -> Result<Sizes, RequestError> {
    let name = spec.source.global_protocol.as_deref();
    let families = spec.source.load().map(|program| program.families(name)).unwrap_or_default();
    let mut sizes = Sizes::new();
    for (name, size) in asked.iter().collect::<BTreeMap<_, _>>() {
        let shown = excerpt(name, limits::NAME_BYTES);
        let is_named = |it: &&DeclaredFamily| it.name == *name || it.size == DeclaredSize::Parameter(name.clone());
        let Some(named) = families.iter().find(is_named) else {
            let names = families.iter().map(|it| format!("`{}`", it.name)).collect::<Vec<_>>().join(", ");
            let hint =
                if names.is_empty() { "declare one as `role NAME[N]`".to_owned() } else { format!("it has {names}") };
            return Err(RequestError::invalid(format!("app `{}` has no family `{shown}`\nhint: {hint}", spec.app)));
        };
        let size = u16::try_from(*size).ok().filter(|size| (1..=MAX_ROLES).contains(&usize::from(*size)));
        let size =
            size.ok_or_else(|| RequestError::invalid(format!("the size of `{shown}` must be 1 to {MAX_ROLES}")))?;
        let is_tied = |it: &&DeclaredFamily| it.size == named.size && matches!(it.size, DeclaredSize::Parameter(_));
        for family in families.iter().filter(is_tied).chain([named]) {
            if sizes.insert(family.name.clone(), size).is_some_and(|other| other != size) {
                return Err(RequestError::invalid(format!("family `{}` is given two different sizes", family.name)));
            }
        }
    }
    Ok(sizes)
}

/// The sizes that a start asks for, which must include every family without a size of its own.
pub(crate) fn start_sizes(spec: &RevisionSpec, asked: &HashMap<String, u32>) -> Result<Sizes, RequestError> {
    let asked = asked_sizes(spec, asked)?;
    match spec.needs_sizes.iter().find(|family| !asked.contains_key(*family)) {
        Some(family) => Err(spec.missing_size(family).into()),
        None => Ok(asked),
    }
}

/// The size of every family: from the first map in `wanted` that lists it, or else the revision's default.
pub(crate) fn complete(spec: &RevisionSpec, wanted: &[Sizes]) -> Sizes {
    let size = |(family, own): (String, u16)| {
        let size = wanted.iter().find_map(|it| it.get(&family).copied());
        (family, size.unwrap_or(own))
    };
    spec.network.sizes().into_iter().map(size).collect()
}

/// The protocol at the [`complete`] sizes.
pub(crate) async fn network(
    cluster: &ClusterService,
    spec: &RevisionSpec,
    wanted: &[Sizes],
) -> Result<Shared<Network>, RequestError> {
    let sizes = complete(spec, wanted);
    if sizes == spec.network.sizes() {
        return Ok(spec.network.clone());
    }
    Ok(compile_in_pool(cluster, spec.source.clone(), sizes, spec.external_roles()).await?.network)
}

/// Whether a session's network is this revision's protocol at the session's sizes. It may compile on the calling thread.
pub(crate) fn has_protocol(spec: &RevisionSpec, current: &Network) -> bool {
    let is_current = |network: &Network| network.renumbered(current) == *current;
    let sizes = complete(spec, &[current.sizes()]);
    if sizes == spec.network.sizes() {
        return is_current(&spec.network);
    }
    let program = spec.source.load().map(|program| program.with_external(spec.external_roles()));
    let compiled = program.and_then(|program| compile(&program, spec.source.global_protocol.as_deref(), &sizes));
    compiled.is_ok_and(|compiled| is_current(&compiled.network))
}

pub(crate) fn latest(cluster: &ClusterService, app: &str) -> Result<(RevisionId, Arc<RevisionSpec>), Refusal> {
    let state = cluster.replica.state();
    state.apps().resolve(app).map(|(id, spec)| (id, Arc::clone(spec)))
}

/// The revision and compiled protocol for a start command; `None` if the request names neither sizes nor a revision.
/// `expected` is the revision number that the client requires, or 0 for any.
pub(crate) async fn for_start(
    cluster: &ClusterService,
    (app, expected): (&str, u64),
    pin: Option<&Pin>,
    asked: &HashMap<String, u32>,
) -> Result<Option<(RevisionId, Shared<Network>)>, RequestError> {
    if asked.is_empty() && expected == 0 {
        return Ok(None);
    }
    cluster.consensus.read_barrier().await?;
    let (revision, spec) = cluster.replica.state().apps().resolve_for(app, pin).map(|(id, it)| (id, Arc::clone(it)))?;
    if expected != 0 && cluster.replica.state().apps().revision(revision).is_none_or(|it| it.number != expected) {
        return Err(Refusal::QueueFull(format!("app `{app}` was deployed during the start")).into());
    }
    Ok(Some((revision, network(cluster, &spec, &[start_sizes(&spec, asked)?]).await?)))
}

/// The command that resizes a session or, if `upgrades` is set, moves it to the latest revision.
pub(crate) async fn reshape(
    cluster: &ClusterService,
    id: SessionId,
    asked: &HashMap<String, u32>,
    upgrades: bool,
) -> Result<AppCommand, RequestError> {
    cluster.consensus.read_barrier().await?;
    if cluster.replica.state().session(&id).is_some() {
        return Err(RequestError::invalid(format!(
            "session `{id}` cannot be resized or upgraded, because it runs a deployment file\n\
             hint: run the file as an app; see \"Running as an app\" in docs/reference/deployment.md"
        )));
    }
    let Some((session, revision)) = cluster.replica.state().apps().share(&id) else {
        // Let the state machine reject the command, with an error that distinguishes unknown from finished sessions.
        return Ok(AppCommand::Control { id, action: Action::Upgrade, reason: String::new() });
    };
    // If an earlier resize or upgrade is still pending, start from its revision and sizes.
    let pending = session.reshape.as_ref().and_then(|reshape| {
        let spec = cluster.replica.state().apps().revision(reshape.revision)?.seen_by(&session)?.spec;
        Some((reshape.revision, spec, &reshape.network))
    });
    let (mut target, mut spec, current) =
        pending.unwrap_or_else(|| (session.revision, Arc::clone(&revision.spec), session.network(&revision.spec)));
    if upgrades {
        (target, spec) = latest(cluster, &spec.name())?;
    }
    let wanted = [asked_sizes(&spec, asked)?, current.sizes()];
    Ok(AppCommand::Reshape { id, revision: target, network: network(cluster, &spec, &wanted).await? })
}
