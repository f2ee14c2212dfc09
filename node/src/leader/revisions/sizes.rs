//! Compiles a revision's protocol with the role family sizes that a start, a resize or an upgrade asks for, and a session's patches.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use rekindle_model::command::{Action, Command};
use rekindle_model::ids::SessionId;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::roles::ProtocolSource;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::binding::{Choice, Pin};
use rekindle_model::shared::Shared;
use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_protocol::MAX_ROLES;
use rekindle_protocol::diagnostics::Report;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::{DeclaredFamily, DeclaredSize, Program};
use rekindle_statemachine::rules::lifecycle::reshaping;

use crate::leader::handle::{ClusterHandle, CompiledNetwork, stopping};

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
    let network = Shared::new(program.compile_network(name, &sizes)?);
    let mut roles: Vec<String> = network.declared().into_iter().map(str::to_owned).collect();
    let mut external = Vec::new();
    if let Some(protocol) = program.protocols().find(|it| it.name == network.name) {
        external = protocol.external;
        if !network.patches.is_empty() {
            roles = protocol.roles;
        }
    }
    let defaulted = defaulted.into_iter().filter(|family| network.family(family).is_some()).collect();
    Ok(CompiledNetwork { network, roles, external, defaulted })
}

/// Like [`compile`], for a manifest. If that lists the roles `declared`, an error says which other role might be external.
pub(super) fn compile_declared(
    program: &Program,
    name: Option<&str>,
    sizes: &Sizes,
    declared: Option<&[String]>,
) -> Result<CompiledNetwork, Report> {
    compile(program, name, sizes).map_err(|report| match declared {
        Some(declared) => program.suggest_external(name, declared, report),
        None => report,
    })
}

/// See [`compile_declared`] for `declared`.
pub(super) async fn compile_variant(
    cluster: &ClusterHandle,
    source: ProtocolSource,
    (sizes, external, declared): (Sizes, Vec<String>, Option<Vec<String>>),
    off: BTreeSet<String>,
) -> Result<CompiledNetwork, RequestError> {
    let key = *blake3::hash(&INPUT.encode(&(&source, &sizes, &external, &declared, &off))).as_bytes();
    let compiled = cluster.networks.result(key, move |demand| {
        let demand = Arc::clone(demand);
        let program = source.load().map(|program| program.with_continue_check(move || demand.is_wanted()));
        program
            .map(|program| program.with_external(external).with_patches_off(off))
            .and_then(|program| {
                compile_declared(&program, source.global_protocol.as_deref(), &sizes, declared.as_deref())
            })
            .map_err(|report| invalid(&report))
    });
    compiled.await.ok_or_else(stopping)?
}

fn invalid(report: &Report) -> RequestError {
    RequestError::Invalid { reason: "PROTOCOL", message: report.to_string() }
}

/// The sizes that a client asks for, by family. A name may also be a size parameter, and sets every family that shares it.
fn asked_sizes(spec: &RevisionSpec, asked: &HashMap<String, u32>) -> Result<Sizes, RequestError> {
    let name = spec.source.global_protocol.as_deref();
    let families = spec.source.load().map_or_default(|program| program.families(name));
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
        Some(family) => Err(spec.missing_size_with_services(family).into()),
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
    cluster: &ClusterHandle,
    spec: &RevisionSpec,
    wanted: &[Sizes],
) -> Result<Shared<Network>, RequestError> {
    with_patches_off(cluster, spec, complete(spec, wanted), BTreeSet::new()).await
}

/// The protocol at these sizes, with these patches off.
pub(crate) async fn with_patches_off(
    cluster: &ClusterHandle,
    spec: &RevisionSpec,
    sizes: Sizes,
    off: BTreeSet<String>,
) -> Result<Shared<Network>, RequestError> {
    if off.is_empty() && sizes == spec.network.sizes() {
        return Ok(spec.network.clone());
    }
    Ok(compile_variant(cluster, spec.source.clone(), (sizes, spec.external_roles(), None), off).await?.network)
}

/// Like [`with_patches_off`], on the calling thread.
pub(crate) fn compile_here(
    spec: &RevisionSpec,
    sizes: &Sizes,
    off: BTreeSet<String>,
) -> Result<Shared<Network>, RequestError> {
    if off.is_empty() && *sizes == spec.network.sizes() {
        return Ok(spec.network.clone());
    }
    let program = spec.source.load().map(|program| program.with_external(spec.external_roles()).with_patches_off(off));
    let compiled = program.and_then(|program| compile(&program, spec.source.global_protocol.as_deref(), sizes));
    compiled.map(|compiled| compiled.network).map_err(|report| invalid(&report))
}

