//! Moves a session to other family sizes or another revision.
//!
//! A session that has run changes at the head of a loop, unless it [moves](super::moves) at once: its agent holds each role there, commits
//! its checkpoint, and releases the session. The change is that one record, so a crash leaves the session either before it, with the
//! request still pending, or after it.
//!
//! Invariant: once a session has run, a role keeps its id. A member that is removed stays, with nothing to do.

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Adoption;
use rekindle_model::ids::Generation;
use rekindle_model::journal::{Checkpoint, Journal, Progress};
use rekindle_model::recovery::trace::Trace;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::roles::Hosting;
use rekindle_model::revision::{RevisionId, RevisionSpec, validation};
use rekindle_model::session::binding::borders;
use rekindle_model::session::{Reshape, RoleState, Session};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Cursor, Network};

use super::{moves, renumbering, revisions};
use crate::rules::context::ApplyContext;
use crate::rules::placement::dismiss_survivors;

/// How a session moves to another revision or size.
pub struct Plan {
    /// If set, the session moves at once: it keeps its journals, and the new code replays them. Otherwise it moves at the head of a loop.
    pub at_once: bool,
    /// The target protocol, renumbered to the session's role ids.
    pub network: Shared<Network>,
}

pub(crate) fn request(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    revision: RevisionId,
    network: &Shared<Network>,
) -> Result<Reply, Refusal> {
    let session = context.loaded(generation).ok_or(Refusal::Stale)?;
    let spec = context.state.spec_of(session);
    let target = context.state.revision(revision).filter(|it| it.spec.app == spec.app).ok_or(Refusal::Stale)?;
    let target = target.spec.successor(session)?;
    let may_switch = session.host().is_none() || revision == session.revision;
    let Plan { at_once, network } = plan(session, (spec, target), network, may_switch)?;
    let own = (*network != *target.network).then(|| network.clone());
    let before = session.revisions();
    let is_renumbered = session.placement.epoch.0 == 0 && context.level.has(Feature::SafeForks);
    let renumbered =
        is_renumbered.then(|| renumbering::renumbered(session, session.network(spec), &network)).transpose()?;
    context.change(generation, |session, _, effects| {
        if let Some(renumbered) = renumbered {
            *session = renumbered;
        }
        session.reshape = None;
        if at_once {
            session.past.roles.resize_with(network.roles.len(), RoleState::default);
            (session.revision, session.network) = (revision, own);
            dismiss_survivors(session, effects);
        } else {
            session.reshape = Some(Box::new(Reshape { number: session.version + 1, revision, network }));
        }
        session.notify(effects);
    })?;
    before.into_iter().flatten().for_each(|old| revisions::collect(context, old));
    Ok(Reply::Done)
}

/// Moves a session, unless it has run or changed since its trial.
pub(crate) fn adopt(context: &mut ApplyContext<'_>, adoption: &Adoption) -> Result<Reply, Refusal> {
    let session = context.state.session(adoption.session).ok_or(Refusal::Stale)?;
    let is_as_tried = (session.placement.epoch, session.revision) == adoption.tried_at;
    if !is_as_tried || session.host().is_some() || session.reshape.is_some() {
        return Err(Refusal::Stale);
    }
    request(context, adoption.session, adoption.revision, &adoption.network)
}

/// `may_switch` is false while an agent runs the session with other code than the target's.
pub fn plan(
    session: &Session,
    (spec, target): (&RevisionSpec, &RevisionSpec),
    network: &Shared<Network>,
    may_switch: bool,
) -> Result<Plan, Refusal> {
    let id = &session.id;
    check_target((spec, target), network)?;
    let current = session.network(spec);
    let has_run = session.placement.epoch.0 > 0;
    // Only a move that has been tried can turn a patch on.
    if has_run && network.patches.iter().any(|(name, is_on)| is_on != current.patches.get(name).unwrap_or(&false)) {
        return Err(changed_meanwhile(session));
    }
    let network = if has_run { Shared::new(network.renumbered(current)) } else { network.clone() };
    let is_same = has_same_machines(&network, current);
    let at_once = !has_run || (is_same && may_switch);
    if !at_once && borders(current, &network).next().is_none() {
        return Err(Refusal::Invalid(if is_same {
            format!("session `{id}` is running\nhint: pause it, upgrade it, then resume it")
        } else {
            format!(
                "session `{id}` cannot change to another protocol or size: that needs a `rec` loop, with the same label before and \
                 after, whose head all roles pass together, or a pool\nhint: let it finish; new sessions can have any size"
            )
        }));
    }
    Ok(Plan { at_once, network })
}

/// Verifies that a session of `spec` could run the roles of `target`, whose compiled protocol is `network`.
pub fn check_target((spec, target): (&RevisionSpec, &RevisionSpec), network: &Network) -> Result<(), Refusal> {
    validation::check_roles(&target.roles, network)?;
    let changes_kind = |name: &&str| {
        let kinds = spec.settings(name).zip(target.settings(name));
        kinds.is_some_and(|(old, new)| (old.hosting == Hosting::External) != (new.hosting == Hosting::External))
    };
    match network.declared().into_iter().find(changes_kind) {
        Some(role) => Err(Refusal::Invalid(format!("role `{role}` is external in only one of the two revisions"))),
        None => Ok(()),
    }
}

/// Whether the journals of one network are also journals of the other. Their patches may differ.
pub fn has_same_machines(one: &Network, other: &Network) -> bool {
    (&one.name, &one.roles, &one.families) == (&other.name, &other.roles, &other.families)
}

