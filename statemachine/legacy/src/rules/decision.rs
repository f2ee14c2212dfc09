//! Decides a recovery: computes the recovery line from all positions, and what follows from it for each role.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::Incarnation;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Direction, Machine, RoleId};
use rekindle_protocol::recovery::line::{ReasonOrder, RecoveryLine, RoleLine, RoleRun, Run, recovery_line_with};
use rekindle_protocol::recovery::policy::{FailureKind, Mode};

use crate::directive::{DirectiveChange, Floor};
use crate::events::SessionEventKind;
use crate::reasons::StopReason;
use crate::recovery::{Decision, Gathering, Opening, Restoring, RollbackLoss};
use crate::rules::context::RuleContext;
use crate::rules::{directives, placement, session_end, strategy, version};
use crate::session::{Phase, Role, Session};
use crate::spec::{RoleSpec, Rules};

/// Computes the recovery line once all positions are known, and issues the directives to carry it out.
///
/// The session's phase is either this recovery, or about to be replaced.
pub(super) fn decide(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    open: Gathering,
    effects: &mut Vec<DirectiveChange>,
) {
    let over = strategy::start_over(ctx, session, &open);
    let starts_over = over.is_some();
    let reasons =
        if ctx.meta.has_feature(Feature::ReasonsByRole) { ReasonOrder::ByRole } else { ReasonOrder::ByFirstUse };
    let line = over
        .map_or_else(|| recovery_line_with(&run(ctx, session, &open), reasons), Ok)
        // Messages in transit are already retained by the agents, so the decision need not list them.
        .map(|line| RecoveryLine { in_transit: Vec::new(), ..line })
        .map_err(|error| StopReason::NoRecoveryLine { error: error.to_string() });
    let Gathering { opening, positions } = open;
    let line = match line {
        Ok(line) => line,
        Err(reason) => {
            session.phase = Phase::Gathering(Box::new(Gathering { opening, positions: BTreeMap::new() }));
            return session_end::fail(ctx, session, reason, effects);
        }
    };
    let undone = undone(session, &line, &positions);
    if starts_over {
        start_over(ctx, &mut session.roles, &line);
    } else {
        follow(ctx, &mut session.roles, &line, positions);
        disprove(ctx, &mut session.roles, &line, &opening);
    }
    placement::place(ctx, &session.spec, &mut session.roles);
    let (time, by, number) = (ctx.meta.time, ctx.meta.proposer, opening.number);
    let decision = Decision { line, time, by, undone };
    session.phase = Phase::Restoring(Box::new(Restoring { opening, decision, acknowledged: BTreeMap::new() }));
    session.record_event(time, SessionEventKind::Decided { recovery: number });
    directives::order_everyone(session, effects);
}

/// The work that each role loses, given its position before the recovery.
fn undone(session: &Session, line: &RecoveryLine, positions: &BTreeMap<RoleId, History>) -> Vec<RollbackLoss> {
    // Replaying an old log must give the same state as its snapshot.
    if session.spec.rules == Rules::Before5 {
        return Vec::new();
    }
    let of = |((id, role), line): ((RoleId, &Role), &RoleLine)| {
        let (Some(reached), Some(position)) = (positions.get(&id), line.position.filter(|_| line.restarted)) else {
            return RollbackLoss::default();
        };
        let events = reached.position().saturating_sub(position);
        RollbackLoss { events, checkpoints: role.progress.checkpoints.range(position + 1..).count() as u64 }
    };
    session.numbered_roles().zip(&line.roles).map(of).collect()
}

/// Restarts roles from the beginning, for strategies that do not use the recovery line: see [`strategy`].
fn start_over(ctx: &RuleContext<'_>, roles: &mut [Role], line: &RecoveryLine) {
    for ((machine, role_line), role) in ctx.image.machines.iter().zip(&line.roles).zip(roles) {
        if role_line.restarted {
            restart(role, machine, strategy::fresh_history(role_line), 0, &role_line.sent);
        }
    }
}

fn run<'a>(ctx: &RuleContext<'a>, session: &Session, open: &Gathering) -> Run<'a> {
    let role_run = |id: RoleId| {
        let (role, spec) = (session.role(id)?, session.spec.roles.get(id.index())?);
        Some(role_run(&open.opening, id, role, spec, open.positions.get(&id)?))
    };
    Run { image: ctx.image, retention: session.spec.retention, roles: ctx.image.role_ids().map(role_run).collect() }
}

