//! Reads and validates what all runs of a test share (apps, input, signals and options), and starts each run's simulated cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::ids::EntryTime;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Participant, declared_name};
use rekindle_wire::frames::FromWorker;

use super::faults::{Fault, Kind};
use super::link::{Incoming, Link, unreadable};
use super::messages::{Options, Request, Signal};
use super::parts::{self, Parts, Supplies, Supply};
use super::services::Service;
use crate::simulated::World;

pub(super) struct Plan {
    pub(super) options: Options,
    /// The app or workflow that the session runs.
    pub(super) target: Arc<RevisionSpec>,
    pub(super) signals: Vec<Scripted>,
    pub(super) parts: Parts,
    apps: Vec<Arc<RevisionSpec>>,
    /// See [`Deployment::incomplete`](super::services::Deployment::incomplete).
    incomplete: BTreeMap<String, Fault>,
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
        let (mut apps, mut signals, mut supplies) = (Vec::<Vec<Service>>::new(), Vec::new(), Supplies::new());
        let (options, data) = loop {
            match link.read()? {
                Incoming::Request(Request::Deploy(sources), manifest) => {
                    let is_service = sources.is_service;
                    let service = Service::parse(&manifest, sources)?;
                    match apps.iter_mut().find(|app| is_service && app[0].app() == service.app()) {
                        Some(app) => app.push(service),
                        None => apps.push(vec![service]),
                    }
                }
                Incoming::Request(Request::Payload { role, label, is_computed, content_type }, data) => {
                    let supply =
                        if is_computed { Supply::Function } else { Supply::Value(Payload { content_type, data }) };
                    supplies.insert((role, label), supply);
                }
                Incoming::Request(Request::Signal(Signal { role, name, after_ms, content_type }), data) => {
                    signals.push(Scripted { role, name, after_ms, payload: Payload { content_type, data } });
                }
                Incoming::Request(Request::Search(options), input) => break (*options, input),
                _ => return Err(unreadable("no search has begun")),
            }
        };
        check_combination(&options)?;
        let apps = apps.into_iter().map(|app| Service::merge(app, &options)).collect::<Result<Vec<_>, _>>()?;
        // An SDK takes the name of a role that the app does not declare for the name of a signal.
        let senders = signals.iter().map(|signal| signal.role.as_deref().unwrap_or(&signal.name));
        let signalled = senders.map(declared_name).collect();
        let input = Payload { content_type: options.content_type.clone(), data };
        let plan = |options: Options| -> Result<Plan, Fault> {
            let (mut revisions, mut parts, mut incomplete) = (Vec::new(), Parts::default(), BTreeMap::new());
            for app in &apps {
                let deployment = app.clone().deploy(&options, &signalled)?;
                revisions.push(deployment.revision);
                parts = deployment.parts.unwrap_or(parts);
                incomplete.extend(deployment.incomplete);
            }
            parts.supplies.clone_from(&supplies);
            let (target, signals, input) = (find_target(&revisions, &options.app)?, signals.clone(), input.clone());
            Ok(Plan { options, target, signals, parts, apps: revisions, incomplete, input })
        };
        let mut plans = vec![plan(options)?];
        // No session can have a combination that does not compile.
        plans.extend(plans[0].older_options().into_iter().filter_map(|options| plan(options).ok()));
        // A test that selects patches may share its payloads with tests of the other combinations.
        if plans[0].options.patches_off.is_none() || plans[0].target.network.patches.is_empty() {
            let variants: Vec<_> = plans.iter().map(|plan| &*plan.target).collect();
            parts::check_labels(&variants, &supplies, &plans[0].options.choices)?;
        }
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

    /// The roles and members that the test plays.
    pub(super) fn played(&self) -> impl Iterator<Item = (RoleId, &Participant)> {
        let network = &self.target.network;
        network.role_ids().zip(&network.roles).filter(|(_, machine)| self.parts.has(&machine.name))
    }

    /// A new cluster, on which the session has started.
    pub(super) fn start(&self) -> Result<World, Fault> {
        let Options { app, session, labels, start_ms, .. } = &self.options;
        World::start(
            &self.apps,
            (app.clone(), session.clone()),
            self.input.clone(),
            labels.clone(),
            (EntryTime(*start_ms), self.options.scheduled_at_ms.map(EntryTime)),
        )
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
            FromWorker::Call { app, .. } => return self.incomplete.get(app).cloned().map_or(Ok(()), Err),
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

fn check_combination(options: &Options) -> Result<(), Fault> {
    let problem = if options.crash.is_some() && options.inject.is_some() {
        "`crash` and `kill` exclude each other: a kill may change the outcome, and a crash may not"
    } else if options.cancel && (options.crash.is_some() || options.inject.is_some()) {
        "`cancel` excludes `crash` and `kill`: the steps that a crash repeats would confuse the check of each run"
    } else if options.explore.is_some() && options.inject.is_some() {
        "`explore` excludes `kill`, whose event differs between the runs; select one run with `choices`"
    } else {
        return Ok(());
    };
    Err(Fault::new(Kind::Usage, problem.to_owned()))
}

fn find_target(apps: &[Arc<RevisionSpec>], name: &str) -> Result<Arc<RevisionSpec>, Fault> {
    let workflows = apps.iter().flat_map(|app| app.workflows.values().map(|workflow| &workflow.0));
    let startable: Vec<_> = apps.iter().filter(|app| app.workflows.is_empty()).chain(workflows).collect();
    startable.iter().rfind(|spec| spec.name() == name).map(|spec| Arc::clone(spec)).ok_or_else(|| {
        let names: Vec<_> = startable.iter().map(|spec| spec.name()).collect();
        Fault::new(Kind::Usage, format!("`{name}` is not a workflow\nhint: test one of {}", names.join(", ")))
    })
}
