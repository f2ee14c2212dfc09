//! A state machine with one app, one agent, and the leader's scheduler.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Epoch, Generation, NodeId, SessionId, StoreId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::roles::{Hosting, ProtocolSource, RoleSettings};
use rekindle_model::revision::{Code, RevisionSpec};
use rekindle_model::session::Session;
use rekindle_model::session::flow::Flow;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

use crate::fixture::machine_at;
use crate::twin::Twin;

pub(crate) fn seeds() -> std::ops::Range<u64> {
    rekindle_testkit::seeds(20, 60)
}

pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    pub(crate) fn choose<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(usize::try_from(self.below(items.len().max(1) as u64)).ok()?).cloned()
    }
}

pub(crate) fn spec(max_concurrent: Option<u64>, rest: RevisionSpec) -> RevisionSpec {
    let (main, text) = ("a.scr".to_owned(), "global protocol A(role a, role b) { m() from a to b; }".to_owned());
    let source = ProtocolSource { files: [(main.clone(), text)].into(), main, ..<_>::default() };
    let network = source.load().and_then(|it| it.compile_network(None, &<_>::default())).expect("a protocol");
    let hosting = Hosting::Shared { processes: None };
    RevisionSpec {
        app: "shop".to_owned(),
        roles: ["a", "b"].map(|name| RoleSettings { name: name.to_owned(), hosting, ..<_>::default() }).into(),
        result_role: "a".to_owned(),
        network: Shared::new(network),
        source,
        needs_sizes: Vec::new(),
        code: Code::Directory("/app".to_owned()),
        command: vec!["worker".to_owned()],
        environment: BTreeMap::new(),
        timeout_ms: None,
        keep_ms: 3_600_000,
        max_concurrent,
        max_queued: 100_000,
        max_restarts: 7,
        evict_after_ms: None,
        abort_timeout_ms: 5_000,
        durable_messages: false,
        spread: None,
        schedules: Vec::new(),
        ..rest
    }
}

pub(crate) fn start(id: &str, key: &str, priority: i32) -> Start {
    Start {
        app: "shop".to_owned(),
        id: SessionId(id.to_owned()),
        input: Payload::default(),
        timeout_ms: None,
        delay_ms: 0,
        labels: BTreeMap::new(),
        seed: [0; 16],
        host: None,
        network: None,
        flow: Flow { key: key.to_owned(), priority, ..Flow::default() },
        ..<_>::default()
    }
}

pub(super) struct Cluster {
    pub(super) machine: StateMachine,
    pub(super) now: EntryTime,
    pub(super) host: Host,
    entries: u64,
    twin: Twin,
    sequences: BTreeMap<(Generation, Epoch), u64>,
}

impl Cluster {
    pub(super) fn new(spec: RevisionSpec) -> Self {
        let host = Host { agent: AgentId("east".to_owned()), instance: AgentInstance(0) };
        let (machine, now) = (machine_at(Level::HIGHEST), EntryTime(1_000_000));
        let twin = Twin::of(&machine);
        let mut cluster = Cluster { machine, now, host, entries: 1, twin, sequences: BTreeMap::new() };
        cluster.restart_agent();
        cluster.apply(Command::Deploy(Arc::new(spec))).expect("a valid revision");
        cluster
    }

    pub(super) fn commit(&mut self, command: EntryCommand) -> EntryReply {
        self.entries += 1;
        let entry = Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None };
        let applied = self.machine.apply(self.entries, &entry);
        self.twin.follow((self.entries, &entry), &self.machine, &applied);
        applied.reply
    }

    pub(super) fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        match self.commit(EntryCommand::Engine(command)) {
            EntryReply::Engine(reply) => Ok(reply),
            EntryReply::Rejected(Rejection::Refused(refusal)) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    /// Restarts the agent, which loses its sessions, and wakes them as the leader would.
    pub(super) fn restart_agent(&mut self) {
        let lost: Vec<_> = self.machine.index().hosted(&self.host).collect();
        self.host.instance.0 += 1;
        let (Host { agent, instance }, address) = (self.host.clone(), "east:1".to_owned());
        self.commit(EntryCommand::RegisterAgent {
            agent,
            instance,
            address,
            store: StoreId::NONE,
            traits: <_>::default(),
        });
        for session in lost {
            drop(self.apply(Command::Wake { session, host: None }));
        }
    }

    pub(super) fn start(&mut self, start: Start) -> Result<Reply, Refusal> {
        self.apply(Command::Start(Box::new(start)))
    }

    /// Applies a control action. If that terminates the session, the agent confirms at once that it has stopped.
    pub(super) fn control(&mut self, id: &str, action: Action) {
        self.request(id, action);
        self.vacate();
    }

    pub(super) fn request(&mut self, id: &str, action: Action) {
        drop(self.apply(Command::Control { id: SessionId(id.to_owned()), action, reason: String::new() }));
    }

    pub(super) fn vacate(&mut self) {
        let remnants = self.machine.state().apps().remnants();
        for command in remnants.map(|(session, host)| Command::Vacated(session, host.clone())).collect::<Vec<_>>() {
            self.apply(command).expect("a remnant");
        }
    }

    pub(super) fn wake(&mut self, session: Generation) {
        drop(self.apply(Command::Wake { session, host: Some(self.host.clone()) }));
    }

    pub(super) fn admissible(&self) -> Vec<Generation> {
        self.machine.index().admissible(self.machine.state().apps(), self.now, 256)
    }

    /// Wakes sessions as the leader does, until it would sleep.
    pub(super) fn schedule(&mut self) {
        for _ in 0..100 {
            let index = self.machine.index();
            let due = index.due().take_while(|(at, _)| *at <= self.now).map(|(_, session)| session);
            let ready = index.ready().flat_map(|(_, ready)| ready).copied();
            let sessions: Vec<_> = due.chain(ready).chain(self.admissible()).collect();
            if sessions.is_empty() {
                return assert!(index.next_due().is_none_or(|at| at > self.now), "the leader would not sleep");
            }
            for session in sessions {
                self.wake(session);
            }
        }
        panic!("the leader's wakes have no effect");
    }

    pub(super) fn session(&self, id: &str) -> &Session {
        self.machine.state().apps().find_loaded(&SessionId(id.to_owned())).expect("an unfinished session")
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.machine.state().apps().loaded_sessions()
    }

    /// Oldest first.
    pub(super) fn running(&self) -> Vec<String> {
        let sessions = self.machine.index().hosted(&self.host);
        sessions.filter_map(|session| Some(self.machine.state().apps().loaded(session)?.id.0.clone())).collect()
    }

    pub(super) fn report(&mut self, id: &str, record: Record) {
        let (session, epoch) = (self.session(id).generation, self.session(id).placement.epoch);
        let sequence = *self.sequences.entry((session, epoch)).and_modify(|last| *last += 1).or_insert(1);
        self.apply(Command::Report(Report { session, epoch, sequence, records: vec![record] })).expect("current");
    }

    pub(super) fn finish(&mut self, id: &str) {
        self.report(id, Record::Finish { result: Some(Payload::default()) });
    }

    /// Continues from a snapshot, as a new leader may. The comparison includes the derived queues.
    pub(super) fn restore(&mut self) {
        let restored = StateMachine::restore(&self.machine.state().snapshot()).expect("its own snapshot");
        assert_eq!(restored, self.machine);
        self.machine = restored;
    }
}
