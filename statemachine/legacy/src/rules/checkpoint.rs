//! Validates and stores a checkpoint: a worker's saved state at a position.
//!
//! Invariants
//! * a checkpoint's position is among the known events of its role, which are validated up to that position;
//! * a decision voids every checkpoint past the line;
//! * a role that is restarting stores none, so the directive that restarts it stays the same.
//!
//! The cost is proportional to the events since the previous checkpoint, not to the role's whole history.

use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::shared::Shared;
use rekindle_model::values::checkpoint_files::Blob;
use rekindle_protocol::history::{History, MAX_POSITION};
use rekindle_protocol::image::{Machine, RoleId};
use rekindle_protocol::recovery::policy::Mode;

use crate::directive::DirectiveChange;
use crate::limits;
use crate::rules::context::{Process, RuleContext, being_replaced, held_at, reconcile, require_current};
use crate::rules::{directives, garbage_collection};
use crate::saved::SavedState;
use crate::session::{Phase, Role, Session};
use crate::spec::Rules;

/// Checkpoints per role that builds before format 3 kept.
const LEGACY_KEPT_CHECKPOINTS: usize = 4;

/// A worker's state at the position that `steps` reach from `after`. A stateless role has no state, and uses this only
/// to report its progress.
pub(crate) struct Saved<'a> {
    pub(crate) after: u64,
    pub(crate) steps: &'a [u16],
    pub(crate) raised: Option<&'a [(u64, u64)]>,
    pub(crate) data: &'a SavedState,
    /// Number of the last output that the state includes, if it replaces a checkpoint from before that output.
    pub(crate) outputs: Option<u64>,
}

/// Handles [`AgentReport::StoreCheckpoint`](crate::command::AgentReport::StoreCheckpoint).
pub(crate) fn store_checkpoint(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    saved: &Saved<'_>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let id = process.role;
    let (role, machine) = require_current(ctx, session, process)?;
    let name = ctx.image.role_name(id);
    let mode = session.spec.roles[id.index()].mode;
    if mode == Mode::Restart {
        return Err(Rejection::invalid(format!("role `{name}` saves no checkpoints in its recovery mode")));
    }
    let failed = session.open_recovery().is_some_and(|open| open.opening.has_failed(id));
    if role.restarting || failed {
        return Err(being_replaced(process, name, "is being restarted"));
    }
    let is_near = |&(_, border): &(u64, u64)| border <= MAX_POSITION;
    if saved.after > MAX_POSITION || !saved.raised.unwrap_or_default().iter().all(is_near) {
        return Err(Rejection::invalid(format!("nobody has done what role `{name}` is said to have")));
    }
    if saved.after + (saved.steps.len() as u64) < role.progress.stable() {
        // A duplicate of a checkpoint that was stored and has since been garbage-collected.
        return Ok(EntryReply::Done);
    }
    check_size(ctx, session, id, saved.data)?;
    check_name(process, saved)?;
    let position = append_events(ctx, session, id, machine, saved)?;
    let role = &mut session.roles[id.index()];
    role.progress.proven = role.progress.proven.max(position);
    let blobs = role.progress.blobs().len();
    if mode != Mode::Stateless {
        role.progress.checkpoints.insert(position, Shared::new(saved.data.clone()));
        match saved.raised {
            Some(_) => thin_out(role, machine),
            // Replaying a legacy log must give the same state as its snapshot.
            None => {
                role.progress.checkpoints =
                    role.progress.checkpoints.split_off(&nth_newest(role, LEGACY_KEPT_CHECKPOINTS));
            }
        }
    }
    let fewer = role.progress.blobs().len() < blobs;
    if let Some(last) = saved.outputs {
        role.outputs.cover(last, position);
        if position == role.progress.stable() {
            role.outputs.release_until(position, ctx.meta.level);
        }
    }
    if saved.raised.is_some() {
        session.events_since_scan += saved.steps.len() as u64;
        garbage_collection::forget(ctx, session, effects);
    }
    if fewer && effects.is_empty() && session.phase == Phase::Running {
        // Tell the agent, which deletes the unreferenced blobs.
        let agent = session.roles[id.index()].agent.clone();
        directives::order(session, effects, agent.into_iter().map(|agent| (agent, None)));
    }
    Ok(EntryReply::Done)
}

/// The position of the nth newest checkpoint, or of the oldest.
fn nth_newest(role: &Role, nth: usize) -> u64 {
    let mut positions = role.progress.checkpoints.keys();
    let oldest = positions.next();
    positions.rev().nth(nth - 1).or(oldest).copied().unwrap_or_default()
}

fn check_size(ctx: &RuleContext<'_>, session: &Session, id: RoleId, data: &SavedState) -> Result<(), Rejection> {
    let bytes = data.inline_bytes();
    if bytes > limits::CHECKPOINT_BYTES {
        return Err(Rejection::limit("bytes of a checkpoint in the log", limits::CHECKPOINT_BYTES));
    }
    let most = session.spec.sizes.checkpoint_bytes;
    if data.blob().is_some_and(|blob| blob.bytes > most) {
        return Err(Rejection::Limit { what: "bytes of a checkpoint".into(), limit: most });
    }
    let total = ctx.index.checkpoint_bytes + session.checkpoint_bytes() + bytes as u64;
    let limit = limits::CHECKPOINT_TOTAL_BYTES;
    if total > limit && !(total <= 2 * limit && frees_space(session, id)) {
        return Err(Rejection::Limit { what: "bytes of all checkpoints".into(), limit });
    }
    Ok(())
}

