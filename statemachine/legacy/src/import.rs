//! Replaces a deployment-file session that a release up to 0.8.0 stored with an app session that starts at its stable line.
//!
//! The leader converts the [line](super::stable_line), because that takes the blob store. No node proposes reports for
//! a stored session, so its line and its steps cannot change between that and the entry. Outputs and answers move
//! within the state.
//!
//! Invariant: the id belongs to exactly one of the two sessions, and a refused import changes neither.

use rekindle_model::command::Restore;
use rekindle_model::ids::{Epoch, Generation};
use rekindle_model::import::{CarriedAnswers, CarriedRole, Carryover};
use rekindle_model::interactions::imported_answers::{ImportedAnswer, ImportedQuestion};
use rekindle_model::reply::Rejection;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::{JSON, Payload};
use rekindle_protocol::image::{Direction, Edge, Machine};

use crate::deployments::Deployments;
use crate::index::Index;
use crate::rules::context::{require_live, require_named};
use crate::rules::garbage_collection::at_latest_line;
use crate::session::{Role, Session};

/// A session that has left the state for its import.
#[must_use = "the import has to be finished or aborted"]
pub struct Importing(Shared<Session>);

impl Deployments {
    /// Removes the session that `restore` continues, and returns what the new session takes over from it.
    pub fn begin_import(
        &mut self,
        generation: Generation,
        restore: &Restore,
    ) -> Result<(Importing, Carryover), Rejection> {
        let id = &restore.id;
        let unknown = || Rejection::UnknownSession(id.clone());
        let session = self.sessions.get(id).ok_or_else(unknown)?.clone();
        require_named(&session, generation)?;
        require_live(&session)?;
        let image = self.protocols.get(&session.protocol).ok_or_else(unknown)?;
        let latest = at_latest_line(&session, image);
        let line = latest.roles.iter().map(|role| role.progress.stable());
        if !restore.saved.positions().map(|(_, position)| position).eq(line) {
            return Err(Rejection::invalid(format!("session `{id}` has another stable line than the import")));
        }
        let carryover = carryover(&latest, &image.machines);
        self.sessions.remove(id);
        Ok((Importing(session), carryover))
    }

    /// Puts the session back, because the new one was refused.
    pub fn abort_import(&mut self, Importing(session): Importing) {
        self.sessions.insert(session.id.clone(), session);
    }

    pub fn finish_import(&mut self, Importing(session): Importing, index: &mut Index) {
        index.remove(&session);
        if let Some(table) = session.table.filter(|table| !index.uses(table)) {
            self.tables.remove(&table);
        }
    }
}

fn carryover(session: &Session, machines: &[Machine]) -> Carryover {
    let carry = |(role, machine): (&Role, &Machine)| {
        let (deleted_outputs, outputs) = role.outputs.before(role.progress.stable());
        CarriedRole { deleted_outputs, outputs: outputs.map(json).collect(), answers: answers(role, machine) }
    };
    let incarnation = session.roles.iter().map(|role| role.incarnation.0).max().unwrap_or_default();
    Carryover {
        roles: session.roles.iter().zip(machines).map(carry).collect(),
        epoch: Epoch(incarnation.max(1)),
        pause: session.paused.as_ref().map(|pause| pause.reason.to_string()),
    }
}

/// Groups the signals of an external role by the question that precedes them.
fn answers(role: &Role, machine: &Machine) -> CarriedAnswers {
    let base = &role.progress.recorded.base;
    let questions = role.questions.since(base.position).filter(|_| !has_ambiguous_sends(machine));
    let Some(questions) = questions else {
        return CarriedAnswers { withdrawn: role.signals.len(), ..CarriedAnswers::default() };
    };
    let mut signals: Vec<ImportedAnswer> = role
        .signals(0)
        .map(|signal| ImportedAnswer { label: signal.label.clone(), payload: json(&signal.payload) })
        .collect();
    let mut held = Vec::new();
    for question in questions.rev() {
        let earlier = usize::try_from(question.sent.saturating_sub(base.sent.sum())).unwrap_or(usize::MAX);
        let answers = signals.split_off(earlier.min(signals.len()));
        if !answers.is_empty() || !held.is_empty() {
            // A signal that was queued before its question answers any message.
            let digest = (question.queued <= question.sent).then_some(question.digest);
            let number = question.position.saturating_sub(question.sent).saturating_add(1);
            held.push(ImportedQuestion { number, digest, answers });
        }
    }
    CarriedAnswers { due: signals, held: held.into_iter().rev().collect(), withdrawn: 0 }
}

/// Whether one label can go to several peers at once or in a row. A stored signal names its one receiver, whereas that
/// of an app takes the first send with its label, or all sends of a multicast.
fn has_ambiguous_sends(machine: &Machine) -> bool {
    let is_send = |edge: &&Edge| edge.action.direction == Direction::Send;
    machine.states.iter().any(|state| {
        state.edges.iter().filter(is_send).any(|edge| {
            let next = machine.state(edge.to).into_iter().flat_map(|next| &next.edges);
            let mut others = state.edges.iter().chain(next).filter(is_send);
            others.any(|other| other.action.label == edge.action.label && other.action.peer != edge.action.peer)
        })
    })
}

pub(super) fn json(text: &[u8]) -> Payload {
    Payload { content_type: JSON.to_owned(), data: text.to_vec().into() }
}
