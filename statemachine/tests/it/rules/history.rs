//! The index of finished sessions in the store. A machine whose entries carry lookups, some of them late, must answer exactly like one
//! that keeps the whole index in its state.

mod archive;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Epoch, Generation, NodeId, SessionId, StoreId};
use rekindle_model::interactions::children::ChildRequest;
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::values::blobs::{Lifetime, Name, Reference};
use rekindle_protocol::image::RoleId;
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history::{self, Finished, Store};
use rekindle_statemachine::StateMachine;

use crate::fixture::machine_at;
use crate::rules::flow::cluster::{Random, seeds, spec, start};

const KEEP_MS: u64 = 20_000;
const STALE: EntryReply = EntryReply::Rejected(Rejection::Refused(Refusal::StaleLookup));
const CREATED: EntryReply = EntryReply::Engine(Reply::Started { created: true });

#[derive(Debug, Default, PartialEq)]
struct Records(BTreeMap<Vec<u8>, Vec<u8>>);

impl Store for Records {
    type Error = Infallible;

    fn finished(&self, key: &[u8]) -> Result<Option<Finished>, Infallible> {
        Ok(self.0.get(key).map(|value| history::decode(value).expect("an index entry")))
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, Infallible> {
        Ok(self.0.range(from.to_vec()..to.to_vec()).take(limit).map(|(key, _)| key.clone()).collect())
    }
}

struct Node {
    machine: StateMachine,
    records: Records,
    now: EntryTime,
    index: u64,
}

impl Node {
    fn new(level: Level) -> Self {
        let mut node = Node { machine: machine_at(level), records: Records::default(), now: EntryTime(1), index: 1 };
        node.commit(Command::Deploy(Arc::new(RevisionSpec { keep_ms: KEEP_MS, ..spec(None, <_>::default()) })));
        node
    }

    fn app_time(&self) -> EntryTime {
        self.machine.state().apps().clock().at(self.now)
    }

    fn entry(&self, command: EntryCommand) -> Entry {
        Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None }
    }

    /// Also returns the query's sequence. `oldest` is that of the oldest entry in flight.
    fn propose(&self, command: EntryCommand, oldest: Option<u64>) -> (Entry, Option<u64>) {
        let Some(query) = self.machine.queries([&command]).remove(0) else { return (self.entry(command), None) };
        let sequence = query.sequence();
        let Ok(lookups) = query.run(&self.records, self.app_time(), oldest.unwrap_or(sequence));
        let entry = Entry { lookups: Some(lookups), ..self.entry(command) };
        (decode_entry(&encode_entry(&entry)).expect("its own encoding"), Some(sequence))
    }

    fn apply(&mut self, entry: &Entry) -> EntryReply {
        self.index += 1;
        let applied = self.machine.apply(self.index, entry);
        for effect in applied.effects {
            match effect {
                Effect::History(HistoryWrite::Put { key, value }) => drop(self.records.0.insert(key, value)),
                Effect::History(HistoryWrite::Delete { key }) => drop(self.records.0.remove(&key)),
                _ => {}
            }
        }
        applied.reply
    }

    fn commit(&mut self, command: Command) -> EntryReply {
        self.apply(&self.propose(EntryCommand::Engine(command), None).0)
    }

    fn run(&mut self, id: &str) {
        assert_eq!(self.commit(start_command(id)), CREATED, "{id}");
        self.commit(control(id, Action::Terminate));
    }

    /// Proposes `Expire` for as long as the leader would.
    fn expire(&mut self) {
        for _ in 0..100 {
            if self.machine.state().apps().history().next_expiry().is_none_or(|at| at > self.app_time()) {
                return;
            }
            self.commit(Command::Expire);
            self.restore();
        }
        panic!("the leader would not sleep");
    }

    fn restore(&mut self) {
        let restored = StateMachine::restore(&self.machine.state().snapshot()).expect("its own snapshot");
        assert_eq!(restored, self.machine);
        self.machine = restored;
    }

    fn audit(&mut self) {
        let mut audit = self.machine.begin_audit(self.index);
        self.records.0.retain(|key, value| !matches!(audit.check(key, value), Some(HistoryWrite::Delete { .. })));
        self.machine.finish_audit(&audit);
    }

    fn totals(&self) -> (u64, u64) {
        (self.machine.state().apps().history().count(), self.machine.state().apps().history().bytes())
    }
}

fn start_command(id: &str) -> Command {
    Command::Start(Box::new(start(id, "", 0)))
}

fn control(id: &str, action: Action) -> Command {
    Command::Control { id: SessionId(id.to_owned()), action, reason: String::new() }
}

