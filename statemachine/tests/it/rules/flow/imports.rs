//! The import of stored deployment sessions. `tools/compat/stored/` runs it with the data of real releases.

use std::collections::BTreeMap;
use std::path::Path;

use rekindle_legacy::command::{AgentReport, ExternalMessage};
use rekindle_legacy::spec::{Backoff, RestartBudget, RoleSpec, SessionSpec};
use rekindle_legacy::stable_line::{self, Destination};
use rekindle_legacy::{Command as LegacyCommand, limits};
use rekindle_model::command::Restore;
use rekindle_model::directive::Notices;
use rekindle_model::ids::{EntryTime, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_model::import::image::protocol_id;
use rekindle_model::import::{RoleMode, StableLine, StableRole};
use rekindle_model::journal::Question;
use rekindle_model::reply::{EntryReply, Refusal, Reply};
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::{Hosting, ProtocolSource};
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::saved::Saved;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Image, RoleId, StateId};
use rekindle_protocol::program::{Program, load};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use rekindle_state::entry::EntryCommand;

use super::cluster::{Cluster, spec};

/// Each question of `b` consists of two messages.
const REVIEW: &str = "global protocol Review(role a, role b) {
    rec Next { draft() from a to b; ask() from a to b; answer() from b to a; continue Next; }
}";
const A: RoleId = RoleId(0);
const B: RoleId = RoleId(1);

fn program(text: &str) -> Program {
    load("a.scr", &[], &mut |_| Some(text.to_owned())).expect("a protocol")
}

fn convert(line: StableLine, spec: &RevisionSpec) -> Result<Saved, Refusal> {
    let mode = RoleMode { mode: Mode::Stateless, fresh_at_borders: false };
    let modes = spec.network.declared().into_iter().map(|name| (name.to_owned(), mode)).collect();
    let network = spec.network.clone();
    stable_line::convert(
        line,
        &Destination { spec, network, modes: &modes, origin: None, seed: [0; 16], now: EntryTime(0) },
    )
}

fn at_start(image: &Image) -> StableLine {
    StableLine { image: image.clone(), roles: vec![StableRole::default(); image.roles.len()] }
}

/// Converts a line in each state of each role. Returns whether a deployment file could run the protocol.
fn converts_everywhere(program: &Program, name: &str) -> bool {
    let sizes = program.typical_sizes(None).unwrap_or_default();
    let Ok(image) = program.clone().with_sizes(sizes.clone()).compile(None) else { return false };
    let network = Shared::new(program.compile_network(None, &sizes).expect("an app runs it too"));
    let spec = RevisionSpec { network, ..RevisionSpec::default() };
    for (role, machine) in image.machines.iter().enumerate() {
        for (state, _) in (0..).map(StateId).zip(&machine.states) {
            let mut line = at_start(&image);
            line.roles[role].base = Base { state: Some(state), ..Base::default() };
            assert_eq!(convert(line, &spec).err(), None, "{name}: role {role} in {state:?}");
        }
    }
    true
}

fn convert_files(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let convert = |path: std::path::PathBuf| {
        let name = path.to_string_lossy().into_owned();
        if path.is_dir() && !path.ends_with("node_modules") && !path.ends_with("target") {
            return convert_files(&path);
        }
        let program = path.extension().is_some_and(|extension| extension == "scr");
        let program = program.then(|| load(&name, &[], &mut |path| std::fs::read_to_string(path).ok()).ok()).flatten();
        usize::from(program.is_some_and(|program| converts_everywhere(&program, &name)))
    };
    entries.map(convert).sum()
}

#[test]
fn every_state_of_a_stored_protocol_has_a_place_in_the_app() {
    for text in [
        "global protocol P(role a, role w[3]) { rec L { job() from a to w[*]; done() from w[*] to a; continue L; } }",
        "global protocol P(role a, role b, role c) {
            par { x() from a to b; y() from b to a; } and { x() from a to c; y() from c to a; }
            z() from a to b;
        }",
    ] {
        assert!(converts_everywhere(&program(text), text), "{text}");
    }
    assert!(convert_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples")) >= 5);
}

