//! The directives in which a script acts as the leader for attached workers. Every trial passes.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::command::{Adoption, Command, Rebind, Start};
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::revision::attached::{RunId, Service};
use rekindle_model::session::Session;
use rekindle_model::session::binding::Pin;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::views::runs::{Run, releases};
use rekindle_statemachine::views::successors::destination;

use super::Script;
use super::commands::{required, revision};
use crate::arguments::Arguments;
use crate::rules::flow::cluster::start;

const APP: &str = "shop";

fn commands(changes: Vec<Rebind>) -> Vec<Command> {
    changes.into_iter().map(|change| Command::Rebind(Box::new(change))).collect()
}

impl Script {
    /// The trace lists the workers that may run each session afterwards.
    pub(super) fn lead_workers(&mut self, directive: &str, arguments: &mut Arguments<'_>) -> String {
        let id = arguments.session();
        let mut lines = Vec::new();
        let planned = match directive {
            "attach" => self.attach(arguments),
            "detach" => {
                let service = self.workers.remove(&required(arguments, "name")).expect("a worker");
                let machine = &self.fixture.machine;
                let mut planned =
                    commands(releases(machine.state().apps(), machine.index(), |it| Some(it.run) == service.run));
                planned.push(self.observe(None));
                planned
            }
            "run" => {
                let start = start(&id.0, &arguments.word("key").unwrap_or_default(), 0);
                let pin = Some(Box::new(self.pin(id, arguments)));
                vec![Command::Start(Box::new(Start { app: APP.to_owned(), pin, ..start }))]
            }
            "attend" => {
                let machine = &self.fixture.machine;
                let run = Run {
                    apps: machine.state().apps(),
                    index: machine.index(),
                    services: &self.services(),
                    pin: &self.pin(id, arguments),
                };
                lines.extend(run.abandoned().iter().map(|id| format!("names {id}\n")));
                commands(run.claims())
            }
            "follow" => self.follow(self.session(&id)).unwrap_or_default(),
            _ => Vec::new(),
        };
        for command in planned {
            let trace = self.apply(EntryCommand::Engine(command));
            assert!(trace.starts_with("reply"), "{trace}");
        }
        lines.extend(self.fixture.machine.state().apps().loaded_sessions().map(|it| self.admitted(it)));
        if lines.is_empty() { "no sessions\n".to_owned() } else { lines.concat() }
    }

    fn services(&self) -> Vec<Arc<Service>> {
        self.workers.values().cloned().collect()
    }

    fn attach(&mut self, arguments: &mut Arguments<'_>) -> Vec<Command> {
        let roles = BTreeSet::from_iter(arguments.word("role"));
        let spec = revision("", arguments).into_attached(&arguments.word("as").unwrap_or_default(), &roles);
        let run = arguments.flag("run").then_some(RunId(self.fixture.time));
        let service = Arc::new(Service { run, ..Service::of(&spec) });
        let spec = Arc::new(if run.is_some() { spec.into_run() } else { spec });
        let mut planned = Vec::from_iter(service.has_role("shop").then_some(Command::Deploy(spec)));
        planned.push(self.observe(Some(&service)));
        self.workers.insert(required(arguments, "name"), service);
        planned
    }

    fn observe(&self, new: Option<&Arc<Service>>) -> Command {
        let mut rollout = self.fixture.machine.state().apps().rollout(APP).cloned().unwrap_or_default();
        let mut services = self.services();
        services.extend(new.cloned());
        rollout.observe(&services, EntryTime(self.fixture.time));
        Command::Rollout(APP.to_owned(), Box::new(rollout))
    }

    fn pin(&self, root: SessionId, arguments: &mut Arguments<'_>) -> Pin {
        let service = &self.workers[&required(arguments, "name")];
        let revision =
            self.fixture.machine.state().apps().revisions().find(|(_, it)| service.leads(&it.spec)).map(|it| it.0);
        let run = service.run.expect("a run");
        Pin { run, root, app: APP.to_owned(), roles: service.roles.clone(), revision, is_held: true }
    }

    fn follow(&self, session: &Session) -> Option<Vec<Command>> {
        let apps = self.fixture.machine.state().apps();
        let (revision, to) =
            destination(apps, session, (&self.services(), &<_>::default()), EntryTime(self.fixture.time))?;
        let epoch = session.placement.epoch;
        let rebind = Rebind { session: session.generation, from: session.binding.clone(), to, tried_at: Some(epoch) };
        let network = apps.spec_of(session).network.clone();
        let adoption = Adoption { session: session.generation, tried_at: (epoch, session.revision), revision, network };
        Some(vec![Command::Rebind(Box::new(rebind)), Command::Adopt(Box::new(adoption))])
    }

    fn admitted(&self, session: &Session) -> String {
        let spec = self.fixture.machine.state().apps().spec_of(session);
        let runs_a_role = |service| spec.roles_with_code().any(|role| session.binding.admits(service, spec, role));
        let names: Vec<_> = self.workers.iter().filter(|(_, it)| runs_a_role(it)).map(|(name, _)| &**name).collect();
        format!("{}: [{}]\n", session.id, names.join(", "))
    }
}
