//! Script tests with expected traces: one file and one test per rule in `testdata/legacy/`. `make bless` regenerates the
//! traces.
//!
//! A script about behaviour after the launch starts with `preamble`, so that it only shows what it tests. `launch.txt`
//! has the same steps in full.

mod commands;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use datadriven::TestCase;
use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::command::AgentReport;
use rekindle_legacy::session::{Phase, Role, Session};
use rekindle_model::cluster::tokens::Token;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, RequestId, SessionId, StoreId, TokenName};
use rekindle_model::reply::EntryReply;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;

use crate::arguments::Arguments;
use crate::compatibility::levels;
use crate::fixture::Fixture;
use crate::legacy::images::{EXAMPLE_PROTOCOL, image};
use crate::trace;

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run(stringify!($name));
            }
        )*

        #[test]
        fn every_script_is_a_test() {
            let listed = BTreeSet::from([$(stringify!($name).to_owned()),*]);
            let folder = std::fs::read_dir("testdata/legacy").expect("the folder of scripts");
            let files = folder.map(|entry| entry.expect("an entry").path());
            let scripts = files.filter(|file| file.extension().is_some_and(|extension| extension == "txt"));
            let found: BTreeSet<String> =
                scripts.map(|file| file.file_stem().unwrap_or_default().to_string_lossy().into_owned()).collect();
            assert_eq!(listed, found, "list each file of testdata/legacy/ in scripts.rs");
        }
    };
}

scripts! {
    acknowledgements
    agent_lost
    agent_known
    agent_replaced
    back_again
    backoff
    bad_host
    blobs
    budget
    budget_of_one_cause
    budget_spares_agents
    budget_spares_keepers
    cancel
    changed_code
    cannot_start
    certain_fault
    checkpoint_of_failed_role
    checkpoints
    complete
    cordon
    crash_alone
    crash_with_positions
    deadlock
    deadlock_done
    deadlock_one_for_one
    deadlock_room
    detached_agent
    done_outlives_its_agent
    done_role_rolled_back
    durable
    elsewhere
    ended_badly
    exhausted_agents
    failure_during_launch
    finish_while_asked
    flapping_host
    floors
    forgetting
    forgotten_floors
    held_by_an_earlier_recovery
    invalid
    last_agent_lost
    launch
    leader_change
    leave
    leave_full
    left_and_lost
    labels
    letting_go
    limits
    memory_lost_earlier
    mended
    moved
    names
    namespaces
    never_restart
    never_restart_elsewhere
    other_generation
    outputs
    outputs_covered
    question_changed
    limit_relief
    paused
    paused_by_operator
    placement
    refused
    relieved
    repeated_request
    restart_on_purpose
    resume_from_stable
    resume_without_states
    saved_role
    saved_session
    sayings
    scope_is_kept
    second_failure_gathering
    second_failure_restoring
    session_of_old
    stale_reports
    standstill
    standstill_fresh
    steps
    strategies
    tokens
    transfer
    transfer_aborted
}

fn run(name: &str) {
    let path = format!("testdata/legacy/{name}.txt");
    assert!(Path::new(&path).is_file(), "no script {path}");
    datadriven::walk(&path, |file| {
        let mut script = Script::default();
        file.run(|case| script.run(case));
        levels::record(name, &script.fixture.log);
    });
}

/// The protocol's events. Empty input means the protocol that `launch.txt` spells out.
fn events(input: &str) -> &str {
    if input.is_empty() { EXAMPLE_PROTOCOL } else { input }
}

#[derive(Default)]
struct Script {
    fixture: Fixture,
    /// By the protocol's name, without its digest.
    protocols: BTreeMap<String, Image>,
}

