//! Builds the revision of a tested app from the manifests of its services, as the cluster does for attached workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::revision::RevisionSpec;
use rekindle_node::apps::{for_test, partial_revision};
use rekindle_protocol::network::declared_name;
use serde_json::{Map, Value, json};

use super::faults::{Fault, Kind};
use super::link::unreadable;
use super::messages::{Options, Sources};
use super::parts::Parts;
use crate::simulated;

type Keys = Map<String, Value>;

/// One manifest of an app.
#[derive(Clone)]
pub(super) struct Service {
    manifest: Keys,
    sources: Sources,
}

/// An app as the test deploys it.
pub(super) struct Deployment {
    pub(super) revision: Arc<RevisionSpec>,
    /// Set if it has the tested protocol.
    pub(super) parts: Option<Parts>,
    /// By name, the error for a session of each of its other protocols that lacks the code of a role.
    pub(super) incomplete: BTreeMap<String, Fault>,
}

impl Service {
    pub(super) fn parse(manifest: &[u8], sources: Sources) -> Result<Self, Fault> {
        Ok(Service { manifest: serde_json::from_slice(manifest).map_err(unreadable)?, sources })
    }

    pub(super) fn app(&self) -> &str {
        self.manifest.get("name").and_then(Value::as_str).unwrap_or_default()
    }

    /// Combines the services of one app. The leading one sets the options, the external roles and the sizes.
    pub(super) fn merge(mut services: Vec<Service>, options: &Options) -> Result<Service, Fault> {
        if services.len() == 1 {
            return Ok(services.remove(0));
        }
        let revisions = services.iter().map(Service::compile_typical).collect::<Result<Vec<_>, _>>()?;
        let leads = |(service, revision): (&Service, &RevisionSpec)| {
            let first = revision.protocols().find(|spec| !spec.is_plain);
            first.is_some_and(|spec| spec.roles_with_code().next().is_some_and(|role| service.has_code(spec, role)))
        };
        let leader = services.iter().zip(&revisions).position(leads);
        let mut merged = services[leader.unwrap_or(0)].clone();
        for (_, service) in services.iter().enumerate().filter(|(at, _)| *at != leader.unwrap_or(0)) {
            merged.add(service, leader.is_some())?;
        }
        let mut sizeless = merged.compile()?.protocols().flat_map(|spec| spec.needs_sizes.clone()).collect::<Vec<_>>();
        sizeless.retain(|family| !options.sizes.contains_key(family));
        let whole = merged.compile_typical()?;
        for (service, revision) in services.iter().zip(&revisions) {
            service.check_agreement(revision, &whole, &sizeless)?;
        }
        merged.sources.is_service = true;
        Ok(merged)
    }

    /// Compiles the app with the test's settings. `signalled` are the roles for which the test has signals.
    pub(super) fn deploy(mut self, options: &Options, signalled: &BTreeSet<&str>) -> Result<Deployment, Fault> {
        let app = self.app().to_owned();
        let original = self.clone();
        let is_external = |role: &str| {
            let is_its = |spec: &RevisionSpec| spec.name() == options.app && spec.is_external(role);
            original.compile().is_ok_and(|revision| revision.protocols().any(is_its))
        };
        self.manifest.insert("schedules".to_owned(), Value::Array(Vec::new()));
        adapt(&mut self.manifest, &app, options, &is_external)?;
        for (name, keys) in workflows_mut(&mut self.manifest) {
            adapt(keys, &format!("{app}.{name}"), options, &is_external)?;
        }
        let off = options.patches_off.clone().unwrap_or_default();
        let mut revision = for_test(self.compile()?, &options.app, &off).map_err(|error| self.invalid(&error))?;
        let (mut parts, mut incomplete) = (None, BTreeMap::new());
        for spec in revision.protocols_mut() {
            if spec.name() == options.app {
                parts = Some(original.play(spec, options, signalled)?);
            }
            let missing: Vec<_> = spec.roles_with_code().filter(|role| !original.has_code(spec, role)).collect();
            if !missing.is_empty() {
                let mut fault = self.undefined_role(spec, missing[0]);
                // If the test sends the roles' messages as a client would, no other service has their code.
                if spec.name() != options.app || !missing.iter().all(|it| signalled.contains(it)) {
                    fault.message.extend(hints_for_services(spec, &missing, options));
                }
                fault.roles = spec.roles.iter().map(|role| role.name.clone()).collect();
                incomplete.insert(spec.name(), fault);
            }
        }
        // A team may test one of an app's protocols without the code for the others.
        let fatal = if parts.is_some() { incomplete.get(&options.app) } else { incomplete.values().next() };
        if let Some(fault) = fatal {
            return Err(fault.clone());
        }
        Ok(Deployment { revision: Arc::new(revision.with_recovery_tables()), parts, incomplete })
    }

