//! Accepts signals: messages that a person or a client program sends as an external role.
//!
//! A signal is committed before the role's process receives it, so that the role sends the same message again after a
//! failure.

use std::num::NonZeroU64;

use rekindle_model::ids::Generation;
use rekindle_model::reply::reasons::{InvalidReason, Quantity};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::shared::Shared;
use rekindle_protocol::image::{Direction, RoleId};

use crate::command::{ExternalMessage, Warning};
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::limits;
use crate::questions::Question;
use crate::rules::checkpoint_request;
use crate::rules::context::{Process, RuleContext, require_current, require_live, require_named};
use crate::session::Session;

/// Handles [`Command::SendSignal`](crate::Command::SendSignal), and
/// [`Command::Answer`](crate::Command::Answer), which also states how many messages the role has sent before.
/// If two people answer the same question, the second answer is therefore not applied to the next question, which
/// neither has seen.
pub(crate) fn send(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    (generation, id): (Generation, RoleId),
    signal: &ExternalMessage,
    after: Option<u64>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, generation)?;
    require_live(session)?;
    let unknown = || Rejection::UnknownRole { session: session.id.clone(), role: id.0 };
    let machine = ctx.image.machine(id).ok_or_else(unknown)?;
    let mut actions = machine.states.iter().flat_map(|state| &state.edges).map(|edge| &edge.action);
    if !actions.any(|it| it.direction == Direction::Send && it.peer == signal.to && it.label == signal.label) {
        let (name, peer) = (ctx.image.role_name(id), ctx.image.role_name(signal.to));
        return Err(Rejection::invalid(format!("role `{name}` never sends `{}` to `{peer}`", signal.label)));
    }
    if signal.payload.len() > limits::SIGNAL_BYTES {
        return Err(Rejection::limit(Quantity::SignalBytes, limits::SIGNAL_BYTES));
    }
    let total = ctx.index.checkpoint_bytes + session.checkpoint_bytes() + signal.payload.len() as u64;
    let role = &mut session.roles[id.index()];
    if role.done {
        return Err(Rejection::invalid(format!("role `{}` is done", ctx.image.role_name(id))));
    }
    let given = role.signal_count() + role.skipped_questions();
    if after.is_some_and(|after| (role.signal_count()..given).contains(&after)) {
        return Err(Rejection::invalid(format!(
            "role `{}` was asked a different question after a recovery: read it in `session logs`, and answer with `--after {given}`",
            ctx.image.role_name(id)
        )));
    }
    if let Some(after) = after.filter(|after| *after != given) {
        let role = ctx.image.role_name(id).to_owned();
        return Err(Rejection::Invalid(InvalidReason::SignalPosition { role, given, after }));
    }
    if role.signals.len() >= limits::SIGNALS {
        return Err(Rejection::limit(Quantity::PendingSignals, limits::SIGNALS));
    }
    if role.signal_bytes() + signal.payload.len() > limits::SIGNALS_BYTES {
        return Err(Rejection::limit(Quantity::PendingSignalBytes, limits::SIGNALS_BYTES));
    }
    if total > limits::CHECKPOINT_TOTAL_BYTES {
        let what = "bytes of all checkpoints".into();
        return Err(Rejection::Limit { what, limit: limits::CHECKPOINT_TOTAL_BYTES });
    }
    role.signals.push_back(Shared::new(signal.clone()));
    if role.signals.len() >= limits::SIGNALS / 2 || role.signal_bytes() >= limits::SIGNALS_BYTES / 2 {
        checkpoint_request::save_more_often(ctx, session, id, NonZeroU64::MIN, effects);
    }
    Ok(EntryReply::Done)
}

/// Handles [`AgentReport::RecordQuestion`](crate::command::AgentReport::RecordQuestion). The agent delivers the message only after this entry,
/// so the role never sees a new question together with the answer to an old one.
pub(crate) fn record_question(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    (position, sent): (u64, u64),
    digest: [u8; 32],
) -> Result<EntryReply, Rejection> {
    require_current(ctx, session, process)?;
    let role = &mut session.roles[process.role.index()];
    let queued = role.signal_count();
    if position < role.progress.stable() {
        return Ok(EntryReply::Done);
    }
    let valid = role.questions.record(Question { position, sent, digest, queued });
    let withdrawn = usize::try_from(queued.saturating_sub(valid.unwrap_or(queued))).unwrap_or(usize::MAX);
    let withdrawn = withdrawn.min(role.signals.len());
    if withdrawn > 0 {
        role.signals.truncate(role.signals.len() - withdrawn);
        let warning = Warning::AnswersWithdrawn { count: withdrawn as u64 };
        session.record_event(ctx.meta.time, SessionEventKind::Warned { role: process.role, warning });
    }
    Ok(EntryReply::Done)
}
