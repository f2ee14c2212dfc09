//! What all runs of a test share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::FromWorker;
use serde_json::{Map, Value};

use super::faults::{Fault, Kind};
use super::link::{Incoming, Link, unreadable};
use super::messages::{Options, Request, Signal, Sources};
use crate::simulated::{self, World};

pub(super) struct Plan {
    pub(super) options: Options,
    /// The app or workflow that the session runs.
    pub(super) target: Arc<RevisionSpec>,
    pub(super) signals: Vec<Scripted>,
    apps: Vec<Arc<RevisionSpec>>,
    input: Payload,
}

#[derive(Clone)]
pub(super) struct Scripted {
    pub(super) role: Option<String>,
    pub(super) name: String,
    pub(super) after_ms: u64,
    payload: Payload,
}

impl Scripted {
    /// The cluster buffers the signal until it can be received.
    pub(super) fn send(&self, world: &mut World) -> Result<(), Fault> {
        match &self.role {
            Some(role) => world.signal(role.clone(), self.name.clone(), self.payload.clone())?,
            None => world.send(self.name.clone(), self.payload.clone()),
        }
        Ok(())
    }
}

impl Plan {
    /// Reads the test's requests, and checks them before any role runs. The plans after the first have patches off.
    pub(super) fn receive(link: &mut Link) -> Result<Vec<Self>, Fault> {
        let (mut manifests, mut signals) = (Vec::new(), Vec::new());
        let (options, data) = loop {
            match link.read()? {
                Incoming::Request(Request::Deploy(sources), manifest) => manifests.push((manifest, sources)),
                Incoming::Request(Request::Signal(Signal { role, name, after_ms, content_type }), data) => {
                    signals.push(Scripted { role, name, after_ms, payload: Payload { content_type, data } });
                }
                Incoming::Request(Request::Search(options), input) => break (*options, input),
                _ => return Err(unreadable("no search has begun")),
            }
        };
        if options.crash.is_some() && options.inject.is_some() {
            let problem = "`crash` and `kill` exclude each other: a kill may change the outcome, and a crash may not";
            return Err(Fault::new(Kind::Usage, problem.to_owned()));
        }
        if options.cancel && (options.crash.is_some() || options.inject.is_some()) {
            let problem = "`cancel` excludes `crash` and `kill`: the steps that a crash repeats would confuse the check of each run";
            return Err(Fault::new(Kind::Usage, problem.to_owned()));
        }
        let input = Payload { content_type: options.content_type.clone(), data };
        let plan = |options: Options| -> Result<Plan, Fault> {
            let apps = manifests.iter().map(|(manifest, sources)| compile(manifest, sources, &options));
            let apps = apps.collect::<Result<Vec<_>, _>>()?;
            let target = find_target(&apps, &options.app)?;
            Ok(Plan { options, target, signals: signals.clone(), apps, input: input.clone() })
        };
        let mut plans = vec![plan(options)?];
        // No session can have a combination that does not compile.
        plans.extend(plans[0].older_options().into_iter().filter_map(|options| plan(options).ok()));
        let messages = signals.iter().filter(|signal| signal.role.is_some());
        let distinct: BTreeMap<_, _> = messages.map(|signal| ((&signal.role, &signal.name), signal)).collect();
        for (key, signal) in distinct {
            let mut refusals = Vec::new();
            for plan in &mut plans {
                if let Err(refusal) = signal.send(&mut plan.start()?) {
                    plan.signals.retain(|it| (&it.role, &it.name) != key);
                    refusals.push(refusal);
                }
            }
            if refusals.len() == plans.len() {
                return Err(refusals.swap_remove(0));
            }
        }
        Ok(plans)
    }

    /// The options for sessions of earlier releases. The test's crashes and checks describe only the newest.
    fn older_options(&self) -> Vec<Options> {
        let (own, source) = (&self.options, &self.target.source);
        let program = (own.patches_off.is_none() && !self.target.network.patches.is_empty()).then(|| source.load());
        let programs = program.into_iter().flatten();
        let older = |(number, off): (usize, BTreeSet<String>)| Options {
            patches_off: Some(off),
            seed: format!("{}/{number}/", own.seed),
            crash: None,
            inject: None,
            ..own.clone()
        };
        programs
            .flat_map(|it| it.patch_combinations(source.global_protocol.as_deref()))
            .enumerate()
            .map(older)
            .collect()
    }

