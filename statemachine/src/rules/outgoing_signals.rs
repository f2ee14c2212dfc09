//! Performs the calls of `ctx.send_signal` and `ctx.cancel_child` in an agent's report, and stores each result (its *receipt*) so that a
//! retry is not delivered twice.

use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::interactions::outgoing_signals::{OutgoingSignal, OutgoingSignals, Receipt};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::report::{Record, Report};
use rekindle_model::session::{Session, SessionHead};
use rekindle_protocol::mutants::Mutant;
use rekindle_state::tables::Apps;

use super::context::ApplyContext;
use super::lifecycle::scheduling;
use super::signals;

pub(super) fn follow(context: &mut ApplyContext<'_>, report: &Report) {
    for record in &report.records {
        match record {
            Record::OutgoingSignal(post) => answer(context, report, post),
            Record::OutgoingSignalEnded(id) => drop(context.change(report.session, |sender, _, _| forget(sender, id))),
            _ => {}
        }
    }
}

fn answer(context: &mut ApplyContext<'_>, report: &Report, post: &OutgoingSignal) {
    let posts = context.state.session(report.session).and_then(|sender| sender.outgoing_signals.as_ref());
    let earlier = posts.and_then(|it| it.receipts.get(&post.id)).map(|(.., receipt)| receipt.clone());
    let delivered = earlier.filter(|receipt| receipt.is_ok() && !Mutant::PostDeliveredAgain.is_injected());
    let receipt = delivered.unwrap_or_else(|| deliver(context, report.session, post));
    drop(context.change(report.session, |sender, _, effects| {
        let receipts = &mut sender.outgoing_signals.get_or_insert_default().receipts;
        if receipts.len() >= limits::RECEIPTS {
            receipts.pop_first();
        }
        receipts.insert(post.id.clone(), (report.epoch, post.number, receipt));
        sender.notify(effects);
    }));
}

fn forget(sender: &mut Session, id: &str) {
    if let Some(posts) = &mut sender.outgoing_signals {
        posts.receipts.remove(id);
    }
    sender.outgoing_signals.take_if(|posts| **posts == OutgoingSignals::default());
}

/// Ignores the history, which the leader has not read for a report. A refusal does not reveal whether a session out of reach exists.
fn deliver(context: &mut ApplyContext<'_>, generation: Generation, post: &OutgoingSignal) -> Receipt {
    let sender = context.state.session(generation).ok_or(Refusal::Stale)?;
    let is_child = |session: &SessionHead| session.children.parent.is_some_and(|it| it.generation == generation);
    let receiver = context.state.find(&post.to).filter(|it| is_child(it) || reaches(context.state, sender, it));
    let to = excerpt(&post.to.0, limits::ID_BYTES);
    // A child that has finished is known only by its id. That begins with its parent's, of which a long one is shortened.
    let stem = format!("{}:", sender.id);
    let has_stem = post.to.0.starts_with(&stem[..stem.floor_char_boundary(limits::ID_BYTES / 2)]);
    match (&post.signal, receiver) {
        (Some(signal), Some(_)) => {
            signals::send(context, &post.to, signal)?;
            Ok(context.state.find(&post.to).map_or(0, |receiver| receiver.signals.count))
        }
        (Some(_), None) => Err(Refusal::UnknownSession(SessionId(to))),
        (None, other) if !other.map_or(has_stem, is_child) => {
            Err(Refusal::Invalid(format!("session `{to}` is not a child of `{}`", sender.id)))
        }
        // Another request would lift a pause of its cleanup.
        (None, Some(child)) if !child.lifecycle.is_stopping() => {
            let (child, reason) = (child.generation, format!("its parent `{}` has cancelled it", sender.id));
            scheduling::cancel(context, child, reason);
            Ok(0)
        }
        (None, _) => Ok(0),
    }
}

/// Whether both the token that started the sender and the one that deployed its code cover the receiver.
fn reaches(apps: &Apps, sender: &SessionHead, receiver: &SessionHead) -> bool {
    let Some(revision) = apps.revision(sender.revision) else { return false };
    let (deployed, spec) = (&revision.spec, apps.spec_of(receiver));
    let covers = |app: &str, session: &str| spec.name().starts_with(app) && receiver.id.0.starts_with(session);
    covers(&sender.apps, sender.session_prefix())
        && covers(&deployed.apps, &deployed.sessions)
        && (!deployed.confines_children || spec.app == deployed.app)
}
