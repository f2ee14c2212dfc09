//! One state machine, as every node has it, with the history store beside it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_protocol::diagnostics::Report;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::command::{
    Action, AppCommand, AppEffect, AppReply, HistoryWrite, Host, Refusal, SignalRequest, Start,
};
use rekindle_statemachine::apps::history;
use rekindle_statemachine::apps::model::Erasure;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::relocation::RelocationRequest;
use rekindle_statemachine::apps::revision::{Code, RevisionSpec};
use rekindle_statemachine::apps::roles::{Hosting, ProtocolSource, RoleSettings};
use rekindle_statemachine::apps::summary::{Details, Summary};
use rekindle_statemachine::command::{Command, Entry, Rejection, Reply};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentId, AgentInstance, EntryTime, Generation, NodeId, SessionId, StoreId};
use rekindle_statemachine::shared::Shared;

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
        cluster.commit(Command::RaiseLevel { to: level });
        cluster
    }

    pub(crate) fn with(spec: RevisionSpec) -> Self {
        let mut cluster = Cluster::new();
        cluster.deploy(spec).expect("a valid revision");
        cluster
    }

    pub(crate) fn commit(&mut self, command: Command) -> Reply {
        self.entries += 1;
        let entry = Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None };
        let applied = self.machine.apply(self.entries, &entry);
        self.twin.follow((self.entries, &entry), &self.machine, &applied);
        for effect in applied.app_effects {
            match effect {
                AppEffect::Direct { host, session } => self.directives.push((host, session)),
                AppEffect::History(write) => self.write(write),
                AppEffect::Changed(session) => self.check_ledger(session),
                AppEffect::Event(_)
                | AppEffect::RevisionsChanged
                | AppEffect::Measured { .. }
                | AppEffect::ChildReplaced { .. } => {}
            }
        }
        applied.reply
    }

    /// Erases finished sessions, after which no record of theirs may be left.
    pub(crate) fn erase(&mut self, names: &[&str]) {
        let tombstone =
            |name: &&str| Some(self.get(name)?.0.tombstone(&self.machine.apps().history().in_state(&id(name))?));
        let erasure = Erasure { sessions: names.iter().filter_map(tombstone).collect(), others: None };
        self.apply(AppCommand::Erase(Box::new(erasure))).expect("finished sessions");
        self.twin.take_snapshot(self.entries, &self.machine);
    }

    fn check_ledger(&mut self, session: Generation) {
        if let Some(ledger) = self.machine.apps().loaded(session).and_then(|it| it.past.rollbacks.as_ref()) {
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

    pub(crate) fn apply(&mut self, command: AppCommand) -> Result<AppReply, Refusal> {
        match self.commit(Command::App(command)) {
            Reply::App(reply) => Ok(reply),
            Reply::Rejected(Rejection::App(refusal)) => {
                assert!(!refusal.to_string().contains("refused a rollback"), "{refusal}");
                Err(refusal)
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn deploy(&mut self, spec: RevisionSpec) -> Result<AppReply, Refusal> {
        self.apply(AppCommand::Deploy(Arc::new(spec)))
    }

    /// Whether it created a session.
    pub(crate) fn start(&mut self, start: Start) -> Result<bool, Refusal> {
        self.apply(AppCommand::Start(Box::new(start))).map(|reply| reply == AppReply::Started { created: true })
    }

    pub(crate) fn control(&mut self, name: &str, action: Action) -> Result<AppReply, Refusal> {
        self.apply(AppCommand::Control { id: id(name), action, reason: String::new() })
    }

    /// Asks to restart one of the session's roles, or to move it. The request may be refused.
    pub(crate) fn relocate(&mut self, name: &str, to: Option<Host>, random: &mut StdRng) {
        let Some(session) = self.machine.apps().find_loaded(&id(name)) else { return };
        let roles = &session.network(self.machine.apps().spec_of(session)).roles;
        let role = roles[random.random_range(0..roles.len())].name.clone();
        let request = RelocationRequest { id: id(name), generation: session.generation, role, to };
        drop(self.apply(AppCommand::Relocate(Box::new(request))));
    }

    pub(crate) fn approve(&mut self, name: &str, payload: Payload, question: Option<u64>) -> Result<AppReply, Refusal> {
        let (role, label) = ("manager".to_owned(), "approve".to_owned());
        self.apply(AppCommand::Signal(Box::new(SignalRequest { id: id(name), role, label, payload, question })))
    }

    /// Registers an agent. A new instance ends the lease of the previous one.
    pub(crate) fn register(&mut self, name: &str, instance: u64) -> Host {
        let host = Host { agent: AgentId(name.to_owned()), instance: AgentInstance(instance) };
        let (agent, address, traits) = (host.agent.clone(), format!("{name}:1"), <_>::default());
        self.commit(Command::RegisterAgent { agent, instance: host.instance, address, store: StoreId::NONE, traits });
        host
    }

    /// An unfinished or finished session, as a client sees it.
    pub(crate) fn get(&self, name: &str) -> Option<(Summary, Details)> {
        let apps = self.machine.apps();
        if let Some((session, revision)) = apps.share(&id(name)) {
            let session = session.loaded().expect("only the twin offloads");
            return Some((Summary::of(&*session, &revision), Details::of(&session, &revision)));
        }
        let generation = apps.history().in_state(&id(name))?.generation;
        let summary = history::decode(&self.store[&history::summary_key(generation)]).expect("a summary");
        Some((summary, history::decode(&self.store[&history::details_key(generation)]).expect("details")))
    }
}