impl Script {
    fn run(&mut self, case: &mut TestCase) -> String {
        let directive = case.directive.clone();
        let input = case.input.clone();
        let mut arguments = Arguments(case);
        let text = match directive.as_str() {
            "preamble" => self.preamble(&input, &mut arguments),
            "acknowledge-all" => self.acknowledge_all(&mut arguments),
            "outstanding" => {
                let agent = arguments.agent();
                let orders = self.fixture.machine.legacy().outstanding(&agent);
                orders.map(|order| format!("{}\n", trace::order(&order, self.image(&order.session)))).collect()
            }
            "awaited" => trace::awaited(&self.fixture.awaited(), self.image(&SessionId("s1".to_owned()))),
            "show" => self.show(&mut arguments),
            "tokens" => {
                let view = self.fixture.machine.state().clone();
                let line = |(name, token): (&TokenName, &Token)| {
                    format!(
                        "{name} {:?} {:?} since {}\n",
                        token.access.permission, token.access.sessions, token.created
                    )
                };
                view.tokens().map(line).collect()
            }
            "agents" => {
                let machine = &self.fixture.machine;
                let line = |agent: &rekindle_model::cluster::agents::Agent| {
                    let shown = machine.agent_token(&agent.id).map(|token| format!(" token={}", token.0[0]));
                    let (id, instance, address, since) = (&agent.id, agent.instance, &agent.address, agent.registered);
                    format!("{id} instance={instance} {address} since {since}{}\n", shown.unwrap_or_default())
                };
                machine.state().agents().map(line).collect()
            }
            "leader-change" => {
                self.fixture.node = arguments.number("node").expect("node=");
                self.fixture.machine =
                    StateMachine::restore(&self.fixture.machine.state().snapshot()).expect("a snapshot restores");
                String::new()
            }
            "elsewhere" => {
                self.fixture.restore_into_new_cluster(arguments.number("node").expect("node="));
                String::new()
            }
            _ => self.entry(&directive, &input, &mut arguments),
        };
        case.expect_empty().expect("known arguments");
        text
    }

