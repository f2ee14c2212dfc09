//! One state machine, as every node has it, with the history store beside it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Erasure, RelocationRequest, SignalRequest, Start};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Generation, NodeId, SessionId, StoreId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::revision::roles::{Hosting, ProtocolSource, RoleSettings};
use rekindle_model::revision::{Code, RevisionSpec};
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::diagnostics::Report;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history::{self, tombstone};
use rekindle_statemachine::StateMachine;

use crate::ledger::Watch;
use crate::twin::Twin;

pub(crate) const APP: &str = "orders";

pub(crate) fn spec() -> RevisionSpec {
    spec_of(crate::worker::PROTOCOL, &[], &["manager"])
}

/// A revision of a protocol, at these sizes and with these external roles.
pub(crate) fn spec_of(protocol: &str, sizes: &[(&str, u16)], external: &[&str]) -> RevisionSpec {
    try_spec_of(protocol, sizes, external).unwrap_or_else(|it| panic!("{it}"))
}

pub(crate) fn try_spec_of(protocol: &str, sizes: &[(&str, u16)], external: &[&str]) -> Result<RevisionSpec, Report> {
    let main = "orders.scr".to_owned();
    let source = ProtocolSource { files: [(main.clone(), protocol.to_owned())].into(), main, ..<_>::default() };
    let sizes = sizes.iter().map(|(family, size)| ((*family).to_owned(), *size)).collect();
    let network = source.load().and_then(|it| it.compile_network(None, &sizes))?;
    let settings = |name: &str| {
        let hosting = if external.contains(&name) { Hosting::External } else { Hosting::Shared { processes: Some(2) } };
        RoleSettings { name: name.to_owned(), hosting, ..<_>::default() }
    };
    Ok(RevisionSpec {
        app: APP.to_owned(),
        roles: network.declared().into_iter().map(settings).collect(),
        result_role: network.declared()[0].to_owned(),
        network: Shared::new(network),
        source,
        needs_sizes: Vec::new(),
        code: Code::Directory("/app".to_owned()),
        command: vec!["worker".to_owned()],
        environment: BTreeMap::new(),
        timeout_ms: None,
        keep_ms: 3_600_000,
        max_concurrent: None,
        max_queued: 100,
        max_restarts: 7,
        evict_after_ms: Some(10),
        abort_timeout_ms: 5_000,
        durable_messages: false,
        spread: None,
        schedules: Vec::new(),
        ..<_>::default()
    })
}

pub(crate) fn id(text: &str) -> SessionId {
    SessionId(text.to_owned())
}