#[test]
fn a_line_with_a_message_in_transit_or_of_another_protocol_is_refused() {
    let mut line = at_start(&program(REVIEW).compile(None).expect("an image"));
    let other = revision(&REVIEW.replace("ask", "plead"));
    assert!(convert(line.clone(), &other).is_err_and(|refusal| refusal.to_string().contains("another protocol")));
    line.roles[0].base.sent.add(B);
    assert!(convert(line, &revision(REVIEW)).is_err_and(|refusal| refusal.to_string().contains("damaged")));
}

fn revision(protocol: &str) -> RevisionSpec {
    let mut spec = spec(None, RevisionSpec::default());
    spec.network = Shared::new(program(protocol).compile_network(None, &BTreeMap::new()).expect("a network"));
    spec.source = ProtocolSource::default();
    spec.roles[1].hosting = Hosting::External;
    spec
}

/// A cluster with the stored session `s`, which may not restart a worker.
struct Stored {
    cluster: Cluster,
    image: Image,
    id: SessionId,
    generation: Generation,
}

impl Stored {
    fn new() -> Self {
        let mut cluster = Cluster::new(revision(REVIEW));
        let image = program(REVIEW).compile(None).expect("an image");
        let role = RoleSpec {
            mode: Mode::Stateless,
            command: vec!["worker".to_owned()],
            environment: BTreeMap::new(),
            agent: None,
            stall_timeout_ms: None,
            fresh_at_borders: false,
            process: <_>::default(),
        };
        let backoff = Some(Backoff { initial_ms: 1, max_ms: 1 });
        let spec = SessionSpec {
            retention: Retention::Retained,
            roles: vec![role; 2],
            budget: RestartBudget { max_restarts: 0, window_ms: 1_000, widen: false, backoff },
            folder: "/job".to_owned(),
            checkpoint_every: 1,
            lost_after_ms: 1_000,
            sizes: <_>::default(),
            rules: <_>::default(),
            strategy: <_>::default(),
            placement: <_>::default(),
            max_rollback: None,
        };
        let table = recovery_table(&image, &Policy { retention: spec.retention, modes: vec![Mode::Stateless; 2] });
        let (id, protocol) = (SessionId("s".to_owned()), protocol_id(&image));
        cluster.commit(EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image.clone() }));
        let session = id.clone();
        let start = EntryCommand::Legacy(LegacyCommand::StartSession {
            session,
            protocol,
            spec,
            table,
            generation: None,
            secret: None,
            from: vec![],
        });
        assert_eq!(cluster.commit(start), EntryReply::Done);
        let generation = cluster.machine.state().deployments.session(&id).expect("started").generation;
        Stored { cluster, image, id, generation }
    }

    fn report(&mut self, report: impl FnOnce(SessionId, Generation, Incarnation) -> AgentReport) {
        let report = report(self.id.clone(), self.generation, Incarnation(1));
        assert_eq!(self.cluster.commit(EntryCommand::Legacy(LegacyCommand::Report(report))), EntryReply::Done);
    }

    /// Records that `b` has received both messages of a round, and has answered.
    fn answer(&mut self, round: u64, draft: &str) {
        for (position, label, payload) in [(3 * round, "draft", draft), (3 * round + 1, "ask", "null")] {
            let hashed = [&[0, 0][..], &(label.len() as u64).to_be_bytes(), label.as_bytes(), payload.as_bytes()];
            let digest = *blake3::hash(&hashed.concat()).as_bytes();
            self.report(|session, generation, incarnation| AgentReport::RecordQuestion {
                session,
                generation,
                role: B,
                incarnation,
                position,
                sent: round,
                digest,
            });
        }
        let signal = ExternalMessage { to: A, label: "answer".to_owned(), payload: round.to_string().into() };
        let (session, generation) = (self.id.clone(), self.generation);
        assert_eq!(
            self.cluster.commit(EntryCommand::Legacy(LegacyCommand::SendSignal {
                session,
                generation,
                role: B,
                signal
            })),
            EntryReply::Done
        );
    }

    fn import(&mut self, change: impl FnOnce(&mut Restore)) -> EntryReply {
        let (revision, spec) = self.cluster.machine.state().apps().resolve("shop").expect("deployed");
        let saved = convert(at_start(&self.image), spec).expect("the same protocol");
        let mut restore = Restore { id: self.id.clone(), revision, timeout_ms: None, labels: BTreeMap::new(), saved };
        change(&mut restore);
        let reply =
            self.cluster.commit(EntryCommand::ImportSession { generation: self.generation, restore: restore.into() });
        self.cluster.restore();
        reply
    }

    /// Reports that `b` receives both messages of a round in the app session. Returns the answers that are buffered.
    fn ask(&mut self, round: u64, draft: &str) -> Vec<(Payload, Option<u64>)> {
        let messages = [("draft", draft, vec![]), ("ask", "null", vec!["answer".to_owned()])];
        for (number, (label, payload, answers)) in (2 * round + 1..).zip(messages) {
            let question =
                Question { number, from: A, label: label.to_owned(), payload: Payload::json(payload), answers };
            self.cluster.report("s", Record::Question { role: B, question: question.into() });
        }
        let buffered = Notices::after_signal(self.cluster.session("s"), 0).signals;
        buffered.iter().map(|signal| (signal.payload.clone(), signal.question)).collect()
    }
}

