//! Parses script directives into app commands.

use std::sync::Arc;

use rekindle_model::command::{
    Action, Adoption, Command, Move, Place, RelocationRequest, Restore, ResumeRepair, RewindRequest, ScheduleAction,
    ScheduleControl, SignalRequest, Start, StartChild, Tick, Transfer, Upgrade,
};
use rekindle_model::directive::Assignment;
use rekindle_model::ids::{EntryTime, Epoch, Generation, SessionId, SessionSecret};
use rekindle_model::interactions::inbox::{Delivery, callback_name};
use rekindle_model::report::Report;
use rekindle_model::revision::roles::{Hosting, ProtocolSource, RoleSettings};
use rekindle_model::revision::{Policy, RevisionId, RevisionSpec, Schedule};
use rekindle_model::rollback::rewind::{RepairOptions, Rewind, RewindOptions, Target};
use rekindle_model::session::Session;
use rekindle_model::session::placement::{Seat, Share, Stage};
use rekindle_model::session::saved::Saved;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::fit::fit;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_statemachine::rules::lifecycle::{moves, transfers};

use super::Script;
use crate::arguments::Arguments;
use crate::rules::flow::cluster::{spec, start};

/// The protocol of a `deploy` that gives none. A role named `manager` is external.
const PROTOCOL: &str = "global protocol Order(role shop, role bank, role manager) {
  charge() from shop to bank;
  ask() from shop to manager;
  approve() from manager to shop;
}";
const SCHEDULE: &str = "nightly";

fn app(arguments: &mut Arguments<'_>) -> String {
    arguments.word("app").unwrap_or_else(|| "shop".to_owned())
}

pub(super) fn required(arguments: &mut Arguments<'_>, name: &str) -> String {
    arguments.word(name).unwrap_or_else(|| panic!("{name}="))
}

/// `size` is the size of the family `worker`.
fn compile(source: &ProtocolSource, size: Option<u64>) -> Shared<Network> {
    let sizes = size.map(|size| ("worker".to_owned(), u16::try_from(size).expect("small"))).into_iter().collect();
    Shared::new(source.load().and_then(|it| it.compile_network(None, &sizes)).unwrap_or_else(|it| panic!("{it}")))
}

pub(super) fn revision(input: &str, arguments: &mut Arguments<'_>) -> RevisionSpec {
    let (main, text) = ("app.scr".to_owned(), if input.is_empty() { PROTOCOL } else { input }.to_owned());
    let source = ProtocolSource { files: [(main.clone(), text)].into(), main, ..<_>::default() };
    let network = compile(&source, arguments.number("size"));
    let settings = |name: &str| {
        let hosting = if name == "manager" { Hosting::External } else { Hosting::default() };
        RoleSettings { name: name.to_owned(), hosting, ..<_>::default() }
    };
    let (name, cron, timezone) = (SCHEDULE.to_owned(), "0 0 * * *".to_owned(), "UTC".to_owned());
    let schedule = Schedule {
        name,
        cron,
        timezone,
        input: Payload::default(),
        overlap: arguments.flag("overlap"),
        max_late_ms: arguments.number("max-late"),
    };
    // Each item of `unnamed=A_B` is the input of a schedule, which may be followed by `.HOUR`.
    let unnamed = |(position, item): (u32, &str)| {
        let (input, hour) = item.split_once('.').unwrap_or((item, "0"));
        let (name, cron) = (format!("schedule-{position}"), format!("0 {hour} * * *"));
        Schedule { name, cron, input: Payload::json(input), ..schedule.clone() }
    };
    let mut schedules: Vec<_> =
        (1..).zip(arguments.word("unnamed").unwrap_or_default().split_terminator('_')).map(unnamed).collect();
    schedules.extend(arguments.flag("schedule").then_some(schedule));
    let mut base = spec(arguments.number("max-concurrent"), <_>::default());
    base.max_concurrent_per_key = arguments.number("max-per-key");
    RevisionSpec {
        app: app(arguments),
        roles: network.declared().into_iter().map(settings).collect(),
        result_role: network.declared()[0].to_owned(),
        command: vec![format!("worker-{}", arguments.number("version").unwrap_or(1))],
        keep_ms: arguments.number("keep").unwrap_or(base.keep_ms),
        max_queued: arguments.number("max-queued").unwrap_or(base.max_queued),
        spread: arguments.flag("spread").then(|| "host".to_owned()),
        schedules,
        max_restarts: arguments.number("max-restarts").map_or(base.max_restarts, |it| it.try_into().expect("a count")),
        widens: arguments.flag("widen"),
        restarts_all: arguments.flag("all-for-one"),
        policies: arguments.word("nondeterministic").map(|role| (role, Policy::Checkpoint)).into_iter().collect(),
        network,
        source,
        ..base
    }
}

