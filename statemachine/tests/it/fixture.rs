//! A state machine under test, checked after every entry.

use std::collections::BTreeMap;

use rekindle_legacy::acknowledgements::AwaitedAck;
use rekindle_legacy::directive::{DirectiveChange, Goal, Order, Place};
use rekindle_legacy::recovery::FailedRole;
use rekindle_legacy::session::{Phase, Session};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::LeaseEffect;
use rekindle_model::ids::{AgentId, EntryTime, Generation, NodeId, RequestId, SessionId};
use rekindle_model::reply::EntryReply;
use rekindle_protocol::recovery::line::RecoveryLine;
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::{Applied, StateMachine};

use crate::twin::Twin;

/// Applies entries and checks the invariants after each.
pub(crate) struct Fixture {
    pub(crate) machine: StateMachine,
    pub(crate) time: u64,
    pub(crate) node: u64,
    pub(crate) log: Vec<Entry>,
    twin: Twin,
    /// The last directive sent to each agent, by session.
    sent: BTreeMap<(AgentId, SessionId), Order>,
    /// Every decision made.
    decided: BTreeMap<(SessionId, Generation, u32), (RecoveryLine, Vec<FailedRole>)>,
}

/// Starts at the highest feature level. The recorded logs of `levels.rs` cover earlier levels.
impl Default for Fixture {
    fn default() -> Self {
        let machine = machine_at(Level::HIGHEST);
        let twin = Twin::of(&machine);
        Fixture { machine, time: 0, node: 0, log: Vec::new(), twin, sent: BTreeMap::new(), decided: BTreeMap::new() }
    }
}

/// An empty state machine at the given level.
pub(crate) fn machine_at(to: Level) -> StateMachine {
    let mut machine = StateMachine::default();
    let command = EntryCommand::RaiseLevel { to };
    machine.apply(1, &Entry { time: EntryTime(0), proposer: NodeId(0), request: None, command, lookups: None });
    machine
}

impl Fixture {
    pub(crate) fn apply(&mut self, command: EntryCommand) -> Applied {
        self.apply_request(command, None)
    }

    pub(crate) fn apply_request(&mut self, command: EntryCommand, request: Option<RequestId>) -> Applied {
        let entry = Entry { time: EntryTime(self.time), proposer: NodeId(self.node), request, command, lookups: None };
        assert_eq!(decode_entry(&encode_entry(&entry)).as_ref(), Ok(&entry));
        let before = self.machine.state().snapshot();
        let applied = self.machine.apply(self.next_index(), &entry);
        self.twin.follow((self.next_index(), &entry), &self.machine, &applied);
        self.log.push(entry);
        if matches!(applied.reply, EntryReply::Rejected(_)) {
            assert!(
                applied.replayed.directives.is_empty() && applied.lease_effects.is_empty(),
                "a refused command has no effects"
            );
            self.check_unchanged(&before);
        }
        self.check_snapshot();
        self.check_outstanding(&applied.lease_effects, &applied.replayed.directives);
        self.check_decisions();
        applied
    }

    /// Turns the state into that of a new cluster, as restoring a backup does.
    pub(crate) fn restore_into_new_cluster(&mut self, by: u64) {
        self.machine.restore_into_new_cluster(NodeId(by), &[7; 32]);
        self.twin = Twin::of(&self.machine);
        self.sent.clear();
        self.check_snapshot();
        self.check_outstanding(&[], &[]);
    }

    /// Starts at 2, because the first log entry does not come from a client.
    fn next_index(&self) -> u64 {
        self.log.len() as u64 + 2
    }

    pub(crate) fn session(&self, id: &str) -> &Session {
        self.machine.state().deployments.session(&SessionId(id.to_owned())).expect("a session of that name")
    }

    /// All acknowledgements that open recoveries are waiting for.
    pub(crate) fn awaited(&self) -> Vec<AwaitedAck> {
        self.machine.legacy().awaited(..).flat_map(|(_, pending)| pending).collect()
    }

    /// A refused command changes no session, agent or protocol.
    fn check_unchanged(&self, before: &[u8]) {
        let before = StateMachine::restore(before).expect("a snapshot restores");
        assert!(before.state().deployments.sessions().eq(self.machine.state().deployments.sessions()));
        assert!(before.state().agents().eq(self.machine.state().agents()));
        assert!(before.state().deployments.protocols().eq(self.machine.state().deployments.protocols()));
    }

