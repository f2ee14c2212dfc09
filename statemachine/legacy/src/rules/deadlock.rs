//! Detects deadlocks among the blocked roles of a session.
//!
//! A recovery that follows the protocol never leaves a deadlock. One-for-one restarts can, and so can workers that
//! choose their next action, or send more than their channels hold.
//!
//! A role that has been blocked for a while reports whom it waits for, and its message counts. These reports are stale
//! by the time they are combined, so a directive queries the suspected roles again. A role whose position is the same
//! before and after the directive also had that position when it was issued. The confirmed reports thus describe a
//! single moment, at which every role waited for another and no message was in flight. That state is permanent.
//!
//! A role is queried again if the reports form a cycle or end at a finished role. A proven deadlock pauses the session.
//! Slow computation, late messages and unreachable agents cause no false positives.

use std::collections::BTreeSet;

use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::components::components;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::table::groups;

use crate::command::Hold;
use crate::command::waiting::{Blocked, Limit, WaitReason, names};
use crate::directive::DirectiveChange;
use crate::reasons::{DeadlockRemedy, StopReason};
use crate::recovery::Scope;
use crate::rules::context::{Process, RuleContext, require_current};
use crate::rules::{directives, garbage_collection, pause, recovery_start, strategy};
use crate::session::{BlockedState, Phase, Role, Session};
use crate::spec::{RoleSpec, Strategy};

/// Maximum number of roles that a deadlock message names. Many more may be waiting for them.
const MAX_NAMED_ROLES: usize = 8;

/// Handles [`AgentReport::ReportBlocked`](crate::command::AgentReport::ReportBlocked).
pub(crate) fn report_blocked(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    blocked: &Blocked,
    revision: u64,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let (role, _) = require_current(ctx, session, process)?;
    let known = |role: &RoleId| role.index() < session.roles.len();
    if role.done || blocked.on.peers().is_empty() || !blocked.on.peers().iter().all(known) {
        return Err(Rejection::invalid("whoever waits for others is not done, and waits for roles of its protocol"));
    }
    let before = role.waits.as_ref().filter(|before| before.blocked == *blocked);
    let asked = before.map_or(0, |before| before.asked);
    let confirmed = before.is_some_and(|before| before.confirmed || (asked > 0 && revision >= asked));
    session.set_hold(ctx.meta.time, process.role, Some(Hold::Others(blocked.on.clone())));
    session.roles[process.role.index()].waits = Some(BlockedState { blocked: blocked.clone(), asked, confirmed });
    garbage_collection::forget_if_awaited(ctx, session, effects);
    detect(ctx, session, process.role, effects);
    Ok(EntryReply::Done)
}

/// Checks for a deadlock of the roles that wait for a role that has just finished.
pub(super) fn detect_after_finish(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    done: RoleId,
    effects: &mut Vec<DirectiveChange>,
) {
    let waits = |role: &Role| role.waits.as_ref().is_some_and(|waits| waits.blocked.on.peers().contains(&done));
    let waiting: Vec<RoleId> = session.numbered_roles().filter(|(_, role)| waits(role)).map(|(id, _)| id).collect();
    for role in waiting {
        detect(ctx, session, role, effects);
    }
}

/// Pauses the session if a role is deadlocked, or asks the roles that it depends on to confirm that they are still
/// blocked.
fn detect(ctx: &RuleContext<'_>, session: &mut Session, id: RoleId, effects: &mut Vec<DirectiveChange>) {
    if !matches!(session.phase, Phase::Running) {
        return;
    }
    let Some(stuck) = stuck_with(session, id) else { return };
    let stuck = core(session, &stuck);
    let facts = || stuck.iter().filter_map(|role| session.role(*role)?.waits.as_ref());
    let asked = facts().map(|waits| waits.asked).min().unwrap_or_default();
    if asked == 0 || facts().any(|waits| waits.asked != asked) {
        return ask(session, &stuck, effects);
    }
    if facts().all(|waits| waits.confirmed) {
        let at_limit = stuck.iter().find_map(|role| describe_limit(session, ctx.image, *role));
        pause::pause(ctx, session, at_limit.unwrap_or_else(|| describe_deadlock(session, ctx.image, id)));
        recovery_start::open(ctx, session, Vec::new(), Scope::Minimal, ctx.meta.time, effects);
    }
}

