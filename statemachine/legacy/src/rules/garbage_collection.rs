//! Deletes a session's data below the stable line, which no failure can need.
//!
//! Invariants
//! * stable lines only rise, and no recovery rolls a role back below one;
//! * nothing is collected while a recovery is open.
//!
//! A scan is linear in the session's recorded events. It runs only once a quarter of them are new, so the amortized
//! cost per event is constant. A requested common checkpoint causes extra scans until it is reached.

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::line::{Lost, RoleRun, Run};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::stable::stable_line;

use crate::command::Hold;
use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::rules::context::RuleContext;
use crate::rules::{directives, strategy};
use crate::session::{Phase, Role, Session};
use crate::spec::{RoleSpec, Rules};

/// Checkpoints per role past the stable line after which the line should have advanced.
const STALL_CHECKPOINTS: usize = 2;
/// The same while some role that can checkpoint has not done so yet: its first checkpoint may only be late.
const LENIENT_STALL_CHECKPOINTS: usize = 3;

/// With at most this many recorded events, every checkpoint triggers a scan.
const CHEAP_SCAN_EVENTS: u64 = 4_096;
/// Replaces [`CHEAP_SCAN_EVENTS`] while roles wait for the stable line.
const AWAITED_SCAN_EVENTS: u64 = 65_536;

/// Recomputes the stable line if a scan is due, and garbage-collects below it, in the state and on the agents.
pub(super) fn forget(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    let known: u64 = session.roles.iter().map(|role| role.progress.recorded.steps.len() as u64).sum();
    let few = if session.spec.max_rollback.is_some() || session.checkpoint_requested {
        AWAITED_SCAN_EVENTS
    } else {
        CHEAP_SCAN_EVENTS
    };
    let is_urgent = ctx.meta.has_feature(Feature::LimitRelief) && session.roles.iter().any(is_at_limit);
    let few = if session.roles.iter().any(|role| role.save_every.is_some()) { AWAITED_SCAN_EVENTS } else { few };
    if is_urgent || may_have_advanced(session) || known <= few || session.events_since_scan >= known / 4 {
        raise_line(ctx, session, effects);
    }
}

/// Recomputes the stable line if an output or a blocked role waits for it. Called where no further checkpoint may come to do that.
pub(super) fn forget_if_awaited(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    let waits = |role: &Role| role.outputs.has_unreleased() || is_at_limit(role);
    if ctx.meta.has_feature(Feature::OutputRetention) && session.roles.iter().any(waits) {
        raise_line(ctx, session, effects);
    }
}

/// Releases every output that the stable line could have passed, before the session ends without completing.
pub(super) fn release_last_outputs(ctx: &RuleContext<'_>, session: &mut Session) {
    if !ctx.meta.has_feature(Feature::OutputRetention)
        || !strategy::follows_the_line(session.spec.strategy)
        || !session.roles.iter().any(|role| role.outputs.has_unreleased())
    {
        return;
    }
    let line = stable_line(run(ctx.image, session)).unwrap_or_default();
    for (role, position) in session.roles.iter_mut().zip(line) {
        role.outputs.release_until(position, ctx.meta.level);
    }
}

fn is_at_limit(role: &Role) -> bool {
    role.hold.as_ref().is_some_and(Hold::is_at_limit)
}

fn raise_line(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    if !matches!(session.phase, Phase::Running) || !strategy::follows_the_line(session.spec.strategy) {
        return;
    }
    session.events_since_scan = 0;
    let line = stable_line(run(ctx.image, session));
    debug_assert!(line.is_ok(), "the known events are a run of the protocol: {line:?}");
    let Ok(line) = line else { return };
    if advance(session, ctx.image, line, ctx.meta.level) {
        session.checkpoint_requested = false;
        session.stall_reported &= session.spec.rules == Rules::Current;
        directives::order_everyone(session, effects);
    } else {
        // Give up on a requested checkpoint if the line is stalled: it would never complete, and each scan is
        // expensive.
        session.checkpoint_requested &= session.spec.rules == Rules::Before5 || !is_stalled(ctx, session);
        report_stall(ctx, session);
    }
}

/// Moves the roles' bases to this line, and returns whether any has risen.
fn advance(session: &mut Session, image: &Image, line: Vec<u64>, level: Level) -> bool {
    let mut rises = false;
    for ((role, machine), position) in session.roles.iter_mut().zip(&image.machines).zip(line) {
        let sent = role.progress.recorded.base.sent.sum();
        if position > role.progress.stable() && role.progress.recorded.forget_before(machine, position).is_ok() {
            let sent = usize::try_from(role.progress.recorded.base.sent.sum() - sent).unwrap_or(usize::MAX);
            role.signals.drain(..sent.min(role.signals.len()));
            settle(role, level);
            rises = true;
        }
    }
    rises
}

/// A copy with the latest stable line that its checkpoints allow. The recorded line may lag, and in the logs of the
/// first release it never rises.
pub(crate) fn at_latest_line(session: &Session, image: &Image) -> Session {
    let mut copy = session.clone();
    if strategy::follows_the_line(session.spec.strategy) {
        let line = stable_line(run(image, session)).unwrap_or_default();
        advance(&mut copy, image, line, Feature::Imports.since());
    }
    copy
}

/// Whether a checkpoint was requested and the line may have advanced: every role has passed the requested border, or is
/// blocked before it.
fn may_have_advanced(session: &Session) -> bool {
    let is_there = |role: &Role| role.done || role.hold.is_some() || role.progress.reached.border >= role.save_at;
    session.checkpoint_requested && (session.spec.rules == Rules::Before5 || session.roles.iter().all(is_there))
}

