//! Checks the recovery that an agent has decided, before the nodes store it: it must leave no message received but unsent, and may roll
//! back only the roles that the recovery table allows for that failure. A wider recovery needs an app that asks for it, and enough
//! failures, and ends at the stable line.

use std::collections::BTreeSet;

use rekindle_model::ids::Generation;
use rekindle_model::recovery::trace::{Timeline, Trace};
use rekindle_model::reply::Refusal;
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::widening::Scope;
use rekindle_model::rollback::{Change, Cut, Origin, Reason, Rollback};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::{Pause, Phase};
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;

use super::checkpoint_requests::stable_line;
use crate::rules::context::ApplyContext;
use crate::rules::flow::remnants;
use crate::rules::placement::follow_leases;

/// A cut that the state machine does not apply.
pub(crate) struct WrongCut {
    origin: Origin,
    /// Completes "the cluster refused a rollback, because".
    cause: String,
}

pub(crate) fn check(session: &Session, spec: &RevisionSpec, record: &Record) -> Result<(), WrongCut> {
    let Record::Rollback(change) = record else { return Ok(()) };
    let Change::Cut { rollback, .. } = &**change else { return Ok(()) };
    if !session.placement.rules().recovery_tables {
        return Ok(());
    }
    let journals: Vec<_> = session.past.roles.iter().map(|role| &role.journal).collect();
    let trace = Trace::of(spec, session.network(spec), &journals);
    check_messages(&trace, &rollback.cuts)
        .and_then(|()| match rollback.cuts.iter().map(scope_of).max() {
            None | Some(Scope::Line) => check_rows(&trace, spec, rollback),
            Some(scope) => check_widened(session, &trace, spec, (rollback, scope)),
        })
        .map_err(|cause| WrongCut { origin: rollback.origin, cause })
}

/// Checks that no message is received, or still in transit, once its send is undone.
fn check_messages(trace: &Trace<'_>, cuts: &[Cut]) -> Result<(), String> {
    let name = |role| trace.network.role_name(role);
    let mut line: Vec<u64> = trace.timelines.iter().map(Timeline::end).collect();
    let mut seen = BTreeSet::new();
    for cut in cuts {
        let end = line.get_mut(cut.role.index()).filter(|_| seen.insert(cut.role));
        *end.ok_or_else(|| format!("it names role `{}` twice", name(cut.role)))? = cut.to;
    }

    let sent = trace.sent_at(&line);
    for message in trace.exchanges.iter().filter(|it| it.sent.is_some_and(|at| at >= line[it.from.index()])) {
        let (from, to) = (message.from, message.to);
        let is_in_journal = message.received.is_some_and(|at| at < line[to.index()]);
        if is_in_journal || has_saved_more(trace, (from, to), sent[from.index()].get(to)) {
            let (receiver, label, sender) = (name(to), message.label, name(from));
            return Err(format!("role `{receiver}` would keep `{label}` from `{sender}`, whose send is rolled back"));
        }
    }

    let keeps_unsent =
        |cut: &&Cut| trace.states[cut.role.index()].is_some() && !sent[cut.role.index()].covers(&cut.sent);
    match cuts.iter().find(keeps_unsent) {
        Some(cut) => Err(format!("it keeps a message of role `{}` whose send is rolled back", name(cut.role))),
        None => Ok(()),
    }
}

/// Whether the receiver's checkpoint depends on more than `count` messages of a channel.
fn has_saved_more(trace: &Trace<'_>, (from, to): (RoleId, RoleId), count: u64) -> bool {
    let Some(Timeline { base, .. }) = trace.timelines.get(to.index()) else { return false };
    // A checkpoint also counts the messages that a quorum has discarded, and those that a role had consumed before it stayed down.
    let mut forks = trace.network.roles[to.index()].nodes.iter().flat_map(|node| &node.forks);
    base.received.get(from) > count && !base.down && forks.all(|fork| fork.quorum.is_none())
}

fn check_rows(trace: &Trace<'_>, spec: &RevisionSpec, rollback: &Rollback) -> Result<(), String> {
    if rollback.origin != Origin::Failure {
        return Ok(());
    }
    let allowed = trace.roles_in(Scope::Line, spec, &rollback.failed);
    let Some(cut) = rollback.cuts.iter().find(|cut| !allowed.contains(&cut.role)) else { return Ok(()) };
    let failed: Vec<&str> = rollback.failed.iter().map(|role| trace.network.role_name(*role)).collect();
    if failed.is_empty() {
        return Err("it names no role that has failed".to_owned());
    }
    Err(format!(
        "the recovery table does not let this failure of `{}` roll back role `{}`",
        failed.join("`, `"),
        trace.network.role_name(cut.role)
    ))
}

fn scope_of(cut: &Cut) -> Scope {
    if let Reason::Widened(scope) = cut.reason { scope } else { Scope::Line }
}

/// Checks that the failures justify the scope, that a role outside it goes back only for an orphan, and that none passes the stable line.
fn check_widened(
    session: &Session,
    trace: &Trace<'_>,
    spec: &RevisionSpec,
    (rollback, scope): (&Rollback, Scope),
) -> Result<(), String> {
    let failed = rollback.failed.iter().filter_map(|role| session.past.roles.get(role.index()));
    let widest = failed.map(|role| spec.widest_scope(role.journal.failures.count)).max();
    if rollback.origin != Origin::Failure || widest < Some(scope) {
        return Err("it is wider than the app's settings allow after these failures".to_owned());
    }

    let included = trace.roles_in(scope, spec, &rollback.failed);
    let stable = stable_line(session, spec, trace);
    let mut line: Vec<u64> = trace.timelines.iter().map(Timeline::end).collect();
    for cut in &rollback.cuts {
        line[cut.role.index()] = cut.to;
    }
    // The orphans of a role are known only if its journal can be followed to its end.
    for cut in rollback.cuts.iter().filter(|cut| trace.states[cut.role.index()].is_some()) {
        let name = trace.network.role_name(cut.role);
        if cut.to < stable[cut.role.index()] {
            return Err(format!("it takes role `{name}` back beyond the stable line"));
        }
        if !included.contains(&cut.role) && trace.first_orphan(cut.role, &line).is_none() {
            return Err(format!("role `{name}` is not in the failed role's row, and has received no undone message"));
        }
    }
    Ok(())
}

/// Pauses the session and ends its assignment, because the agent's copy of the journals is already cut. Returns the reply to the report.
pub(crate) fn refuse(context: &mut ApplyContext<'_>, generation: Generation, cut: &WrongCut) -> Refusal {
    let reason = truncated(format!("the cluster refused a rollback, because {}", cut.cause));
    let (leases, now) = (context.leases, context.now);
    remnants::await_agent(context, generation);
    let outcome = context.change(generation, |session, spec, effects| {
        // The notice has to be addressed while the session still has its agent.
        session.notify(effects);
        session.log_line(RoleId(0), "error", reason.clone(), now);
        if matches!(cut.origin, Origin::Rewind | Origin::Repair) {
            session.rollbacks_mut().request = None;
        }
        let reason =
            format!("{reason}\nhint: nothing was rolled back; resume the session to recover from its stored journals");
        session.lifecycle.pause = Some(Box::new(Pause { reason, retry: None }));
        session.lifecycle.phase = Phase::Paused;
        session.flow.revoke_permits(&<_>::default());
        session.measure();
        follow_leases(session, spec, leases, effects);
    });
    outcome.err().unwrap_or(Refusal::Invalid(reason))
}
