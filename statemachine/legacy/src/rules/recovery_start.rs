//! Opens a recovery: determines the failed and the frozen roles, and the positions that are already known.
//!
//! The roles of a deployment file run on several agents, so the nodes collect their positions and compute the line:
//!
//! 1. **Failure.** The agent reports the role, incarnation, kind and position. Reports about older incarnations are
//!    rejected. If an agent is replaced or its lease expires, all its roles fail.
//! 2. **Positions.** Frozen roles perform no events, and their agents report their histories.
//! 3. **Decision.** Every replica computes the line from the log. A further failure opens a new recovery, in which
//!    unacknowledged restarts count as failed at their earlier line.
//! 4. **Restore.** Agents start higher incarnations, reset channel counters and redeliver. The last acknowledgement
//!    resumes the session.
//!
//! If the row names only the failed role and no recovery is open, steps 1 to 3 are one log entry.
//!
//! Receivers drop the rolled-back messages of older incarnations.
//!
//! A finished role stays finished when its host is lost, unless the line rolls it back. Under `durable` it counts as
//! failed, because peers may need its disk.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::{AgentId, EntryTime, Epoch, RecoveryNumber};
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::recovery::{Ending, FailedRole, Gathering, Opening, Restoring, Scope};
use crate::rules::context::RuleContext;
use crate::rules::{decision, directives, strategy, transfer, version};
use crate::session::{Phase, Role, Session};
use crate::spec::Strategy;

/// A failed role and its known history. `None` means that its agent must be asked for it.
pub(super) struct Failure {
    pub(super) failed: FailedRole,
    pub(super) history: Option<History>,
    /// The end of what its process wrote to its standard error.
    pub(super) stderr_tail: String,
}

/// Opens the next recovery, which supersedes an open one.
pub(super) fn open(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    fresh: Vec<Failure>,
    scope: Scope,
    detected: EntryTime,
    effects: &mut Vec<DirectiveChange>,
) {
    for failure in &fresh {
        let FailedRole { role, kind, cause, incarnation } = failure.failed.clone();
        let known = session.roles[role.index()].progress.known();
        let position = failure.history.as_ref().map_or(known, History::position);
        session.record_event(ctx.meta.time, SessionEventKind::RoleFailed { role, incarnation, kind, cause, position });
        session.record_stderr_tail(ctx.meta.time, role, incarnation, failure.stderr_tail.clone());
    }
    let all_for_one = session.spec.strategy == Strategy::AllForOne && !fresh.is_empty();
    let scope = if all_for_one { Scope::All } else { scope };
    let number = session.recoveries().next_back().map_or(0, |last| last.opening.number.0) + 1;
    let busy = busy_agents(session);
    transfer::abort(ctx, session, None);
    let (failures, scope) = supersede(session, fresh, scope);
    for role in failures.keys() {
        session.roles[role.index()].done = false;
    }
    // Roles that are still blocked after the recovery report it again.
    session.roles.iter_mut().for_each(|role| role.waits = None);
    let everyone: Vec<RoleId> = ctx.image.role_ids().collect();
    let affected = affected(ctx, session, &failures);
    let widened = match scope {
        Scope::Minimal => Vec::new(),
        Scope::Affected => affected.iter().copied().collect(),
        Scope::All => everyone.clone(),
    };
    // Strategies without the recovery line need to know what every role has sent to the restarted ones.
    let by_line = strategy::follows_the_line(session.spec.strategy);
    let frozen = if scope == Scope::Minimal && by_line { affected.into_iter().collect() } else { everyone };
    session.epoch = Epoch(session.epoch.0 + 1);
    let opening = Opening {
        number: RecoveryNumber(number),
        epoch: session.epoch,
        scope,
        failed: failures.values().map(|failure| failure.failed.clone()).collect(),
        frozen,
        widened,
        detected,
        opened: ctx.meta.time,
        opened_by: ctx.meta.proposer,
    };
    session.record_event(ctx.meta.time, SessionEventKind::RecoveryOpened { recovery: opening.number });
    let positions = known_positions(&opening, &session.roles, failures);
    ask_or_decide(ctx, session, Gathering { opening, positions }, busy, effects);
}

/// The agents involved in the open recovery, which must be told that it is over.
fn busy_agents(session: &Session) -> BTreeSet<AgentId> {
    match &session.phase {
        Phase::Gathering(_) => {
            let asked = session.orders.iter().filter(|(_, issued)| issued.asked.is_some());
            asked.map(|(agent, _)| agent.clone()).collect()
        }
        Phase::Restoring(_) => session.orders.keys().cloned().collect(),
        Phase::Running | Phase::Ended { .. } => BTreeSet::new(),
    }
}