    /// Registers protocol `P` from the input and the named agents, and launches a session with the same arguments as
    /// `start`. The trace shows the placement of the roles.
    fn preamble(&mut self, input: &str, arguments: &mut Arguments<'_>) -> String {
        let image = image("P", events(input));
        self.protocols.insert(image.name.clone(), image.clone());
        self.step(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image }));
        for agent in arguments.words("agents") {
            let address = format!("{agent}:1");
            self.step(EntryCommand::RegisterAgent {
                agent: AgentId(agent),
                instance: AgentInstance(1),
                address,
                store: StoreId::NONE,
                traits: AgentProfile::default(),
            });
        }
        let start = self.start(arguments);
        self.step(start);
        self.acknowledge_all(arguments);
        let session = self.fixture.session("s1");
        assert_eq!(session.phase, Phase::Running, "a preamble ends with a session that runs");
        let place = |(role, known): (RoleId, &Role)| {
            let agent = known.agent.as_ref().expect("whoever runs is somewhere");
            format!(" {} on {agent}", self.image(&session.id).expect("its image").role_name(role))
        };
        format!("s1 runs:{}\n", session.numbered_roles().map(place).collect::<Vec<_>>().join(","))
    }

    /// Applies an entry of a preamble, 10 ms after the previous one.
    fn step(&mut self, command: EntryCommand) {
        self.fixture.time += 10;
        let reply = self.fixture.apply(command).reply;
        assert!(!matches!(reply, EntryReply::Rejected(_)), "a step of a preamble: {reply:?}");
    }

    /// Acknowledges the open recovery for each role's current incarnation. Only the last trace is shown.
    fn acknowledge_all(&mut self, arguments: &mut Arguments<'_>) -> String {
        let id = arguments.session();
        let except = arguments.words("except");
        self.fixture.time += 10;
        let session = self.fixture.session(&id.0).clone();
        let recovery = session.open_recovery().expect("an open recovery").opening.number;
        let (generation, revision) = (session.generation, Some(session.revision));
        let mut last = String::new();
        for (role, known) in session.numbered_roles() {
            if except.contains(&self.image(&id).expect("an image").role_name(role).to_owned()) {
                continue;
            }
            let (session, incarnation) = (id.clone(), known.incarnation);
            let command = EntryCommand::Legacy(LegacyCommand::Report(AgentReport::AcknowledgeRestore {
                session,
                generation,
                role,
                incarnation,
                recovery,
                revision,
            }));
            last = self.apply(command, None);
        }
        last
    }

    fn show(&mut self, arguments: &mut Arguments<'_>) -> String {
        let id = arguments.session();
        let session = self.fixture.session(&id.0);
        let image = self.image(&id).expect("the image of the session");
        if arguments.flag("events") {
            return trace::events(session, image);
        }
        if arguments.flag("outputs") {
            let of = |(id, role): (RoleId, &Role)| {
                let texts =
                    role.outputs(0).map(|(number, data)| format!(" {number}={}", String::from_utf8_lossy(data)));
                format!("{}:{}\n", image.role_name(id), texts.collect::<String>())
            };
            return session.numbered_roles().map(of).collect();
        }
        if arguments.flag("sayings") {
            let of = |(id, role): (RoleId, &Role)| {
                let labels: Vec<_> = role.signals(0).map(|signal| signal.label.clone()).collect();
                format!("{}: {}\n", image.role_name(id), labels.join(" "))
            };
            return session.numbered_roles().map(of).collect();
        }
        if arguments.flag("recoveries") {
            return session.recoveries().skip(1).map(|recovery| trace::recovery(recovery, image)).collect();
        }
        trace::session(session, image)
    }

    fn apply(&mut self, command: EntryCommand, request: Option<RequestId>) -> String {
        let before = self.phases();
        let session = if let EntryCommand::Legacy(command) = &command { session_of(command) } else { None };
        let applied = self.fixture.apply_request(command, request);
        let image = self.image(&session.unwrap_or_else(|| SessionId("s1".to_owned())));
        let mut text = trace::reply(&applied.reply) + &trace::effects(&self.fixture.machine, &applied, image);
        for (id, phase) in self.phases() {
            let earlier = before.get(&id).map_or("none", String::as_str);
            if earlier != phase {
                text += &format!("{id}: {earlier} -> {phase}\n");
            }
        }
        let gone = before.keys().filter(|id| self.fixture.machine.state().deployments.session(id).is_none());
        text += &gone.map(|id| format!("{id}: forgotten\n")).collect::<String>();
        text
    }

    fn phases(&self) -> BTreeMap<SessionId, String> {
        let phase = |session: &Session| (session.id.clone(), trace::phase(session));
        self.fixture.machine.state().deployments.sessions().map(phase).collect()
    }

    fn image(&self, session: &SessionId) -> Option<&Image> {
        let session = self.fixture.machine.state().deployments.session(session)?;
        self.fixture.machine.state().deployments.protocol(&session.protocol)
    }

    /// A role by name, or `NUMBER` for one that the protocol may not have.
    fn role(&self, session: &SessionId, text: &str) -> RoleId {
        let named = self.image(session).and_then(|image| image.role(text));
        named.unwrap_or_else(|| RoleId(text.parse().expect("a role's name or number")))
    }
}

fn session_of(command: &LegacyCommand) -> Option<SessionId> {
    match command {
        LegacyCommand::RegisterProtocol { .. } | LegacyCommand::DeleteProtocol { .. } => None,
        LegacyCommand::Report(report) => Some(report.session().0.clone()),
        LegacyCommand::DeleteSession { session, .. }
        | LegacyCommand::StartSession { session, .. }
        | LegacyCommand::CancelSession { session, .. }
        | LegacyCommand::PauseSession { session, .. }
        | LegacyCommand::ResumeSession { session, .. }
        | LegacyCommand::RestartRole { session, .. }
        | LegacyCommand::SaveSession { session, .. }
        | LegacyCommand::RelieveAgent { session, .. }
        | LegacyCommand::MoveRole { session, .. }
        | LegacyCommand::Answer { session, .. }
        | LegacyCommand::StartSessionWithSteps { session, .. }
        | LegacyCommand::SendSignal { session, .. } => Some(session.clone()),
    }
}