/// Whether this checkpoint may replace an older one. Such a checkpoint is accepted even at the total limit; otherwise
/// all stable lines would stall and no space would ever be freed. A stateless role's checkpoint takes almost no space.
fn frees_space(session: &Session, id: RoleId) -> bool {
    let (role, spec) = (&session.roles[id.index()], &session.spec.roles[id.index()]);
    let is_next =
        role.progress.checkpoints.contains_key(&role.progress.stable()) && role.progress.checkpoints.len() == 1;
    session.spec.rules == Rules::Current && (is_next || spec.fresh_at_borders || spec.mode == Mode::Stateless)
}

/// Checks a blob's name, on which its garbage collection depends.
fn check_name(process: Process, saved: &Saved<'_>) -> Result<(), Rejection> {
    let place = (process.incarnation, saved.after + saved.steps.len() as u64);
    match saved.data.blob() {
        Some(Blob { name, .. }) if (name.incarnation, name.position) != place => {
            Err(Rejection::invalid(format!("blob {name} is none of this process at {}", place.1)))
        }
        _ => Ok(()),
    }
}

/// Appends the new events to the recorded ones, and returns the position that they reach.
fn append_events(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    id: RoleId,
    machine: &Machine,
    saved: &Saved<'_>,
) -> Result<u64, Rejection> {
    let name = ctx.image.role_name(id);
    let Saved { after, steps, .. } = *saved;
    let raised = saved.raised.unwrap_or_default();
    let role = &session.roles[id.index()];
    let within = after..after + steps.len() as u64;
    if !raised.iter().all(|(before, _)| within.contains(before)) || !raised.is_sorted_by(|one, next| one.0 < next.0) {
        return Err(Rejection::invalid(format!("role `{name}` takes border numbers over where it does nothing")));
    }
    if after == role.progress.known() && held_at(session, id, role).is_none() {
        if role.progress.recorded.steps.len() + steps.len() > limits::HISTORY {
            return Err(Rejection::limit("events of a role since the stable line", limits::HISTORY));
        }
        let mut reached = role.progress.reached.clone();
        let wrong =
            |position| Rejection::invalid(format!("event {position} of role `{name}` is no edge of its machine"));
        reached.append_steps(machine, steps, raised).map_err(wrong)?;
        let (position, role) = (reached.position, &mut session.roles[id.index()]);
        role.progress.recorded.steps.extend_from_slice(steps);
        role.progress.recorded.raised.extend_from_slice(raised);
        role.progress.reached = reached;
        return Ok(position);
    }
    // Either a duplicate, or the log has learned of the role's events from another report since.
    let reached = continued(&role.progress.recorded, saved).ok_or_else(|| {
        let known = role.progress.known();
        Rejection::invalid(format!("role `{name}` goes on after event {after}, but the log knows {known}"))
    })?;
    let recorded = reconcile(ctx, session, id, &reached)?;
    session.roles[id.index()].progress.record(machine, recorded);
    Ok(reached.position())
}

/// The history up to `saved.after`, followed by the saved steps; `None` if the history does not reach that position.
fn continued(history: &History, saved: &Saved<'_>) -> Option<History> {
    let stable = history.base.position;
    let size = |events: u64| usize::try_from(events).ok();
    let known = history.steps.get(..size(saved.after.saturating_sub(stable))?)?;
    let new = saved.steps.get(size(stable.saturating_sub(saved.after))?..)?;
    let raised = history.raised.iter().take_while(|(before, _)| *before < saved.after);
    let raised = raised.chain(saved.raised.unwrap_or_default()).filter(|(before, _)| *before >= stable);
    Some(History { base: history.base.clone(), steps: [known, new].concat(), raised: raised.copied().collect() })
}

/// Above the limit, keeps only those older checkpoints whose border number is a multiple of 2, then 4, 8 and so on. All
/// roles thus keep the same borders, so their checkpoints still form consistent lines.
fn thin_out(role: &mut Role, machine: &Machine) {
    if role.progress.checkpoints.len() <= limits::CHECKPOINTS {
        return;
    }
    let numbers = role.progress.border_numbers(machine);
    // Keep the checkpoint at the stable line, to which any failure may roll the role back.
    let (stable, newest) = (role.progress.stable(), role.progress.known());
    for shift in 1..u64::BITS {
        role.progress.checkpoints.retain(|position, _| {
            *position == stable
                || *position >= newest
                || numbers.get(position).is_some_and(|number| number.trailing_zeros() >= shift)
        });
        if role.progress.checkpoints.len() <= limits::CHECKPOINTS / 2 {
            return;
        }
    }
    // Without borders, drop the oldest.
    let spare = role.progress.checkpoints.len().saturating_sub(limits::CHECKPOINTS / 2);
    let oldest: Vec<u64> =
        role.progress.checkpoints.range(stable + 1..).map(|(position, _)| *position).take(spare).collect();
    role.progress.checkpoints.retain(|position, _| !oldest.contains(position));
}