/// Closes the open recovery, if any, to make way for a new one. Returns the new one's failed roles and its scope, which
/// is at least as wide. Leaves the phase at `Running` until the caller installs the new one.
fn supersede(session: &mut Session, fresh: Vec<Failure>, scope: Scope) -> (BTreeMap<RoleId, Failure>, Scope) {
    let mut failures = BTreeMap::new();
    let mut widest = scope;
    match std::mem::replace(&mut session.phase, Phase::Running) {
        Phase::Gathering(open) => {
            let Gathering { opening, mut positions } = *open;
            widest = widest.max(opening.scope);
            for failed in &opening.failed {
                let role = &session.roles[failed.role.index()];
                // A position that is still unknown is on a disk or with a live worker, so ask for it again.
                let asked = role.placement.home.is_some() || failed.cause == FailureCause::Restarted;
                let history = positions.remove(&failed.role).or_else(|| (!asked).then(|| role.progress.start()));
                failures.insert(failed.role, Failure { failed: failed.clone(), history, stderr_tail: String::new() });
            }
            session.close_recovery(opening, Ending::Superseded { decision: None });
        }
        Phase::Restoring(open) => {
            widest = widest.max(open.opening.scope);
            let retention = session.spec.retention;
            let unfinished = session.numbered_roles().filter_map(|(id, role)| unfinished(&open, id, role, retention));
            failures.extend(unfinished.map(|failure| (failure.failed.role, failure)));
            for (id, role) in (0u16..).map(RoleId).zip(&mut session.roles) {
                // Its agent has received the handover, unless the role is leaving that agent now.
                if open.has_restored(id) && role.agent.is_some() {
                    role.placement.former = None;
                }
            }
            session.close_recovery(open.opening, Ending::Superseded { decision: Some(open.decision) });
        }
        Phase::Running | Phase::Ended { .. } => {}
    }
    failures.extend(fresh.into_iter().map(|failure| (failure.failed.role, failure)));
    (failures, widest)
}

/// The failure that a role carries into the next recovery because it has not carried out the decision, if any.
fn unfinished(open: &Restoring, id: RoleId, role: &Role, retention: Retention) -> Option<Failure> {
    if open.has_restored(id) || !(open.opening.has_failed(id) || open.decision.restarts(id)) {
        return None;
    }
    let kept = role.agent.is_some() || role.placement.former.is_some();
    let kind = if kept { FailureKind::Worker } else { FailureKind::Supervisor };
    let failed = FailedRole { role: id, kind, cause: FailureCause::Unfinished, incarnation: role.incarnation };
    Some(Failure { failed, history: Some(history_after(role, kind, retention)), stderr_tail: String::new() })
}

/// The part of a failed role's recorded history that survives this kind of failure.
pub(super) fn history_after(role: &Role, kind: FailureKind, retention: Retention) -> History {
    // An agent reports nothing of a role before the messages that belong to it are on disk.
    let kept = kind < FailureKind::Host && retention == Retention::Durable;
    if kept || kind == FailureKind::Worker { role.progress.recorded.clone() } else { role.progress.proven_history() }
}

/// The roles that the failures can affect: those in the recovery table's rows, or all if the table does not apply.
fn affected(ctx: &RuleContext<'_>, session: &Session, failures: &BTreeMap<RoleId, Failure>) -> BTreeSet<RoleId> {
    let everyone = || ctx.image.role_ids().collect();
    // A row assumes failures of kind `worker`, and that no retained message is lost.
    if session.roles.iter().any(|role| !role.progress.lost.is_empty()) {
        return everyone();
    }
    // It also assumes the deployment's modes and a known position; a role that reported too late may have advanced.
    let is_elsewhere = |failed: &FailedRole| failed.cause == FailureCause::Late || version::has_changed(failed);
    if failures.values().any(|failure| is_elsewhere(&failure.failed)) {
        return everyone();
    }
    let mut affected = BTreeSet::new();
    for (&role, failure) in failures {
        let machine = ctx.image.machine(role);
        let state = machine.and_then(|machine| failure.history.as_ref()?.state(machine).ok());
        let row = state.and_then(|state| ctx.table?.row(role, state));
        let Some(row) = row.filter(|_| failure.failed.kind == FailureKind::Worker) else { return everyone() };
        affected.insert(role);
        affected.extend(row.named());
    }
    affected
}

/// The histories that need not be requested: those of finished roles, and those of failed roles unless they are on a
/// disk.
fn known_positions(
    opening: &Opening,
    roles: &[Role],
    failures: BTreeMap<RoleId, Failure>,
) -> BTreeMap<RoleId, History> {
    if opening.scope == Scope::All {
        // Every role rolls back to its start or to the stable line, whatever its position.
        return opening.frozen.iter().filter_map(|&id| Some((id, roles.get(id.index())?.progress.start()))).collect();
    }
    let done = opening.frozen.iter().filter_map(|&id| Some((id, roles.get(id.index())?)));
    let done = done.filter(|(_, role)| role.done).map(|(id, role)| (id, role.progress.recorded.clone()));
    let mut known: BTreeMap<RoleId, History> = done.collect();
    for (role, failure) in failures {
        match failure.history {
            Some(history) => known.insert(role, history),
            None => known.remove(&role),
        };
    }
    known
}

/// Freezes the roles whose positions are missing; decides if none are.
fn ask_or_decide(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    open: Gathering,
    busy: BTreeSet<AgentId>,
    effects: &mut Vec<DirectiveChange>,
) {
    let mut asked: BTreeMap<AgentId, Vec<RoleId>> = BTreeMap::new();
    for role in open.awaited() {
        if let Some(agent) = session.role(role).and_then(|role| role.agent.clone()) {
            asked.entry(agent).or_default().push(role);
        }
    }
    if open.awaited().next().is_none() {
        return decision::decide(ctx, session, open, effects);
    }
    session.phase = Phase::Gathering(Box::new(open));
    for agent in busy {
        asked.entry(agent).or_default();
    }
    directives::order(session, effects, asked.into_iter().map(|(agent, roles)| (agent, Some(roles))));
}