fn random_command(random: &mut Random) -> Command {
    let id = format!("s{}", random.below(12));
    match random.below(12) {
        0..=3 => start_command(&id),
        4 => {
            let mut start = start(&id, "", 0);
            start.reuses_finished = true;
            Command::Start(Box::new(start))
        }
        5..=8 => control(&id, Action::Terminate),
        9 => control(&id, Action::Delete),
        _ => Command::Expire,
    }
}

#[test]
fn late_lookups_give_the_answers_of_an_index_in_the_state() {
    for seed in seeds() {
        let (mut node, mut model, mut random) = (Node::new(Level::HIGHEST), Node::new(Level::HIGHEST), Random(seed));
        let mut in_flight: VecDeque<(Entry, Option<u64>)> = VecDeque::new();
        for _ in 0..400 {
            node.now.0 += random.below(1_000);
            if in_flight.len() < 8 && random.below(2) == 0 {
                let oldest = in_flight.iter().filter_map(|(_, sequence)| *sequence).min();
                in_flight.push_back(node.propose(EntryCommand::Engine(random_command(&mut random)), oldest));
                continue;
            }
            // Entries overtake each other in the admission queue.
            let at = usize::try_from(random.below(3)).expect("a small number");
            let Some((mut entry, _)) = in_flight.remove(at) else { continue };
            if entry.command == EntryCommand::Engine(Command::Expire) {
                // A late `Expire` may leave work to the next one. Both machines finish it before they are compared.
                node.apply(&entry);
                model.index += 1;
                let oldest = in_flight.iter().filter_map(|(_, sequence)| *sequence).min();
                entry = node.propose(entry.command, oldest).0;
            }
            let reply = node.apply(&entry);
            assert_eq!(reply, model.apply(&Entry { lookups: None, ..entry }), "seed {seed}");
            assert_eq!((node.totals(), &node.records), (model.totals(), &model.records), "seed {seed}");
            node.restore();
        }
        node.now.0 += 2 * KEEP_MS;
        node.expire();
        assert_eq!((node.totals(), node.records.0.len()), ((0, 0), 0), "seed {seed}");
    }
}

#[test]
fn the_first_correction_of_the_clock_expires_nothing_early() {
    for level in [Level(5), Level(6)] {
        let mut node = Node::new(level);
        node.now = EntryTime(1_000);
        node.run("before");
        node.apply(&node.entry(EntryCommand::RaiseLevel { to: Level::HIGHEST }));
        node.apply(&node.entry(EntryCommand::SetClock { offset_ms: 3_600_000 }));
        node.run("after");
        node.expire();
        node.audit();
        for (passed_ms, kept) in [(KEEP_MS - 1, 2), (1, 0)] {
            node.now.0 += passed_ms;
            node.expire();
            assert_eq!(node.totals().0, kept, "level {level}");
        }
    }
}

#[test]
fn the_state_does_not_grow_with_the_history() {
    let mut node = Node::new(Level::HIGHEST);
    (0..200).for_each(|number| node.run(&format!("a{number}")));
    let bytes = node.machine.state().snapshot().len();
    (0..1_000).for_each(|number| node.run(&format!("b{number}")));
    assert!(node.machine.state().snapshot().len() < bytes + 16);
    assert_eq!(node.commit(start_command("a0")), EntryReply::Engine(Reply::Started { created: false }));
    node.now.0 += 2 * KEEP_MS;
    node.expire();
    assert_eq!((node.totals(), node.records.0.len()), ((0, 0), 0));
}

#[test]
fn an_entry_whose_lookups_are_missing_or_released_has_no_effect() {
    let mut node = Node::new(Level::HIGHEST);
    let (early, _) = node.propose(EntryCommand::Engine(start_command("a")), None);
    node.run("a");
    node.run("b");
    assert_eq!(node.apply(&early), STALE);
    assert_eq!(node.apply(&Entry { lookups: None, ..early }), STALE);
    assert_eq!(node.machine.state().apps().unfinished(), 0);
}

#[test]
fn an_index_of_level_5_moves_to_the_store_and_refuses_its_ids_throughout() {
    let mut node = Node::new(Level(5));
    for number in 0..2_500 {
        node.now.0 += 4;
        node.run(&format!("s{number}"));
    }
    let (totals, bytes) = (node.totals(), node.machine.state().snapshot().len());
    let (before_raise, _) = node.propose(EntryCommand::Engine(start_command("s0")), None);
    node.apply(&node.entry(EntryCommand::RaiseLevel { to: Level::HIGHEST }));
    let (before_move, sequence) = node.propose(EntryCommand::Engine(start_command("s1")), None);
    node.apply(&node.propose(EntryCommand::Engine(Command::Expire), sequence).0);
    let refused = EntryReply::Engine(Reply::Started { created: false });
    assert_eq!([node.apply(&before_raise), node.apply(&before_move)], [refused.clone(), refused.clone()]);
    node.restore();
    assert_eq!(node.commit(start_command("s2499")), refused);
    node.expire();
    assert!((0..2_500).all(|number| node.commit(start_command(&format!("s{number}"))) == refused));
    assert_eq!(node.totals(), totals);
    assert!(node.machine.state().snapshot().len() < bytes / 20);
    node.now.0 += 2 * KEEP_MS;
    node.expire();
    assert_eq!((node.totals(), node.records.0.len()), ((0, 0), 0));
}

