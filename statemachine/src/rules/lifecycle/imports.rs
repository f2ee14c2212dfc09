//! Starts the app session that continues a deployment-file session (up to 0.8.0), and later delivers its external roles' stored answers.

use rekindle_model::command::Restore;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::import::{CarriedAnswers, Carryover};
use rekindle_model::interactions::imported_answers::ImportedAnswer;
use rekindle_model::journal::{Question, Signal};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::Session;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_state::history::spill;

use super::starting;
use crate::rules::context::ApplyContext;
use crate::rules::supervision::journals::release_output;

pub(crate) fn import(
    context: &mut ApplyContext<'_>,
    restore: &Restore,
    carryover: Carryover,
) -> Result<Reply, Refusal> {
    let reply = starting::start_saved(context, restore)?;
    if reply != (Reply::Started { created: true }) {
        return Err(Refusal::IdInUse(restore.id.clone()));
    }
    let now = context.now;
    context.change(Generation(context.entry), |session, spec, effects| {
        session.placement.epoch = carryover.epoch;
        for (id, role) in (0..).map(RoleId).zip(carryover.roles) {
            carry_outputs(session, id, role.deleted_outputs, role.outputs, effects);
            if spec.is_external(session.network(spec).role_name(id)) {
                carry_answers(session, id, role.answers, now);
            }
        }
        session.measure();
    })?;
    if let Some(reason) = carryover.pause {
        starting::pause_at_start(context, reason)?;
    }
    Ok(reply)
}

fn carry_outputs(session: &mut Session, id: RoleId, deleted: u64, outputs: Vec<Payload>, effects: &mut Vec<Effect>) {
    if deleted > 0 {
        // A chunk without outputs tells readers to skip to its number.
        let gap = &mut session.past.roles[id.index()].outputs;
        gap.count = deleted;
        session.spilled_bytes += spill(session.generation, id, gap, effects);
    }
    for output in outputs {
        release_output(session, id, output, effects);
    }
}

fn carry_answers(session: &mut Session, id: RoleId, answers: CarriedAnswers, now: EntryTime) {
    buffer(session, id, answers.due, None, now);
    report_withdrawn(session, id, answers.withdrawn, now);
    if !answers.held.is_empty() {
        session.rollbacks_mut().imported_answers.insert(id, answers.held);
    }
}

/// Compares a message that an external role has received with the one that it had received at that point before the
/// import, and delivers or withdraws the answers that wait for it.
pub(crate) fn answer(
    session: &mut Session,
    id: RoleId,
    question: &Question,
    now: EntryTime,
    effects: &mut Vec<Effect>,
) {
    let Some(rollbacks) = session.past.ledger_mut() else { return };
    let Some(mut held) = rollbacks.imported_answers.remove(&id) else { return };
    let skipped = rollbacks.effects_of(id).map_or(0, |effects| effects.withdrawn_questions);
    let number = question.number.saturating_sub(skipped);
    let repeated = held.pop_front_if(|earlier| earlier.number == number && earlier.equals(question));
    if held.front().is_some_and(|next| next.number > number) {
        rollbacks.imported_answers.insert(id, held);
    } else {
        report_withdrawn(session, id, held.iter().map(|earlier| earlier.answers.len()).sum(), now);
    }
    if let Some(earlier) = repeated.filter(|earlier| !earlier.answers.is_empty()) {
        let is_bound = earlier.digest.is_some() && !question.answers.is_empty();
        buffer(session, id, earlier.answers, is_bound.then_some(question.number), now);
        session.notify(effects);
    }
}

/// Buffers signals as if a client sent them now, so only the first one can be bound to a question.
fn buffer(
    session: &mut Session,
    role: RoleId,
    answers: Vec<ImportedAnswer>,
    mut question: Option<u64>,
    time: EntryTime,
) {
    for ImportedAnswer { label, payload } in answers {
        session.bytes += payload.size() as u64;
        let number = session.signals.next_number();
        session.signals.buffered.push(Signal { number, role, label, payload, time, question: question.take() });
    }
}

fn report_withdrawn(session: &mut Session, role: RoleId, count: usize, now: EntryTime) {
    if count > 0 {
        let text = format!(
            "{count} of the answers from before the import cannot be matched with their questions, and are withdrawn; \
             answer again"
        );
        session.log_line(role, "warning", text, now);
    }
}