    /// A snapshot restores the whole state, including derived data.
    fn check_snapshot(&self) {
        let bytes = self.machine.state().snapshot();
        let restored = StateMachine::restore(&bytes).expect("a snapshot restores");
        assert_eq!(restored, self.machine);
        assert_eq!(restored.state().snapshot(), bytes);
        assert_eq!(restored.state().digest(), self.machine.state().digest());
    }

    /// A new leader would resend exactly the last directive, for every agent and session.
    fn check_outstanding(&mut self, leases: &[LeaseEffect], changes: &[DirectiveChange]) {
        for effect in leases {
            if let LeaseEffect::Dismiss { agent, .. } = effect {
                self.sent.retain(|(known, _), _| known != agent);
            }
        }
        for DirectiveChange { agent, session } in changes {
            // No directive is due to an agent that was removed in the same entry.
            let Some(after) = self.machine.legacy().order(agent, session) else { continue };
            let key = (agent.clone(), session.clone());
            if let Some(before) = self.sent.insert(key, after.clone()) {
                assert!(before.generation <= after.generation, "generations grow");
                let same = before.generation == after.generation;
                assert!(!same || before.revision < after.revision, "revisions grow");
                assert!(!same || before.epoch <= after.epoch, "epochs do not shrink");
            }
        }
        let remembered = |session: &SessionId| self.machine.state().deployments.session(session).is_some();
        self.sent.retain(|(_, session), _| remembered(session));
        for agent in self.machine.state().agents() {
            // Role locations and blobs always reflect the current state, which may be newer than the directive. Requests made during a
            // recovery are only sent once it has finished.
            let without = |order: &Order| {
                let mut order = Order { places: Vec::new(), blobs: Vec::new(), ..order.clone() };
                if matches!(order.goal, Goal::Freeze { .. } | Goal::Restore(_)) {
                    (order.save_at, order.leaving) = Default::default();
                }
                order
            };
            let sent = self.sent.iter().filter(|((known, _), _)| *known == agent.id).map(|(_, order)| without(order));
            let outstanding: Vec<Order> = self.machine.legacy().outstanding(&agent.id).collect();
            assert_eq!(outstanding.iter().map(without).collect::<Vec<_>>(), sent.collect::<Vec<_>>());
            for order in &outstanding {
                self.check_places(order);
            }
        }
        for session in self.machine.state().deployments.sessions().filter(|session| !session.has_ended()) {
            for agent in session.roles.iter().filter_map(|role| role.agent.as_ref()) {
                let order =
                    self.sent.get(&(agent.clone(), session.id.clone())).expect("an order for whoever has a role");
                let fits = match order.goal {
                    Goal::Freeze { .. } => matches!(session.phase, Phase::Gathering(_)),
                    Goal::Restore(_) => matches!(session.phase, Phase::Restoring(_)),
                    Goal::Run => matches!(session.phase, Phase::Running | Phase::Gathering(_)),
                    Goal::End => false,
                };
                assert!(fits, "{:?} under {:?}", session.phase, order.goal);
            }
        }
    }

    /// The last directive is self-contained: whatever its goal, it has the location of every role.
    fn check_places(&self, order: &Order) {
        let session = self.machine.state().deployments.session(&order.session).expect("the session of an order");
        let place = |agent: &Option<AgentId>| {
            let agent = self.machine.state().agent(agent.as_ref()?)?;
            Some(Place { agent: agent.id.clone(), address: agent.address.clone() })
        };
        let places: Vec<Place> = session.roles.iter().map(|role| place(&role.agent).unwrap_or_default()).collect();
        assert_eq!(order.places, if session.has_ended() { Vec::new() } else { places });
    }

    /// A decision never changes.
    fn check_decisions(&mut self) {
        for session in self.machine.state().deployments.sessions() {
            for recovery in session.recoveries() {
                let Some(decision) = recovery.decision else { continue };
                let key = (session.id.clone(), session.generation, recovery.opening.number.0);
                let decision = (decision.line.clone(), recovery.opening.failed.clone());
                assert_eq!(*self.decided.entry(key).or_insert_with(|| decision.clone()), decision);
            }
        }
    }
}
