//! Scripts with expected traces for the commands of applications, in `testdata/rules/`. `make bless` regenerates the traces.
//!
//! Each directive is one entry, 10 ms after the previous one unless it has `time=`. The app is `shop` and the session is `s1`, unless
//! `app=` or `session=` says otherwise. The agents `east` and `west` hold leases from the start.

mod commands;
mod records;
mod schedules;
mod traces;
mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;

use datadriven::TestCase;
use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::{AgentId, AgentInstance, Generation, SessionId, StoreId};
use rekindle_model::revision::attached::Service;
use rekindle_model::session::Session;
use rekindle_state::entry::EntryCommand;

use crate::arguments::Arguments;
use crate::fixture::Fixture;

#[test]
fn every_script_has_its_trace() {
    let mut scripts = 0;
    datadriven::walk("testdata/rules", |file| {
        let mut script = Script::default();
        for agent in ["east", "west"] {
            let register = script.register(AgentId(agent.to_owned()));
            script.fixture.apply(register);
        }
        file.run(|case| script.run(case));
        scripts += 1;
    });
    assert!(scripts > 0, "the scripts are missing");
}

#[derive(Default)]
struct Script {
    fixture: Fixture,
    /// The last instance of each agent.
    instances: BTreeMap<AgentId, AgentInstance>,
    /// The id of every session so far.
    names: BTreeMap<Generation, SessionId>,
    /// Set by the directive `watch`: the traces include the events for watchers.
    watches: bool,
    /// The attached workers, by name.
    workers: BTreeMap<String, Arc<Service>>,
}

impl Script {
    fn run(&mut self, case: &mut TestCase) -> String {
        let (directive, input) = (case.directive.clone(), case.input.clone());
        let mut arguments = Arguments(case);
        let text = if directive == "show" {
            self.show(&arguments.session())
        } else if directive == "books" {
            self.books(&arguments.session())
        } else if directive == "protocols" {
            self.protocols(&commands::required(&mut arguments, "app"))
        } else if directive == "schedules" {
            self.schedules()
        } else if directive == "watch" {
            self.watches = true;
            "watching\n".to_owned()
        } else {
            self.fixture.time = arguments.number("time").unwrap_or(self.fixture.time + 10);
            match directive.as_str() {
                "restart-agent" => {
                    let command = self.register(arguments.agent());
                    self.apply(command)
                }
                "attach" | "detach" | "run" | "attend" | "follow" | "workers" => {
                    self.lead_workers(&directive, &mut arguments)
                }
                _ => self.apply(EntryCommand::Engine(self.command(&directive, &input, &mut arguments))),
            }
        };
        case.expect_empty().expect("known arguments");
        text
    }

    /// A new instance ends the lease of the one before.
    fn register(&mut self, agent: AgentId) -> EntryCommand {
        let instance = AgentInstance(self.instances.get(&agent).map_or(1, |last| last.0 + 1));
        self.instances.insert(agent.clone(), instance);
        let address = format!("{agent}:1");
        EntryCommand::RegisterAgent { agent, instance, address, store: StoreId::NONE, traits: <_>::default() }
    }

    fn host(&self, agent: String) -> Host {
        let agent = AgentId(agent);
        Host { instance: self.instances[&agent], agent }
    }

    fn session(&self, id: &SessionId) -> &Session {
        self.fixture.machine.state().apps().find_loaded(id).expect("an unfinished session")
    }
}