    fn play(&self, spec: &mut RevisionSpec, options: &Options, signalled: &BTreeSet<&str>) -> Result<Parts, Fault> {
        let is_played = |role: &str| options.play.iter().any(|name| declared_name(name) == role);
        let own = spec.roles_with_code().filter(|role| self.has_code(spec, role) && !is_played(role));
        let own: Vec<String> = own.map(str::to_owned).collect();
        let is_shared = self.sources.is_service || spec.roles_with_code().any(|role| !self.has_code(spec, role));
        // Services agree on the protocol's first role as that which returns the result.
        let leader = spec.roles_with_code().next().filter(|_| is_shared).map(str::to_owned);
        let result_role = leader.iter().chain([&spec.result_role]).chain(&own).find(|role| own.contains(role)).cloned();
        if let Some(role) = result_role.filter(|_| is_shared || !options.play.is_empty()) {
            spec.result_role = role;
        }
        Parts::assign(spec, &own.into_iter().collect(), signalled, options)
    }

    fn compile(&self) -> Result<RevisionSpec, Fault> {
        let read = simulated::reader(&self.sources.protocol, &self.sources.sources);
        partial_revision(&Value::Object(self.manifest.clone()).to_string(), read).map_err(|error| self.invalid(&error))
    }

    /// Compiles it without its counts if that is possible, because the cluster compares the machines of services at such sizes.
    fn compile_typical(&self) -> Result<RevisionSpec, Fault> {
        let remove_counts = |keys: &mut Keys| {
            let roles = keys.get_mut("roles").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
            for settings in roles.filter_map(Value::as_object_mut) {
                settings.remove("count");
            }
        };
        let mut typical = self.clone();
        remove_counts(&mut typical.manifest);
        for (_, keys) in workflows_mut(&mut typical.manifest) {
            remove_counts(keys);
        }
        typical.compile().or_else(|_| self.compile())
    }

    fn invalid(&self, error: &str) -> Fault {
        self.fault(format!("app `{}` is invalid: {error}", self.app()))
    }

    fn fault(&self, message: String) -> Fault {
        let mut fault = Fault::new(Kind::InvalidApp, message);
        fault.culprit = Some(self.app().to_owned());
        fault
    }

    /// The manifest's settings of the roles of a protocol. Without any, it has code for all.
    fn roles(&self, spec: &RevisionSpec) -> Option<&Keys> {
        let workflow = self.manifest.get("workflows").and_then(|all| all.get(&spec.workflow)?.as_object());
        workflow.unwrap_or(&self.manifest).get("roles")?.as_object()
    }

    fn has_code(&self, spec: &RevisionSpec, role: &str) -> bool {
        self.roles(spec).is_none_or(|roles| roles.get(role).is_some_and(|settings| settings["external"] != true))
    }

    /// Tests may match this text, so further hints only follow it.
    fn undefined_role(&self, spec: &RevisionSpec, role: &str) -> Fault {
        self.invalid(&format!(
            "the app does not define role `{role}` of protocol `{}`\n\
             hint: give it code, or declare it as external if clients send its messages",
            spec.network.name
        ))
    }

    /// Adds the roles and limits of another service.
    fn add(&mut self, other: &Service, is_leading: bool) -> Result<(), Fault> {
        let mut twice = add_roles(&mut self.manifest, &other.manifest, is_leading);
        for (name, keys) in workflows_mut(&mut self.manifest).filter(|(_, keys)| keys.contains_key("protocol")) {
            let theirs = other.manifest.get("workflows").and_then(|all| all.get(name)?.as_object());
            twice.extend(theirs.into_iter().flat_map(|theirs| add_roles(keys, theirs, is_leading)));
        }
        if let Some(Value::Object(mut limits)) = other.manifest.get("limits").cloned() {
            limits.extend(self.manifest.get("limits").and_then(Value::as_object).cloned().unwrap_or_default());
            self.manifest.insert("limits".to_owned(), limits.into());
        }
        let Some(role) = twice.first() else { return Ok(()) };
        Err(self.fault(format!("two services of app `{}` have code for the role `{role}`", self.app())))
    }

