//! A state machine under test, checked after every entry.

use std::collections::BTreeMap;

use rekindle_protocol::recovery::line::RecoveryLine;
use rekindle_statemachine::agents::AwaitedAck;
use rekindle_statemachine::codec::{decode_entry, encode_entry};
use rekindle_statemachine::command::{Command, Entry, Reply};
use rekindle_statemachine::effect::{Effect, Goal, Order, Place};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{AgentId, EntryTime, Generation, NodeId, RequestId, SessionId};
use rekindle_statemachine::recovery::FailedRole;
use rekindle_statemachine::session::{Phase, Session};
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
    let command = Command::RaiseLevel { to };
    machine.apply(1, &Entry { time: EntryTime(0), proposer: NodeId(0), request: None, command, lookups: None });
    machine
}

impl Fixture {
    pub(crate) fn apply(&mut self, command: Command) -> Applied {
        self.apply_request(command, None)
    }

    pub(crate) fn apply_request(&mut self, command: Command, request: Option<RequestId>) -> Applied {
        let entry = Entry { time: EntryTime(self.time), proposer: NodeId(self.node), request, command, lookups: None };
        assert_eq!(decode_entry(&encode_entry(&entry)).as_ref(), Ok(&entry));
        let before = self.machine.snapshot();
        let applied = self.machine.apply(self.next_index(), &entry);
        self.twin.follow((self.next_index(), &entry), &self.machine, &applied);
        self.log.push(entry);
        if matches!(applied.reply, Reply::Rejected(_)) {
            assert!(applied.effects.is_empty(), "a refused command has no effects");
            self.check_unchanged(&before);
        }
        self.check_snapshot();
        self.check_outstanding(&applied.effects);
        self.check_decisions();
        applied
    }

    /// Turns the state into that of a new cluster, as restoring a backup does.
    pub(crate) fn restore_into_new_cluster(&mut self, by: u64) {
        self.machine.restore_into_new_cluster(NodeId(by), &[7; 32]);
        self.twin = Twin::of(&self.machine);
        self.sent.clear();
        self.check_snapshot();
        self.check_outstanding(&[]);
    }

    /// Starts at 2, because the first log entry does not come from a client.
    fn next_index(&self) -> u64 {
        self.log.len() as u64 + 2
    }

    pub(crate) fn session(&self, id: &str) -> &Session {
        self.machine.session(&SessionId(id.to_owned())).expect("a session of that name")
    }

    /// All acknowledgements that open recoveries are waiting for.
    pub(crate) fn awaited(&self) -> Vec<AwaitedAck> {
        self.machine.awaited(..).flat_map(|(_, pending)| pending).collect()
    }

    /// A refused command changes no session, agent or protocol.
    fn check_unchanged(&self, before: &[u8]) {
        let before = StateMachine::restore(before).expect("a snapshot restores");
        assert!(before.sessions().eq(self.machine.sessions()));
        assert!(before.agents().eq(self.machine.agents()));
        assert!(before.protocols().eq(self.machine.protocols()));
    }

    /// A snapshot restores the whole state, including derived data.
    fn check_snapshot(&self) {
        let bytes = self.machine.snapshot();
        let restored = StateMachine::restore(&bytes).expect("a snapshot restores");
        assert_eq!(restored, self.machine);
        assert_eq!(restored.snapshot(), bytes);
        assert_eq!(restored.digest(), self.machine.digest());
    }

    /// A new leader would resend exactly the last directive, for every agent and session.
    fn check_outstanding(&mut self, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send { agent, session } => {
                    // No directive is due to an agent that was removed in the same entry.
                    let Some(after) = self.machine.order(agent, session).next() else { continue };
                    let key = (agent.clone(), session.clone());
                    if let Some(before) = self.sent.insert(key, after.clone()) {
                        assert!(before.generation <= after.generation, "generations grow");
                        let same = before.generation == after.generation;
                        assert!(!same || before.revision < after.revision, "revisions grow");
                        assert!(!same || before.epoch <= after.epoch, "epochs do not shrink");
                    }
                }
                Effect::Dismiss { agent, .. } => self.sent.retain(|(known, _), _| known != agent),
                Effect::Assign { .. } => {}
            }
        }
        let remembered = |session: &SessionId| self.machine.session(session).is_some();
        self.sent.retain(|(_, session), _| remembered(session));
        for agent in self.machine.agents() {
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
            let outstanding: Vec<Order> = self.machine.outstanding(&agent.id).collect();
            assert_eq!(outstanding.iter().map(without).collect::<Vec<_>>(), sent.collect::<Vec<_>>());
            for order in &outstanding {
                self.check_places(order);
            }
        }
        for session in self.machine.sessions().filter(|session| !session.has_ended()) {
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
        let session = self.machine.session(&order.session).expect("the session of an order");
        let place = |agent: &Option<AgentId>| {
            let agent = self.machine.agent(agent.as_ref()?)?;
            Some(Place { agent: agent.id.clone(), address: agent.address.clone() })
        };
        let places: Vec<Place> = session.roles.iter().map(|role| place(&role.agent).unwrap_or_default()).collect();
        assert_eq!(order.places, if session.has_ended() { Vec::new() } else { places });
    }

    /// A decision never changes.
    fn check_decisions(&mut self) {
        for session in self.machine.sessions() {
            for recovery in session.recoveries() {
                let Some(decision) = recovery.decision else { continue };
                let key = (session.id.clone(), session.generation, recovery.opening.number.0);
                let decision = (decision.line.clone(), recovery.opening.failed.clone());
                assert_eq!(*self.decided.entry(key).or_insert_with(|| decision.clone()), decision);
            }
        }
    }
}