/// Records an event, once, if the stable line is stalled.
fn report_stall(ctx: &RuleContext<'_>, session: &mut Session) {
    if session.stall_reported || !is_stalled(ctx, session) {
        return;
    }
    let anew = |(role, spec): (&Role, &RoleSpec)| match spec.mode {
        Mode::Restart => true,
        Mode::Replay => !spec.fresh_at_borders && role.progress.checkpoints.is_empty(),
        Mode::Checkpoint | Mode::Stateless => false,
    };
    let roles = session.numbered_roles().zip(&session.spec.roles);
    let because = roles.filter(|((_, role), spec)| anew((role, spec))).map(|((id, _), _)| id).collect();
    session.stall_reported = true;
    session.record_event(ctx.meta.time, SessionEventKind::StableLineStalled { because });
}

/// Whether every role has checkpointed or reported its progress often enough that the line should have advanced.
fn is_stalled(ctx: &RuleContext<'_>, session: &Session) -> bool {
    let misses = |(role, spec): (&Role, &RoleSpec)| {
        spec.mode == Mode::Checkpoint && !spec.fresh_at_borders && !role.done && role.progress.checkpoints.is_empty()
    };
    // A recovery records the positions of all roles, which shows nothing about how they will checkpoint afterwards.
    let line = session.recoveries().filter_map(|recovery| recovery.decision).next_back();
    let since = |id: RoleId, role: &Role| {
        let asked = line.and_then(|decision| decision.line.roles.get(id.index())?.position);
        role.progress.stable().max(asked.filter(|_| session.spec.rules == Rules::Current).unwrap_or_default())
    };
    let is_alone = session.roles.iter().zip(&session.spec.roles).any(misses);
    let often =
        if is_alone || session.spec.rules == Rules::Before5 { LENIENT_STALL_CHECKPOINTS } else { STALL_CHECKPOINTS };
    let is_late = |id: RoleId, role: &Role| role.progress.checkpoints.range(since(id, role) + 1..).count() < often;
    let saves = |((_, role), spec): &((RoleId, &Role), &RoleSpec)| {
        matches!(spec.mode, Mode::Checkpoint | Mode::Replay)
            && !spec.fresh_at_borders
            && !role.progress.checkpoints.is_empty()
    };
    // Stateless roles report less often than others checkpoint, and the line waits for them.
    let waits_for = |((id, role), spec): ((RoleId, &Role), &RoleSpec)| match spec.mode {
        _ if role.done || session.spec.rules == Rules::Before5 => false,
        Mode::Restart => false,
        Mode::Stateless => role.progress.recorded.position() <= since(id, role),
        Mode::Checkpoint | Mode::Replay => spec.fresh_at_borders && is_late(id, role),
    };
    let roles = || session.numbered_roles().zip(&session.spec.roles);
    roles().any(|role| saves(&role))
        && !roles().filter(saves).any(|((id, role), _)| is_late(id, role))
        && !roles().any(waits_for)
        && (session.spec.rules == Rules::Before5 || checkpoints_overlap(ctx, session, since))
}

/// Whether there is a range of borders that every role is known to have passed, and in which each checkpointing role
/// still has a checkpoint. The roles could then have had a common one.
fn checkpoints_overlap(ctx: &RuleContext<'_>, session: &Session, since: impl Fn(RoleId, &Role) -> u64) -> bool {
    let saved = session.numbered_roles().zip(&ctx.image.machines).filter_map(|((id, role), machine)| {
        let mut numbers = role.progress.border_numbers(machine);
        let numbers: Vec<u64> = numbers.split_off(&(since(id, role) + 1)).into_values().collect();
        (!numbers.is_empty()).then_some((role.done, numbers))
    });
    let saved: Vec<(bool, Vec<u64>)> = saved.collect();
    let first = saved.iter().filter_map(|(_, numbers)| numbers.first()).max().copied().unwrap_or_default();
    let known = session.roles.iter().filter(|role| !role.done).map(|role| role.progress.reached.border);
    let lasts = saved.iter().filter(|(done, _)| !done).filter_map(|(_, numbers)| numbers.last().copied());
    let last = known.chain(lasts).min().unwrap_or(u64::MAX);
    first <= last && saved.iter().all(|(done, numbers)| *done || numbers.iter().any(|it| (first..=last).contains(it)))
}

fn run<'a>(image: &'a Image, session: &Session) -> Run<'a> {
    let roles = session.roles.iter().zip(&session.spec.roles).map(|(role, spec)| {
        Some(RoleRun {
            history: role.progress.recorded.clone(),
            mode: spec.mode,
            checkpoints: role.progress.checkpoints.keys().copied().collect(),
            fresh_at_borders: spec.fresh_at_borders,
            failed: None,
            lost: Lost::default(),
        })
    });
    Run { image, retention: session.spec.retention, roles: roles.collect() }
}

/// Drops what only events before the role's new base would need.
fn settle(role: &mut Role, level: Level) {
    let base = &role.progress.recorded.base;
    role.progress.proven = role.progress.proven.max(base.position);
    role.progress.checkpoints = role.progress.checkpoints.split_off(&base.position);
    role.progress.lost = role.progress.lost.since(base);
    role.steps.forget_before(base.position);
    role.outputs.release_until(base.position, level);
    role.questions.forget_before(base.position);
    role.save_every = None;
    role.waits.take_if(|waits| waits.blocked.on.limit().is_some());
    // Of the floors below the stable line, keep only the last. It undoes whatever the earlier ones undid past the line,
    // and everything before the line has been received.
    let passed = role.progress.floors.iter().take_while(|floor| base.sent.covers(&floor.sent)).count();
    role.progress.floors.drain(..passed.saturating_sub(1));
}
