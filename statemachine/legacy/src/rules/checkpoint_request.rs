//! Handles requests for roles to checkpoint at the same point of their protocol (a *border*).
//!
//! This is the coordinated checkpoint of Koo and Toueg (1987). The log entry is the first phase, which no crash can
//! undo, and the stable line's rise to the border is the second. Only roles on which the requested role can depend take
//! part.

use std::num::NonZeroU64;

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::Generation;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::table::groups;

use crate::directive::DirectiveChange;
use crate::rules::context::{Process, RuleContext, require_current, require_live, require_named};
use crate::rules::{directives, strategy};
use crate::session::{Phase, Session};

/// Handles [`Command::SaveSession`](crate::Command::SaveSession).
pub(crate) fn save(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    generation: Generation,
    border: u64,
    role: Option<RoleId>,
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    require_named(session, generation)?;
    require_live(session)?;
    let who = match role {
        None => ctx.image.role_ids().collect(),
        Some(role) => with_its_peers(ctx.image, role)?,
    };
    for id in who {
        if let Some(role) = session.roles.get_mut(id.index()) {
            role.save_at = role.save_at.max(border);
        }
    }
    session.checkpoint_requested = true;
    // Otherwise the directive that ends the recovery carries the request.
    if session.phase == Phase::Running {
        directives::order_everyone(session, effects);
    }
    Ok(EntryReply::Done)
}

/// Handles [`AgentReport::RequestCheckpoints`](crate::command::AgentReport::RequestCheckpoints).
pub(crate) fn request_checkpoints(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    process: Process,
    (stable, every): (u64, u64),
    effects: &mut Vec<DirectiveChange>,
) -> Result<EntryReply, Rejection> {
    let (role, _) = require_current(ctx, session, process)?;
    let every = NonZeroU64::new(every).ok_or_else(|| Rejection::invalid("a checkpoint interval must be at least 1"))?;
    if role.progress.stable() <= stable {
        save_more_often(ctx, session, process.role, every, effects);
    }
    Ok(EntryReply::Done)
}

/// Shortens the checkpoint interval of all roles until the stable line of role `id` rises, unless that can never happen.
pub(super) fn save_more_often(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    id: RoleId,
    every: NonZeroU64,
    effects: &mut Vec<DirectiveChange>,
) {
    let can_rise =
        strategy::follows_the_line(session.spec.strategy) && session.spec.roles[id.index()].mode != Mode::Restart;
    let requested = &mut session.roles[id.index()].save_every;
    if !ctx.meta.has_feature(Feature::LimitRelief) || !can_rise || requested.is_some_and(|known| known <= every) {
        return;
    }
    *requested = Some(every);
    // During a recovery, the directive that ends it carries the interval.
    if session.phase == Phase::Running {
        directives::order_everyone(session, effects);
    }
}

fn with_its_peers(image: &Image, role: RoleId) -> Result<Vec<RoleId>, Rejection> {
    let group = groups(image).into_iter().find(|group| group.contains(&role.index()));
    let group = group.ok_or_else(|| Rejection::invalid(format!("the protocol has no role {}", role.0)))?;
    Ok(image.role_ids().filter(|id| group.contains(&id.index())).collect())
}