impl Script {
    pub(super) fn command(&self, directive: &str, input: &str, arguments: &mut Arguments<'_>) -> Command {
        let (id, payload) = (arguments.session(), Payload::json("1"));
        let control = |action| Command::Control { id: id.clone(), action, reason: String::new() };
        match directive {
            "deploy" => {
                let spec = revision(input, arguments);
                Command::Deploy(Arc::new(if arguments.flag("without-table") {
                    spec
                } else {
                    spec.with_recovery_tables()
                }))
            }
            "register" => {
                let version = required(arguments, "as");
                Command::Deploy(Arc::new(revision(input, arguments).into_attached(&version, &<_>::default())))
            }
            "promote" => Command::Promote(self.numbered_revision(arguments)),
            "delete-app" => Command::DeleteApp { app: app(arguments) },
            "start" => Command::Start(Box::new(Start {
                app: app(arguments),
                delay_ms: arguments.number("delay").unwrap_or(0),
                timeout_ms: arguments.number("timeout"),
                host: arguments.word("on").map(|agent| self.host(agent)),
                ..start(&id.0, &arguments.word("key").unwrap_or_default(), 0)
            })),
            // A start that names the latest revision, and may reuse a finished id.
            "start-or-signal" => {
                let (revision, latest) =
                    self.fixture.machine.state().apps().latest(&app(arguments)).expect("a deployed app");
                let name = required(arguments, "name");
                Command::Start(Box::new(Start {
                    app: latest.spec.app.clone(),
                    network: Some((revision, latest.spec.network.clone())),
                    signal: Some(Box::new(Delivery { name, payload, ..<_>::default() })),
                    reuses_finished: true,
                    ..start(&id.0, "", 0)
                }))
            }
            "signal" => {
                let (role, label) = (required(arguments, "role"), required(arguments, "label"));
                let question = arguments.number("question");
                Command::Signal(Box::new(SignalRequest { id, role, label, payload, question }))
            }
            "send" => {
                let (name, question) = (required(arguments, "name"), arguments.number("question"));
                Command::Send { id, delivery: Box::new(Delivery { name, payload, question, ..<_>::default() }) }
            }
            "callback" => Command::Callback { id, name: callback_name(&required(arguments, "token")), payload },
            "cancel" => control(Action::Cancel),
            "terminate" => control(Action::Terminate),
            "pause" => control(Action::Pause),
            "resume" => match arguments.word("confirm") {
                Some(name) => {
                    let (undone, choices, confirmed) = (Vec::new(), <_>::default(), vec![name]);
                    Command::ResumeRepair(Box::new(ResumeRepair { id, undone, choices, confirmed, undo: Vec::new() }))
                }
                None => control(Action::Resume),
            },
            "upgrade" => control(Action::Upgrade),
            "delete" => control(Action::Delete),
            "expire" => Command::Expire,
            "tick" => {
                let at = EntryTime(arguments.number("at").expect("at="));
                let (app, schedule) = (app(arguments), arguments.word("name").unwrap_or_else(|| SCHEDULE.to_owned()));
                Command::Tick(Box::new(Tick { app, schedule, at, id, seed: [0; 16] }))
            }
            "schedule" => {
                let schedule = arguments.word("name").unwrap_or_default();
                let action = match required(arguments, "action").as_str() {
                    "set" => super::schedules::set(&schedule, arguments),
                    "delete" => ScheduleAction::Delete,
                    "pause" => ScheduleAction::Pause,
                    "resume" => ScheduleAction::Resume,
                    _ => ScheduleAction::Start { id, seed: [0; 16], apps: String::new(), at: None },
                };
                Command::Schedule(Box::new(ScheduleControl { app: app(arguments), schedule, action }))
            }
            "vacated" => {
                let last = *self.names.iter().rfind(|(_, name)| **name == id).expect("a session").0;
                Command::Vacated(last, self.host(required(arguments, "on")))
            }
            "checkpoint" => Command::Checkpoint { id, role: arguments.word("role") },
            "restart" | "move" => {
                let last = *self.names.iter().rfind(|(_, name)| **name == id).expect("a session").0;
                let generation = arguments.number("generation").map_or(last, Generation);
                let (role, to) = (required(arguments, "role"), arguments.word("to").map(|agent| self.host(agent)));
                Command::Relocate(Box::new(RelocationRequest { id, generation, role, to }))
            }
            _ => self.about_unfinished(directive, input, &id, arguments),
        }
    }