/// Queries the stuck roles again. Their agents recognize the query by the directive's new revision.
fn ask(session: &mut Session, stuck: &[RoleId], effects: &mut Vec<DirectiveChange>) {
    let waiting = |role: &RoleId| session.role(*role).filter(|role| !role.done)?.agent.clone();
    let agents: BTreeSet<_> = stuck.iter().filter_map(waiting).collect();
    directives::order(session, effects, agents.into_iter().map(|agent| (agent, None)));
    for role in stuck {
        if let Some(waits) = &mut session.roles[role.index()].waits {
            (waits.asked, waits.confirmed) = (session.revision, false);
        }
    }
}

/// The roles that `id` transitively waits for, including itself, if none of them is known to be able to continue.
fn stuck_with(session: &Session, id: RoleId) -> Option<BTreeSet<RoleId>> {
    let mut stuck = BTreeSet::new();
    let mut next = vec![id];
    while let Some(id) = next.pop() {
        let role = session.role(id)?;
        if !stuck.insert(id) || role.done {
            continue;
        }
        let blocked = &role.waits.as_ref()?.blocked;
        let moves = match &blocked.on {
            WaitReason::Message { from } => {
                from.iter().any(|peer| sent(session, *peer, id) > blocked.received.get(*peer))
            }
            WaitReason::Capacity { to } => !takes_no_more(session, *to, id),
            // The line was recomputed with this report, and only a checkpoint of a peer can raise it now.
            WaitReason::StableLine { .. } => false,
        };
        if moves {
            return None;
        }
        next.extend(blocked.on.peers());
    }
    Some(stuck)
}

/// The stuck roles that wait only for each other and for finished roles. The rest wait for these, so every report
/// selects the same core, and a query to it is not superseded before it is answered.
fn core(session: &Session, stuck: &BTreeSet<RoleId>) -> Vec<RoleId> {
    let is_done = |id: &RoleId| session.role(*id).is_none_or(|role| role.done);
    let waiting: Vec<RoleId> = stuck.iter().copied().filter(|role| !is_done(role)).collect();
    let ahead = |place: usize| {
        let waits = waiting.get(place).and_then(|role| session.role(*role)?.waits.as_ref());
        let peers = waits.into_iter().flat_map(|waits| waits.blocked.on.peers());
        peers.filter_map(|role| u32::try_from(waiting.binary_search(role).ok()?).ok())
    };
    let first = components(waiting.len(), ahead).into_iter().next().unwrap_or_default();
    first.into_iter().filter_map(|place| waiting.get(place as usize).copied()).collect()
}

/// Whether the blocked role `to` must receive a message from `from` before it has capacity for another.
fn takes_no_more(session: &Session, to: RoleId, from: RoleId) -> bool {
    let waits = session.role(to).and_then(|role| role.waits.as_ref());
    waits.is_some_and(|waits| waits.blocked.full.contains(&from))
}

/// How many messages a blocked or finished role has sent to another role.
fn sent(session: &Session, from: RoleId, to: RoleId) -> u64 {
    let Some(role) = session.role(from) else { return 0 };
    let sent = role.waits.as_ref().map_or(&role.progress.reached.sent, |waits| &waits.blocked.sent);
    sent.get(to)
}