    /// A new cluster, on which the session has started.
    pub(super) fn start(&self) -> Result<World, Fault> {
        let Options { app, session, start_ms, .. } = &self.options;
        World::start(&self.apps, (app.clone(), session.clone()), self.input.clone(), EntryTime(*start_ms))
            .map_err(|error| Fault::new(Kind::Usage, format!("{error:#}")))
    }

    pub(super) fn spec(&self, app: &str, workflow: &str) -> Option<&Arc<RevisionSpec>> {
        self.apps.iter().rfind(|spec| spec.app == app)?.workflow(workflow)
    }

    /// The name under which the test knows a role. That of a child session begins with the session's id.
    pub(super) fn name_of(&self, session: &str, role: &str) -> String {
        if session == self.options.session { role.to_owned() } else { format!("{session}/{role}") }
    }

    /// Fails if a role's frame names a peer or an app that does not exist.
    pub(super) fn check_names(&self, role: &str, spec: &RevisionSpec, header: &FromWorker) -> Result<(), Fault> {
        let (call, peer) = match header {
            FromWorker::Send { to, .. } => ("send", to),
            FromWorker::Receive { from: Some(from), .. } => ("receive", from),
            FromWorker::Call { app, .. } if !self.has_app(app) => {
                let option = &self.options.terms.apps;
                let problem =
                    format!("role `{role}` calls the app `{app}`, which the test does not have: pass {option}");
                return Err(Fault::new(Kind::Usage, problem));
            }
            _ => return Ok(()),
        };
        if spec.settings(peer).is_some() {
            return Ok(());
        }
        let roles = spec.network.declared().join(", ");
        let problem = format!("the protocol has no role `{peer}`; its roles are {roles}");
        Err(Fault::new(Kind::Protocol, format!("role `{role}` called `ctx.{call}`, but {problem}")))
    }

    fn has_app(&self, name: &str) -> bool {
        let parent = name.rsplit_once('.').map_or(name, |(app, _)| app);
        self.apps.iter().any(|spec| spec.app == name || spec.app == parent)
    }
}

fn find_target(apps: &[Arc<RevisionSpec>], name: &str) -> Result<Arc<RevisionSpec>, Fault> {
    let workflows = apps.iter().flat_map(|app| app.workflows.values().map(|workflow| &workflow.0));
    let startable: Vec<_> = apps.iter().filter(|app| app.workflows.is_empty()).chain(workflows).collect();
    startable.iter().rfind(|spec| spec.name() == name).map(|spec| Arc::clone(spec)).ok_or_else(|| {
        let names: Vec<_> = startable.iter().map(|spec| spec.name()).collect();
        Fault::new(Kind::Usage, format!("`{name}` is not a workflow\nhint: test one of {}", names.join(", ")))
    })
}

fn compile(manifest: &[u8], sources: &Sources, options: &Options) -> Result<Arc<RevisionSpec>, Fault> {
    let mut manifest: Map<String, Value> = serde_json::from_slice(manifest).map_err(unreadable)?;
    let app = manifest.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    manifest.insert("schedules".to_owned(), Value::Array(Vec::new()));
    adapt(&mut manifest, &app, options)?;
    for (name, workflow) in manifest.get_mut("workflows").and_then(Value::as_object_mut).into_iter().flatten() {
        if let Some(keys) = workflow.as_object_mut() {
            adapt(keys, &format!("{app}.{name}"), options)?;
        }
    }
    let patches = (options.app.as_str(), &options.patches_off.clone().unwrap_or_default());
    simulated::compile(&Value::Object(manifest).to_string(), &sources.protocol, &sources.sources, patches).map_err(
        |error| {
            let mut fault = Fault::new(Kind::InvalidApp, format!("app `{app}` is invalid: {error}"));
            fault.culprit = Some(app);
            fault
        },
    )
}

/// Changes the settings of an app or a workflow for the test.
fn adapt(keys: &mut Map<String, Value>, name: &str, options: &Options) -> Result<(), Fault> {
    // With durable messages the cluster reports each one. An eviction would be a replay that the test did not ask for.
    keys.insert("durable_messages".to_owned(), true.into());
    keys.insert("evict_after_ms".to_owned(), 0.into());
    let Some(roles) = keys.get_mut("roles").and_then(Value::as_object_mut).filter(|_| name == options.app) else {
        return Ok(());
    };
    for (family, size) in &options.sizes {
        let Some(settings) = roles.get_mut(family).and_then(Value::as_object_mut) else {
            let known = roles.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            let problem = format!("a size is given for `{family}`, but the roles of app `{name}` are {known}");
            return Err(Fault::new(Kind::Usage, problem));
        };
        settings.insert("count".to_owned(), (*size).into());
    }
    Ok(())
}
