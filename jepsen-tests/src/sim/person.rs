//! An external role: a person answers through the cluster, and the role's worker sends the answers that the cluster holds.

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::command::{Command, ExternalMessage, Reply, Warning};
use rekindle_statemachine::events::{SessionEvent, SessionEventKind};
use rekindle_statemachine::ids::Generation;

use super::invariants::{broken, questions};
use super::world::{World, session_id};

impl World {
    /// Called when an external role's worker is about to send. The worker sends the stored answer; if there is none,
    /// the simulated person submits one. Returns whether either happened.
    pub(super) fn speak(&mut self, at: usize, id: RoleId) -> bool {
        let protocol = self.setting.protocol.clone();
        let (Some(program), Some(role)) = (self.agents[at].programs.get(&id), self.session().role(id)) else {
            return false;
        };
        let Some(choice) = program.next_send(&protocol).filter(|_| role.incarnation.0 == program.incarnation) else {
            return false;
        };
        let deeds = &self.truth.deeds(id)[..program.position()];
        let sent = deeds.iter().filter(|deed| deed.direction == Direction::Send).count() as u64;
        let question = questions::current(deeds);
        let Some(signal) = role.signals(sent).next().cloned() else {
            let payload = question.to_string().into_bytes();
            let signal = ExternalMessage { to: choice.action.peer, label: choice.action.label.clone(), payload };
            let (session, generation, after) = (session_id(), Generation::UNNAMED, sent + role.skipped_questions());
            return self.apply(None, Command::Answer { session, generation, role: id, signal, after }) == Reply::Done;
        };
        questions::check(id, serde_json::from_slice(&signal.payload).expect("a number"), question);
        let mut edges = protocol.image.machines[id.index()].states[program.state().index()].edges.iter();
        let Some(edge) = edges.find(|edge| edge.action.peer == signal.to && edge.action.label == signal.label) else {
            broken("questions", format!("{id:?} is to send `{}`, which its state does not allow", signal.label));
        };
        if let Some(program) = self.agents[at].programs.get_mut(&id) {
            program.send(&protocol.image, &mut self.truth, edge, question);
        }
        true
    }

    /// How often the session's recent events report withdrawn answers.
    pub(super) fn withdrawals(&self) -> u64 {
        let withdraws = |event: &&SessionEvent| {
            matches!(event.kind, SessionEventKind::Warned { warning: Warning::AnswersWithdrawn { .. }, .. })
        };
        self.machine.session(&session_id()).map_or(0, |session| session.events.iter().filter(withdraws).count() as u64)
    }
}