#[test]
fn at_level_5_a_node_that_installs_a_snapshot_deletes_the_records_that_have_gone_meanwhile() {
    let (mut follower, mut leader) = (Node::new(Level(5)), Node::new(Level(5)));
    for node in [&mut follower, &mut leader] {
        node.run("a");
        node.run("b");
    }
    leader.commit(control("a", Action::Delete));
    let obsolete = follower.machine.state().apps().obsolete_in(leader.machine.state().apps());
    follower.records.0.retain(|key, _| !obsolete.contains(&HistoryWrite::Delete { key: key.clone() }));
    assert_eq!((follower.records.0.len(), &follower.records), (2, &leader.records));
}

#[test]
fn an_audit_fits_a_store_that_is_ahead_to_the_state() {
    for level in [Level(5), Level::HIGHEST] {
        let (mut survivor, mut leader) = (Node::new(level), Node::new(level));
        for node in [&mut survivor, &mut leader] {
            node.run("kept");
            node.commit(start_command("unfinished"));
        }
        leader.commit(control("unfinished", Action::Terminate));
        leader.run("later");
        let (totals, expected) = (survivor.totals(), std::mem::replace(&mut survivor.records, leader.records));
        survivor.audit();
        // The expiry keys of the deleted sessions stay until they are due.
        let sessions = |records: &Records| records.0.range(..vec![4]).map(|(key, _)| key.clone()).collect::<Vec<_>>();
        assert_eq!((survivor.totals(), sessions(&survivor.records)), (totals, sessions(&expected)), "level {level}");
        survivor.run("later");
        survivor.now.0 += 2 * KEEP_MS;
        survivor.expire();
        assert_eq!((survivor.totals(), survivor.records.0.len()), ((0, 0), 0), "level {level}");
    }
}

#[test]
fn after_an_audit_a_blob_stays_for_as_long_as_the_store_has_its_borrower() {
    let mut node = Node::new(Level::HIGHEST);
    let (session, lifetime) = (Generation(1), Lifetime::History);
    let name = Name::Reported { session, epoch: Epoch(1), sequence: 1, lifetime, nonce: 0 };
    let (cluster, content_type) = ("c".to_owned(), String::new());
    let input = Reference { cluster, name, content_type, bytes: 0, hash: [0; 32] }.payload();
    node.commit(Command::Start(Box::new(Start { input, ..start("child", "", 0) })));
    node.commit(control("child", Action::Terminate));
    let garbage =
        |node: &Node| node.machine.state().apps().garbage(vec![name], |key| Ok::<_, ()>(node.records.0.get(key)));
    node.audit();
    assert_eq!(garbage(&node), []);
    node.records.0.clear();
    node.audit();
    assert_eq!(garbage(&node), [name]);
}

#[test]
fn a_child_waits_for_the_lookup_of_its_id_and_avoids_one_in_the_store() {
    let mut node = Node::new(Level::HIGHEST);
    let host = Host { agent: AgentId("east".to_owned()), instance: AgentInstance(1) };
    let (Host { agent, instance }, address) = (host.clone(), "east:1".to_owned());
    let register =
        EntryCommand::RegisterAgent { agent, instance, address, store: StoreId::NONE, traits: <_>::default() };
    node.apply(&node.entry(register));
    node.run("child");
    node.commit(Command::Start(Box::new(Start { host: Some(host), ..start("parent", "", 0) })));
    let parent = node.machine.state().apps().find_loaded(&SessionId("parent".to_owned())).expect("it has started");
    let (session, epoch) = (parent.generation, parent.placement.epoch);
    let wake = Command::Wake { session, host: None };
    let (early, _) = node.propose(EntryCommand::Engine(wake.clone()), None);
    let request = ChildRequest {
        app: "shop".to_owned(),
        id: SessionId("child".to_owned()),
        input: <_>::default(),
        timeout_ms: None,
        on_start: None,
        on_finish: Some("key".to_owned()),
        detached: false,
        sizes: BTreeMap::new(),
        flow: <_>::default(),
        is_protected: false,
        labels: BTreeMap::new(),
    };
    let records = vec![Record::Child { role: RoleId(0), request: Box::new(request) }];
    node.commit(Command::Report(Report { session, epoch, sequence: 1, records }));
    node.apply(&early);
    assert_eq!(node.machine.state().apps().unfinished(), 1);
    node.commit(wake);
    assert!(node.machine.state().apps().find_loaded(&SessionId(format!("child@{}", session.0))).is_some());
}