const STARTED: EntryReply = EntryReply::Engine(Reply::Started { created: true });

#[test]
fn a_refused_import_leaves_the_stored_session_and_an_accepted_one_replaces_it() {
    let mut stored = Stored::new();
    stored.cluster.restart_agent();
    let before =
        stored.cluster.machine.state().deployments.session(&stored.id).cloned().expect("a lost agent only pauses it");
    let reply = stored.import(|restore| restore.saved.external.clear());
    assert!(matches!(reply, EntryReply::Rejected(_)), "{reply:?}");
    assert_eq!(stored.cluster.machine.state().deployments.session(&stored.id), Some(&before));
    assert_eq!(stored.cluster.sessions().count(), 0);

    assert_eq!(stored.import(|_| {}), STARTED);
    assert_eq!(stored.cluster.machine.state().deployments.session(&stored.id), None);
    let session = stored.cluster.session("s");
    assert!(before.roles.iter().all(|role| role.incarnation.0 <= session.placement.epoch.0));
    assert_eq!(session.lifecycle.phase, Phase::Paused);
    assert!(matches!(stored.import(|_| {}), EntryReply::Rejected(_)), "it happens once");
}

#[test]
fn an_answer_is_delivered_only_while_every_message_is_the_same() {
    let mut stored = Stored::new();
    for round in 0..3 {
        stored.answer(round, "1");
    }
    assert_eq!(stored.import(|_| {}), STARTED);
    stored.cluster.schedule();
    assert_eq!(Notices::after_signal(stored.cluster.session("s"), 0).signals, []);
    let first = [(Payload::json("0"), Some(2))];
    assert_eq!(stored.ask(0, "1"), first);
    stored.cluster.restore();
    assert_eq!(stored.ask(1, "2"), first, "the draft has changed");
    assert_eq!(stored.ask(2, "1"), first, "the later answer is withdrawn too");
}

#[test]
fn outputs_keep_their_numbers_although_the_first_ones_are_deleted() {
    let mut stored = Stored::new();
    for role in [A, B] {
        stored.report(|session, generation, incarnation| AgentReport::AcknowledgeRestore {
            session,
            generation,
            role,
            incarnation,
            recovery: RecoveryNumber(0),
            revision: None,
        });
    }
    let released = limits::OUTPUTS as u64 + 3;
    for number in 1..=released + 1 {
        let (stands_from, data) = (u64::from(number > released), number.to_string().into());
        stored.report(|session, generation, incarnation| AgentReport::EmitOutput {
            session,
            generation,
            role: A,
            incarnation,
            number,
            stands_from,
            data,
        });
    }
    let oldest =
        stored.cluster.machine.state().deployments.session(&stored.id).and_then(|it| it.roles[0].outputs(0).next());
    assert!(oldest.is_some_and(|(number, _)| number > 1));
    assert_eq!(stored.import(|_| {}), STARTED);
    let last = stored.cluster.session("s").past.roles[0].outputs.after(released - 1);
    assert!(last.eq([(released, &Payload::json(released.to_string()))]), "the one past the line is emitted again");
}