pub(super) fn changed_meanwhile(session: &Session) -> Refusal {
    Refusal::Invalid(format!("session `{}` has run since it was checked\nhint: repeat the command", session.id))
}

/// The [`borders`] whose head every role can still reach.
pub fn open_borders(session: &Session, spec: &RevisionSpec, to: &Network) -> Vec<String> {
    let (network, rollbacks) = (session.network(spec), session.peek_rollbacks());
    if borders(network, to).next().is_none() || session.lifecycle.stop.is_some() {
        return Vec::new();
    }
    let journals: Vec<&Journal> = session.past.roles.iter().map(|role| &role.journal).collect();
    let states = Trace::of(spec, network, &journals).states;
    let is_open = |border: &&String| {
        network.role_ids().zip(&network.roles).zip(journals.iter().zip(&states)).all(
            |((id, role), (journal, state))| {
                moves::is_down(journal)
                    || moves::has_stable_return(rollbacks.as_deref(), id, journal)
                    || state.zip(role.loops.get(*border)).is_none_or(|(state, head)| role.reaches(state, *head, None))
            },
        )
    };
    borders(network, to).filter(is_open).cloned().collect()
}

/// Ends the pending upgrade of a released session that has left every loop at which it could take effect.
pub(crate) fn end_hopeless_upgrade(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.loaded(generation).filter(|_| context.level.has(Feature::Moves)) else { return };
    let Some(pending) = session.reshape.as_ref().filter(|it| it.revision != session.revision) else { return };
    if !open_borders(session, context.state.spec_of(session), &pending.network).is_empty() {
        return;
    }
    let (target, now) = (pending.revision, context.now);
    let text = "the pending upgrade has ended, because the session will not return to the head of a loop\n\
                hint: `rekindle session upgrade` tries to move it from where it is now";
    // The session exists: it was found above.
    drop(context.change(generation, |session, _, _| {
        session.reshape = None;
        session.log_line(RoleId(0), "warning", text.to_owned(), now);
    }));
    revisions::collect(context, target);
}

/// Applies the pending change, after the agent has released the session with every role at the head of the loop `border`.
pub(crate) fn complete(
    session: &mut Session,
    spec: &RevisionSpec,
    (number, border): (u64, &str),
    leaving: &[(RoleId, Progress)],
) {
    let Some(reshape) = session.reshape.take_if(|reshape| reshape.number == number) else { return };
    let old = session.network(spec).clone();
    let checkpoints = session.past.roles.iter().filter_map(|role| role.journal.checkpoint.as_ref());
    let now = checkpoints.map(|checkpoint| checkpoint.progress.now).max().unwrap_or(session.lifecycle.not_before);
    session.past.roles.resize_with(reshape.network.roles.len(), RoleState::default);
    let mut joined = Vec::new();
    for (at, (role, new)) in session.past.roles.iter_mut().zip(&reshape.network.roles).enumerate() {
        let cursor = Cursor::at(new.loops.get(border).copied().unwrap_or(new.initial));
        let was_active = old.roles.get(at).is_some_and(|old| old.loops.contains_key(border));
        let journal = &mut role.journal;
        if was_active && new.loops.contains_key(border) {
            // A role with events after its checkpoint has the same machine in both networks, and replays them.
            if let Some(checkpoint) = journal.checkpoint.as_mut().filter(|_| old.roles[at] != *new) {
                checkpoint.progress.cursor = cursor;
            }
            continue;
        }
        let fresh = || Progress::start(cursor.clone(), now);
        let reached = leaving.iter().find(|(role, _)| role.index() == at).map(|(_, progress)| progress.clone());
        let mut progress = reached.or(journal.checkpoint.take().map(|it| it.progress)).unwrap_or_else(fresh);
        (progress.cursor, progress.now, progress.down) = (cursor, now, !new.loops.contains_key(border));
        progress.joined = number;
        *journal = Journal {
            checkpoint: Some(Box::new(Checkpoint { progress, state: Payload::default() })),
            ..Journal::default()
        };
        role.question = None;
        joined.extend(
            reshape.network.role_ids().nth(at).filter(|_| new.loops.contains_key(border) && at < old.roles.len()),
        );
    }
    for role in joined {
        empty_channels(&mut session.past.roles, role);
    }
    // The leader has not compared the messages that the session sent on its way to the loop.
    session.has_unchecked_past |= session.placement.level.has(Feature::UncheckedPasts)
        && reshape.revision != session.revision
        && reshape.network.roles != old.roles;
    (session.revision, session.network) = (reshape.revision, Some(reshape.network));
    session.measure();
}

/// Empties a member's channels. If the member was down before its removal, it has missed messages and may have left some undelivered. Its
/// successor gets none of them.
fn empty_channels(roles: &mut [RoleState], member: RoleId) {
    for peer in (0..).map(RoleId).take(roles.len()) {
        let Ok([own, other]) = roles.get_disjoint_mut([member.index(), peer.index()]) else { continue };
        // A peer with later events has no transition with the member, or its machine would have changed.
        let is_at_checkpoint = other.journal.events.is_empty();
        let checkpoints = own.journal.checkpoint.as_mut().zip(other.journal.checkpoint.as_mut());
        let Some((own, its)) = checkpoints.filter(|_| is_at_checkpoint) else { continue };
        let (own, its) = (&mut own.progress, &mut its.progress);
        let inbound = own.received.get(peer).max(its.sent.get(member));
        let outbound = own.sent.get(peer).max(its.received.get(member));
        own.received.set(peer, inbound);
        its.sent.set(member, inbound);
        own.sent.set(peer, outbound);
        its.received.set(member, outbound);
        other.journal.stored.retain(|stored| stored.from != member);
    }
}