/// The limit that a role is stuck at, the reason why the stable line does not rise, and the remedy.
fn describe_limit(session: &Session, image: &Image, id: RoleId) -> Option<StopReason> {
    let limit = session.role(id)?.waits.as_ref()?.blocked.on.limit()?;
    let group = groups(image).into_iter().find(|group| group.contains(&id.index())).unwrap_or_default();
    let never_saved = |((id, role), spec): &((RoleId, &Role), &RoleSpec)| {
        let has_state = match spec.mode {
            Mode::Restart => true,
            Mode::Checkpoint | Mode::Replay => !spec.fresh_at_borders,
            Mode::Stateless => false,
        };
        group.contains(&id.index()) && has_state && role.progress.checkpoints.is_empty()
    };
    let roles = session.numbered_roles().zip(&session.spec.roles).filter(never_saved);
    let roles: Vec<RoleId> = roles.map(|((id, _), _)| id).take(MAX_NAMED_ROLES).collect();
    let (cause, remedy) = if !strategy::follows_the_line(session.spec.strategy) {
        ("the session's `recovery` strategy has no stable line".to_owned(), "set `recovery = \"protocol\"`")
    } else if roles.is_empty() {
        (
            "the roles cannot reach a common checkpoint".to_owned(),
            "checkpoint at every border (`checkpoint_every = 1`) or do less work between two borders",
        )
    } else {
        (
            format!("there is no checkpoint of {}", names(&roles, image)),
            "give each role `recovery = \"checkpoint\"` and a worker that checkpoints at borders, or `fresh_at_borders`",
        )
    };
    let raise = match limit {
        Limit::KeptBytes => ", or restart the agents with a larger `--limit kept_bytes=SIZE` and run `session resume`",
        Limit::History | Limit::Steps | Limit::Outputs => "",
    };
    let role = image.role_name(id).to_owned();
    Some(StopReason::AtLimit { role, limit: limit.to_string(), cause, remedy: format!("{remedy}{raise}") })
}

/// Describes which role waits for which, starting in the cycle that `id` leads to, and suggests a remedy.
fn describe_deadlock(session: &Session, image: &Image, id: RoleId) -> StopReason {
    let waits = |id: RoleId| session.role(id).and_then(|role| role.waits.as_ref()).map(|waits| &waits.blocked.on);
    let mut listed: Vec<(RoleId, &WaitReason)> = Vec::new();
    let mut next = vec![find_cycle(session, id)];
    while let Some(id) = next.pop() {
        if let Some(on) = waits(id).filter(|_| listed.iter().all(|(known, _)| *known != id)) {
            listed.push((id, on));
            next.extend(on.peers().iter().rev());
        }
    }
    let hears = |(_, on): &(RoleId, &WaitReason)| matches!(on, WaitReason::Message { .. });
    let clauses = listed.iter().take(MAX_NAMED_ROLES).enumerate().map(|(place, role)| {
        let follows = place > 0 && hears(role) && hears(&listed[place - 1]);
        clause(session, image, *role, follows)
    });
    let mut text = clauses.collect::<Vec<_>>().join(", ");
    if let Some(more) = listed.len().checked_sub(MAX_NAMED_ROLES).filter(|more| *more > 0) {
        text += &format!(", and {more} more wait for them");
    }
    let remedy = match session.spec.strategy {
        Strategy::OneForOne | Strategy::RestForOne => DeadlockRemedy::RestartAll,
        Strategy::Protocol | Strategy::AllForOne => DeadlockRemedy::RollBackAll,
    };
    StopReason::Deadlock { waits: text, remedy }
}

/// Describes what one role waits for. `follows`: the previous clause was also about waiting for a message.
fn clause(session: &Session, image: &Image, (id, on): (RoleId, &WaitReason), follows: bool) -> String {
    let name = image.role_name(id);
    let is_done = |role: &RoleId| session.role(*role).is_some_and(|role| role.done);
    let done: Vec<RoleId> = on.peers().iter().copied().filter(is_done).collect();
    let text = match on {
        WaitReason::Message { from } if follows => format!("`{name}` for one from {}", names(from, image)),
        _ => format!("`{name}` {}", on.sentence(image)),
    };
    match done.len() {
        0 => text,
        1 if on.peers().len() == 1 => text + ", which is done",
        _ => format!("{text} ({} done)", names(&done, image)),
    }
}

/// Follows the wait-for edges from `id`, and returns a role on the cycle, or the last role that waits.
fn find_cycle(session: &Session, mut id: RoleId) -> RoleId {
    let mut passed = BTreeSet::new();
    while passed.insert(id) {
        let waits = session.role(id).and_then(|role| role.waits.as_ref());
        let ahead = waits.into_iter().flat_map(|waits| waits.blocked.on.peers());
        match ahead.copied().find(|role| session.role(*role).is_some_and(|role| !role.done)) {
            Some(next) => id = next,
            None => return id,
        }
    }
    id
}