/// A revision whose app or workflow `name` starts its sessions with these patches off, as a test needs it.
pub fn for_test(mut revision: RevisionSpec, name: &str, off: &BTreeSet<String>) -> Result<RevisionSpec, String> {
    for spec in revision.protocols_mut().into_iter().filter(|spec| !off.is_empty() && spec.name() == name) {
        if let Some(unknown) = off.iter().find(|patch| !spec.network.patches.contains_key(*patch)) {
            let known: Vec<&str> = spec.network.patches.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(format!(
                "its protocol has no patch `{}`; it has {known}",
                excerpt(unknown, limits::NAME_BYTES)
            ));
        }
        spec.network = compile_here(spec, &spec.network.sizes(), off.clone()).map_err(|error| error.to_string())?;
    }
    Ok(revision)
}

/// The sizes that a session with the network `current` has in a revision. A family may exist only while a patch is off.
pub(crate) fn kept(spec: &RevisionSpec, current: &Network) -> Sizes {
    let mut sizes = current.sizes();
    sizes.retain(|family, _| !spec.network.patches.is_empty() && spec.settings(family).is_some());
    sizes.extend(complete(spec, &[current.sizes()]));
    sizes
}

/// Whether a family that both networks have differs in size.
pub(crate) fn is_resized(current: &Network, wanted: &Network) -> bool {
    let sizes = current.sizes();
    wanted.sizes().iter().any(|(family, size)| sizes.get(family).is_some_and(|own| own != size))
}

/// The patches of a revision that a session with the network `current` has off there, if it gets no new one.
pub(crate) fn patches_off_after(current: &Network, spec: &RevisionSpec) -> BTreeSet<String> {
    spec.network.patches.keys().filter(|name| current.patches.get(*name) != Some(&true)).cloned().collect()
}

/// The revision's protocol for journals of the network `saved`, as compiled and with their role ids. `None` if it has other machines.
pub(crate) async fn for_journals(
    cluster: &ClusterHandle,
    spec: &RevisionSpec,
    saved: &Network,
) -> Result<Option<(Shared<Network>, Shared<Network>)>, RequestError> {
    let compiled = with_patches_off(cluster, spec, kept(spec, saved), patches_off_after(saved, spec)).await?;
    let renumbered = Shared::new(compiled.renumbered(saved));
    Ok(reshaping::has_same_machines(&renumbered, saved).then_some((compiled, renumbered)))
}

pub(crate) fn latest(cluster: &ClusterHandle, app: &str) -> Result<(RevisionId, Arc<RevisionSpec>), Refusal> {
    let machine = cluster.replica.machine();
    machine.state().apps().resolve(app).map(|(id, spec)| (id, Arc::clone(spec)))
}

/// The revision and compiled protocol for a start command; `None` if the request names neither sizes nor a revision.
/// `expected` is the revision number that the client requires, or 0 for any.
pub(crate) async fn for_start(
    cluster: &ClusterHandle,
    (app, expected): (&str, u64),
    (pin, choice): (Option<&Pin>, Option<&Choice>),
    asked: &HashMap<String, u32>,
) -> Result<Option<(RevisionId, Shared<Network>)>, RequestError> {
    if asked.is_empty() && expected == 0 {
        return Ok(None);
    }
    cluster.consensus.read_barrier().await?;
    let (revision, spec) =
        cluster.replica.machine().state().apps().resolve_for(app, pin, choice).map(|(id, it)| (id, Arc::clone(it)))?;
    if expected != 0
        && cluster.replica.machine().state().apps().revision(revision).is_none_or(|it| it.number != expected)
    {
        return Err(Refusal::QueueFull(format!("app `{app}` was deployed during the start")).into());
    }
    Ok(Some((revision, network(cluster, &spec, &[start_sizes(&spec, asked)?]).await?)))
}

/// The command that resizes a session or, if `upgrades` is set, moves it to the latest revision.
pub(crate) async fn reshape(
    cluster: &ClusterHandle,
    id: SessionId,
    asked: &HashMap<String, u32>,
    upgrades: bool,
) -> Result<Command, RequestError> {
    cluster.consensus.read_barrier().await?;
    let Some((session, revision)) = cluster.replica.machine().state().apps().share(&id) else {
        // Let the state machine reject the command, with an error that distinguishes unknown from finished sessions.
        return Ok(Command::Control { id, action: Action::Upgrade, reason: String::new() });
    };
    // If an earlier resize or upgrade is still pending, start from its revision and sizes.
    let pending = session.reshape.as_ref().and_then(|reshape| {
        let spec = cluster.replica.machine().state().apps().revision(reshape.revision)?.seen_by(&session)?.spec;
        Some((reshape.revision, spec, &reshape.network))
    });
    let (mut target, mut spec, current) =
        pending.unwrap_or_else(|| (session.revision, Arc::clone(&revision.spec), session.network(&revision.spec)));
    if upgrades {
        (target, spec) = latest(cluster, &spec.name())?;
    }
    let mut sizes = kept(&spec, current);
    sizes.extend(asked_sizes(&spec, asked)?);
    let off = if session.placement.epoch.0 == 0 { BTreeSet::new() } else { patches_off_after(current, &spec) };
    Ok(Command::Reshape { id, revision: target, network: with_patches_off(cluster, &spec, sizes, off).await? })
}