/// Applies the line to each role whose position was gathered.
fn follow(ctx: &RuleContext<'_>, roles: &mut [Role], line: &RecoveryLine, mut positions: BTreeMap<RoleId, History>) {
    let machines = ctx.image.role_ids().zip(&ctx.image.machines);
    for (((id, machine), role_line), role) in machines.zip(&line.roles).zip(roles) {
        let (Some(mut history), Some(position)) = (positions.remove(&id), role_line.position) else { continue };
        role.progress.lost = role_line.lost.clone();
        if !role_line.restarted {
            continue;
        }
        history.truncate(position);
        let proven = proven(&history, machine, id, role.progress.proven.min(position), line);
        restart(role, machine, history, proven, &role_line.sent);
    }
}

/// A role's input to the computation of the line. A widened role rolls back to its start, or to the stable line, as if
/// it had failed there.
fn role_run(opening: &Opening, id: RoleId, role: &Role, spec: &RoleSpec, history: &History) -> RoleRun {
    let failed = opening.failed.iter().find(|failed| failed.role == id).map(|failed| failed.kind);
    let widened = opening.widened.contains(&id);
    let checkpoints = role.progress.checkpoints.keys().copied().filter(|&position| position <= history.position());
    RoleRun {
        history: history.clone(),
        mode: if widened { Mode::Restart } else { version::mode(opening, id, spec.mode) },
        checkpoints: if widened { BTreeSet::new() } else { checkpoints.collect() },
        failed: if widened { failed.or(Some(FailureKind::Worker)) } else { failed },
        fresh_at_borders: spec.fresh_at_borders && !widened,
        lost: role.progress.lost.clone(),
    }
}

/// The number of events that no failure can lose, for a role that resumes after `history`: the `before` that were
/// already proven, and all up to the first send that its receiver has not received at the line. A message in transit
/// may not have left the role's agent yet, and would be lost with it.
fn proven(history: &History, machine: &Machine, role: RoleId, before: u64, line: &RecoveryLine) -> u64 {
    let unproven =
        first_send(history, machine, |position, peer, index| position >= before && index > taken(line, peer, role));
    unproven.unwrap_or(history.position())
}

/// Lowers the proven positions after a disk is lost: messages on it no longer count, unless they were received before
/// the line. Their senders still have them and need not roll back, unless a sender's disk is lost too.
fn disprove(ctx: &RuleContext<'_>, roles: &mut [Role], line: &RecoveryLine, opening: &Opening) {
    let lost = |role: RoleId| opening.failed.iter().any(|it| it.role == role && it.kind == FailureKind::Host);
    if !opening.failed.iter().any(|failed| failed.kind == FailureKind::Host) {
        return;
    }
    for ((id, machine), role) in ctx.image.role_ids().zip(&ctx.image.machines).zip(roles) {
        let gone = |_, peer, index| lost(peer) && index > taken(line, peer, id);
        role.progress.proven =
            role.progress.proven.min(first_send(&role.progress.recorded, machine, gone).unwrap_or(u64::MAX));
    }
}

/// The position of the first send for which `meant(position, receiver, index)` is true.
fn first_send(history: &History, machine: &Machine, meant: impl Fn(u64, RoleId, u64) -> bool) -> Option<u64> {
    let mut sent = history.base.sent.clone();
    let mut events = (history.base.position..).zip(history.walk(machine).map_while(Result::ok));
    let found = events.find(|(position, (action, _))| {
        action.direction == Direction::Send && meant(*position, action.peer, sent.add(action.peer))
    });
    found.map(|(position, _)| position)
}

/// How many messages from `from` the role `to` has received at the line; 0 if its position was not gathered.
fn taken(line: &RecoveryLine, to: RoleId, from: RoleId) -> u64 {
    line.roles.get(to.index()).map_or(0, |line| line.received.get(from))
}

/// Starts the next incarnation of a role, which resumes after `history`.
fn restart(role: &mut Role, machine: &Machine, history: History, proven: u64, sent: &Counts) {
    role.incarnation = Incarnation(role.incarnation.0 + 1);
    role.done = false;
    (role.hold, role.waits) = (None, None);
    // This also fulfils a requested restart.
    role.placement.moving.take_if(|moving| moving.is_restart());
    role.restarting = true;
    role.progress.checkpoints.retain(|&position, _| position <= history.position());
    role.progress.proven = proven;
    if let Some(running) = &mut role.versions.running {
        // The new process redoes everything after this position.
        running.since = running.since.min(history.position());
    }
    role.versions.recorded = role.versions.running;
    role.steps.undo(history.position());
    role.outputs.undo(history.position());
    role.progress.record(machine, history);
    let floor = Floor { incarnation: role.incarnation, sent: sent.clone() };
    // Drop earlier floors that the new one subsumes: a floor that is nowhere higher undoes the same messages.
    role.progress.floors.retain(|earlier| !earlier.sent.covers(sent));
    role.progress.floors.push(floor);
}