    /// Fails if the cluster would not give the roles of this service, whose own revision is `own`, to its workers, or if it has
    /// a count for one of the `sizeless` families.
    fn check_agreement(&self, own: &RevisionSpec, whole: &RevisionSpec, sizeless: &[String]) -> Result<(), Fault> {
        for spec in own.protocols().filter(|spec| !spec.is_plain) {
            let Some(shared) = whole.protocols().find(|it| it.workflow == spec.workflow) else { continue };
            let expected = shared.machines_in(&shared.network);
            for (role, machine) in spec.machines_in(&spec.network).iter().filter(|(role, _)| self.has_code(spec, role))
            {
                let count = self.roles(spec).and_then(|roles| roles.get(role)?.get("count"));
                if let Some(count) = count.filter(|_| sizeless.contains(role)) {
                    return Err(self.fault(format!(
                        "the `count` of `{role}` has no effect, because its service does not lead app `{}`\n\
                         hint: write `role {role}[{count}]` in the protocol",
                        self.app()
                    )));
                }
                if expected.get(role) != Some(machine) {
                    return Err(self.fault(format!(
                        "the services of app `{}` disagree on the protocol of role `{role}`\n\
                         hint: give each the same protocol file, with the sizes and external roles in it, as in `role NAME[3]` and \
                         `role NAME external`",
                        self.app()
                    )));
                }
            }
        }
        Ok(())
    }
}

/// The lines that say how to test an app whose `missing` roles belong to other services.
fn hints_for_services(spec: &RevisionSpec, missing: &[&str], options: &Options) -> Vec<String> {
    let (terms, mut lines) = (&options.terms.playing, Vec::new());
    if missing.len() > 1 || spec.name() != options.app {
        let noun = if missing.len() == 1 { "role" } else { "roles" };
        lines.push(format!("\nhint: `{}` has no code for the {noun} `{}`", spec.name(), missing.join("`, `")));
    }
    if spec.name() == options.app && !terms.role.is_empty() {
        let option = terms.role(missing[0]);
        lines.push(format!("\nhint: to test without another service's code, play its roles: {option}"));
    }
    if !terms.services.is_empty() {
        lines.push(format!("\nhint: to run the code of several services together, {}", terms.services));
    }
    lines
}

fn workflows_mut(manifest: &mut Keys) -> impl Iterator<Item = (&String, &mut Keys)> {
    let workflows = manifest.get_mut("workflows").and_then(Value::as_object_mut).into_iter().flatten();
    workflows.filter_map(|(name, keys)| Some((name, keys.as_object_mut()?)))
}

/// Adds another service's roles of one protocol, and returns those for which both have code.
fn add_roles(keys: &mut Keys, other: &Keys, is_leading: bool) -> Vec<String> {
    let Some(roles) = keys.get_mut("roles").and_then(Value::as_object_mut) else { return Vec::new() };
    let mut twice = Vec::new();
    for (name, settings) in other.get("roles").and_then(Value::as_object).into_iter().flatten() {
        let is_external = settings["external"] == true;
        if roles.contains_key(name) {
            twice.extend((!is_external).then(|| name.clone()));
        } else if !(is_leading && is_external) {
            let mut settings = settings.as_object().cloned().unwrap_or_default();
            settings.retain(|key, _| !(is_leading && key == "count"));
            roles.insert(name.clone(), settings.into());
        }
    }
    twice
}

/// Changes the settings of an app or a workflow for the test.
fn adapt(keys: &mut Keys, name: &str, options: &Options, is_external: &dyn Fn(&str) -> bool) -> Result<(), Fault> {
    // With durable messages the cluster reports each one. An eviction would be a replay that the test did not ask for.
    keys.insert("durable_messages".to_owned(), true.into());
    keys.insert("evict_after_ms".to_owned(), 0.into());
    let Some(roles) = keys.get_mut("roles").and_then(Value::as_object_mut).filter(|_| name == options.app) else {
        return Ok(());
    };
    for family in options.play.iter().map(|name| declared_name(name)) {
        if let Some(settings) = roles.get_mut(family).and_then(Value::as_object_mut) {
            settings.retain(|key, _| key == "count" || key == "external");
        }
    }
    for (family, size) in &options.sizes {
        if !roles.contains_key(family) {
            let is_external = is_external(family);
            if is_external || options.play.iter().chain(options.choices.0.keys()).any(|it| declared_name(it) == family)
            {
                roles.insert(family.clone(), json!({"external": is_external}));
            }
        }
        let Some(settings) = roles.get_mut(family).and_then(Value::as_object_mut) else {
            let known = roles.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            let problem = format!("a size is given for `{family}`, but the roles of app `{name}` are {known}");
            return Err(Fault::new(Kind::Usage, problem));
        };
        settings.insert("count".to_owned(), (*size).into());
    }
    Ok(())
}