pub(crate) fn start(name: &str) -> Start {
    let (app, input, labels) = (APP.to_owned(), Payload::default(), BTreeMap::new());
    Start {
        app,
        id: id(name),
        input,
        timeout_ms: None,
        delay_ms: 0,
        labels,
        seed: [7; 16],
        host: None,
        network: None,
        ..<_>::default()
    }
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) machine: StateMachine,
    pub(crate) store: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) now: EntryTime,
    pub(crate) entries: u64,
    /// The sessions for which a directive has to be sent, each with its agent.
    pub(crate) directives: Vec<(Host, Generation)>,
    pub(crate) ledgers: BTreeMap<Generation, Watch>,
    twin: Twin,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Cluster::at(Level::HIGHEST)
    }

    pub(crate) fn at(level: Level) -> Self {
        let mut cluster = Cluster {
            now: EntryTime(1_000_000),
            entries: 1,
            twin: Twin::of(&StateMachine::default()),
            ..Cluster::default()
        };
        cluster.commit(EntryCommand::RaiseLevel { to: level });
        cluster
    }

    pub(crate) fn with(spec: RevisionSpec) -> Self {
        let mut cluster = Cluster::new();
        cluster.deploy(spec).expect("a valid revision");
        cluster
    }

    pub(crate) fn commit(&mut self, command: EntryCommand) -> EntryReply {
        self.entries += 1;
        let entry = Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None };
        let applied = self.machine.apply(self.entries, &entry);
        self.twin.follow((self.entries, &entry), &self.machine, &applied);
        for effect in applied.effects {
            match effect {
                Effect::Direct { host, session } => self.directives.push((host, session)),
                Effect::History(write) => self.write(write),
                Effect::Changed(session) => self.check_ledger(session),
                Effect::Event(_)
                | Effect::RevisionsChanged
                | Effect::Measured { .. }
                | Effect::ChildReplaced { .. } => {}
            }
        }
        applied.reply
    }

    /// Erases finished sessions, after which no record of theirs may be left.
    pub(crate) fn erase(&mut self, names: &[&str]) {
        let tombstone = |name: &&str| {
            Some(tombstone(&self.get(name)?.0, &self.machine.state().apps().history().in_state(&id(name))?))
        };
        let erasure = Erasure { sessions: names.iter().filter_map(tombstone).collect(), others: None };
        self.apply(Command::Erase(Box::new(erasure))).expect("finished sessions");
        self.twin.take_snapshot(self.entries, &self.machine);
    }

    fn check_ledger(&mut self, session: Generation) {
        if let Some(ledger) = self.machine.state().apps().loaded(session).and_then(|it| it.past.ledger()) {
            assert_eq!(self.ledgers.entry(session).or_default().broken_by(ledger), None, "{ledger:?}");
        }
    }

    fn write(&mut self, write: HistoryWrite) {
        match write {
            HistoryWrite::Put { key, value } => drop(self.store.insert(key, value)),
            HistoryWrite::Delete { key } => drop(self.store.remove(&key)),
            HistoryWrite::DeleteRange { from, to } => self.store.retain(|key, _| *key < from || *key >= to),
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        match self.commit(EntryCommand::Engine(command)) {
            EntryReply::Engine(reply) => Ok(reply),
            EntryReply::Rejected(Rejection::Refused(refusal)) => {
                assert!(!refusal.to_string().contains("refused a rollback"), "{refusal}");
                Err(refusal)
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn deploy(&mut self, spec: RevisionSpec) -> Result<Reply, Refusal> {
        self.apply(Command::Deploy(Arc::new(spec)))
    }

    /// Whether it created a session.
    pub(crate) fn start(&mut self, start: Start) -> Result<bool, Refusal> {
        self.apply(Command::Start(Box::new(start))).map(|reply| reply == Reply::Started { created: true })
    }

    pub(crate) fn control(&mut self, name: &str, action: Action) -> Result<Reply, Refusal> {
        self.apply(Command::Control { id: id(name), action, reason: String::new() })
    }

    /// Asks to restart one of the session's roles, or to move it. The request may be refused.
    pub(crate) fn relocate(&mut self, name: &str, to: Option<Host>, random: &mut StdRng) {
        let Some(session) = self.machine.state().apps().find_loaded(&id(name)) else { return };
        let roles = &session.network(self.machine.state().apps().spec_of(session)).roles;
        let role = roles[random.random_range(0..roles.len())].name.clone();
        let request = RelocationRequest { id: id(name), generation: session.generation, role, to };
        drop(self.apply(Command::Relocate(Box::new(request))));
    }

    pub(crate) fn approve(&mut self, name: &str, payload: Payload, question: Option<u64>) -> Result<Reply, Refusal> {
        let (role, label) = ("manager".to_owned(), "approve".to_owned());
        self.apply(Command::Signal(Box::new(SignalRequest { id: id(name), role, label, payload, question })))
    }

    /// Registers an agent. A new instance ends the lease of the previous one.
    pub(crate) fn register(&mut self, name: &str, instance: u64) -> Host {
        let host = Host { agent: AgentId(name.to_owned()), instance: AgentInstance(instance) };
        let (agent, address, traits) = (host.agent.clone(), format!("{name}:1"), <_>::default());
        self.commit(EntryCommand::RegisterAgent {
            agent,
            instance: host.instance,
            address,
            store: StoreId::NONE,
            traits,
        });
        host
    }

    /// An unfinished or finished session, as a client sees it.
    pub(crate) fn get(&self, name: &str) -> Option<(Summary, Details)> {
        let apps = self.machine.state().apps();
        if let Some((session, revision)) = apps.share(&id(name)) {
            let session = session.loaded().expect("only the twin offloads");
            return Some((Summary::of(&*session, &revision), Details::of(&session, &revision)));
        }
        let generation = apps.history().in_state(&id(name))?.generation;
        let summary = history::decode(&self.store[&history::summary_key(generation)]).expect("a summary");
        Some((summary, history::decode(&self.store[&history::details_key(generation)]).expect("details")))
    }
}