    /// Builds the commands that the leader or an agent derives from the state of a session.
    fn about_unfinished(&self, directive: &str, input: &str, id: &SessionId, arguments: &mut Arguments<'_>) -> Command {
        let session = self.session(id);
        let (generation, spec) = (session.generation, self.fixture.machine.state().apps().spec_of(session));
        match directive {
            "wake" => Command::Wake { session: generation, host: arguments.word("on").map(|it| self.host(it)) },
            "report" => Command::Report(Report {
                session: generation,
                epoch: arguments.number("epoch").map_or(session.placement.epoch, Epoch),
                sequence: arguments.number("sequence").unwrap_or(Assignment::from(session).sequence + 1),
                records: input.lines().map(|line| self.record(id, line)).collect(),
            }),
            "resize" => {
                let (revision, network) = self.compile_latest(&spec.app, arguments);
                Command::Reshape { id: id.clone(), revision, network }
            }
            "adopt" => Command::Adopt(Box::new(self.adoption(session, arguments))),
            "transfer" => {
                let (host, waits) =
                    (arguments.word("on").map(|it| self.host(it)), arguments.flag("same-waits").then(Vec::new));
                let (adoption, other) = (self.adoption(session, arguments), arguments.word("and"));
                let transfer = |session: &Session| {
                    let tried_at = (session.placement.epoch, session.revision);
                    let adoption = Adoption { session: session.generation, tried_at, ..adoption.clone() };
                    let upgrade = Upgrade::Adopt { adoption, rebind: None };
                    Transfer { host: host.clone(), ..transfers::prepare(upgrade, session, waits.clone()) }
                };
                let other = other.map(|id| transfer(self.session(&SessionId(id))));
                Command::Transfer(std::iter::once(transfer(session)).chain(other).collect())
            }
            "evolve" => self.evolve(session, arguments),
            "start-child" => {
                let child = session.children.sized().next().expect("a requested child");
                let network = Ok(self.compile_latest(&child.app, arguments));
                Command::StartChild(Box::new(StartChild { parent: generation, id: child.id.clone(), network }))
            }
            "place" => {
                // `roles=(bank,west)`
                let share = |pair: &[String]| Share {
                    host: self.host(pair[1].clone()),
                    address: format!("{}:1", pair[1]),
                    token: SessionSecret::new([7; 32]),
                    seats: [Seat { role: self.role(id, &pair[0]), copy: 0 }].into(),
                };
                let shares = arguments.words("roles").chunks(2).map(share).collect();
                let (planned_for, home) =
                    ((session.placement.epoch, session.revision), self.host(required(arguments, "home")));
                Command::Place(Box::new(Place { session: generation, planned_for, home, shares }))
            }
            "delegation" => {
                let stage = match required(arguments, "stage").as_str() {
                    "leaving" => Stage::Leaving,
                    "closing" => Stage::Closing,
                    _ => Stage::Ended,
                };
                Command::Delegation(session.placement.delegations()[0].id(generation), stage)
            }
            "restore" => Command::Restore(Box::new(Restore {
                id: SessionId(required(arguments, "as")),
                revision: session.revision,
                timeout_ms: None,
                labels: <_>::default(),
                saved: Saved::of(session, spec).expect("a session that can be copied"),
            })),
            "rewind" => {
                let target = Target { role: self.role(id, &required(arguments, "role")), step: arguments.word("step") };
                let rewind = Rewind { target: Some(target), ..Rewind::default() };
                Command::Rewind(Box::new(RewindRequest { id: id.clone(), rewind }))
            }
            "repair" => {
                let line = vec![(self.role(id, &required(arguments, "role")), arguments.number("to").expect("to="))];
                let repair = Some(RepairOptions { line, ..<_>::default() });
                let options = Some(Box::new(RewindOptions { repair, ..<_>::default() }));
                Command::Rewind(Box::new(RewindRequest {
                    id: id.clone(),
                    rewind: Rewind { options, ..<_>::default() },
                }))
            }
            other => panic!("unknown directive `{other}`"),
        }
    }

    fn adoption(&self, session: &Session, arguments: &mut Arguments<'_>) -> Adoption {
        Adoption {
            session: session.generation,
            tried_at: (arguments.number("epoch").map_or(session.placement.epoch, Epoch), session.revision),
            revision: self.numbered_revision(arguments),
            network: self.fixture.machine.state().apps().spec_of(session).network.clone(),
        }
    }

    /// Moves the session to the latest revision, with the patch `off=` turned off.
    fn evolve(&self, session: &Session, arguments: &mut Arguments<'_>) -> Command {
        let apps = self.fixture.machine.state().apps();
        let (spec, epoch) = (apps.spec_of(session), arguments.number("epoch").map_or(session.placement.epoch, Epoch));
        let (revision, latest) = apps.latest(&spec.app).expect("a deployed app");
        let program =
            latest.spec.source.load().expect("valid").with_patches_off(arguments.word("off").into_iter().collect());
        let network = program.compile_network(None, &<_>::default()).expect("valid");
        let (old, past) = (session.network(spec), moves::past(session, spec));
        let fit = fit(old, &network.renumbered(old), &past).expect("it fits");
        let places = moves::places(&past, &fit);
        Command::Move(Box::new(Move {
            id: session.id.clone(),
            tried_at: (session.generation, epoch, session.revision),
            revision,
            network: Some(Shared::new(network)),
            places,
            versions: <_>::default(),
            resize: None,
            doubt: fit.doubt.map_or_default(|doubt| doubt.to_string()),
        }))
    }

    fn numbered_revision(&self, arguments: &mut Arguments<'_>) -> RevisionId {
        let number = arguments.number("revision").expect("revision=");
        self.fixture.machine.state().apps().revisions().find(|(_, it)| it.number == number).expect("a revision").0
    }

    fn compile_latest(&self, app: &str, arguments: &mut Arguments<'_>) -> (RevisionId, Shared<Network>) {
        let (id, latest) = self.fixture.machine.state().apps().latest(app).expect("a deployed app");
        (id, compile(&latest.spec.source, arguments.number("size")))
    }

    pub(super) fn network(&self, id: &SessionId) -> &Network {
        let session = self.session(id);
        session.network(self.fixture.machine.state().apps().spec_of(session))
    }

    pub(super) fn role(&self, id: &SessionId, name: &str) -> RoleId {
        self.network(id).role(name).unwrap_or_else(|| panic!("no role `{name}`"))
    }
}
