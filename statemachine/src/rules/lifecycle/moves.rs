//! Moves a session that is not running to a changed protocol at once, without its old code, by adapting its journals and waits.
//!
//! The leader decides whether the session [fits](rekindle_protocol::fit), and its command carries the new places, so `apply` does not
//! depend on that analysis. The move is one entry: a crash leaves the session either before it or after it.
//!
//! Invariants
//! * a move changes no role id, event position or message count;
//! * no checkpoint that a move has superseded stays, so nothing can return to before it.

use rekindle_model::command::{Move, Places};
use rekindle_model::journal::{Checkpoint, DEADLINE_KEY, Event, Journal, Progress};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::Rollbacks;
use rekindle_model::session::{RoleState, Session};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::fit::{self, Fit, Past, RolePast, Step, Stored};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Cursor, Network, Participant, Trigger};

use super::{reshaping, revisions};
use crate::rules::context::{ApplyContext, unfinished};
use crate::rules::placement::dismiss_survivors;
use crate::rules::signals::{is_for_code, is_in_protocol};

/// The session's messages, as the check of a fit needs them.
pub fn past(session: &Session, spec: &RevisionSpec) -> Past {
    let (network, rollbacks) = (session.network(spec), session.peek_rollbacks());
    let past_of = |(id, (machine, role)): (RoleId, (&Participant, &RoleState))| {
        let (journal, is_external) = (&role.journal, spec.is_external(&machine.name));
        if is_placeholder(machine, journal) {
            return RolePast::default();
        }
        let checkpoint = journal.checkpoint.as_ref().map(|checkpoint| {
            let Progress { cursor, sent, received, down, now, .. } = checkpoint.progress.clone();
            let hides_events = checkpoint.progress != Progress::start(Cursor::at(machine.initial), now);
            fit::Checkpoint { cursor, sent, received, down, hides_events }
        });
        let stored = journal.stored.iter();
        let signals =
            session.signals.buffered.iter().filter(|it| it.role == id && !is_for_code(spec, machine, &it.label));
        RolePast {
            checkpoint,
            steps: journal.events.iter().filter_map(|event| step(event, is_external)).collect(),
            stored: stored
                .map(|it| Stored { from: it.from, index: it.index, label: it.message.label.clone() })
                .collect(),
            has_returned: has_stable_return(rollbacks.as_deref(), id, journal),
            is_external,
            signals: signals.map(|signal| signal.label.clone()).collect(),
        }
    };
    Past { roles: network.role_ids().zip(network.roles.iter().zip(&session.past.roles)).map(past_of).collect() }
}

fn step(event: &Event, is_external: bool) -> Option<Step> {
    match event {
        Event::Sent { to, edge, .. } => Some(Step::Sent { to: *to, edge: *edge }),
        Event::Received { from, .. } => Some(Step::Received { from: *from }),
        Event::Signal(signal) => is_external.then(|| Step::Answered { label: signal.label.clone() }),
        Event::Taken(taken) => Some(Step::Taken { branch: taken.branch }),
        Event::Step(_)
        | Event::Fired(_)
        | Event::Output
        | Event::Cancelled
        | Event::Shown
        | Event::Stopped(_)
        | Event::Withdrawn(_)
        | Event::Elapsed(_) => None,
    }
}

pub(super) fn has_stable_return(rollbacks: Option<&Rollbacks>, role: RoleId, journal: &Journal) -> bool {
    let joined = journal.checkpoint.as_ref().map_or(0, |it| it.progress.joined);
    let returned = rollbacks.and_then(|it| it.effects_of(role)?.returned.as_ref());
    returned.is_some_and(|it| it.progress.joined == joined)
}

pub(super) fn is_down(journal: &Journal) -> bool {
    journal.checkpoint.as_ref().is_some_and(|it| it.progress.down)
}

/// Whether a move has dropped the role before it did anything. A later move may add it again.
fn is_placeholder(machine: &Participant, journal: &Journal) -> bool {
    let is_blank = |it: &Progress| it.down && it.position == 0 && it.joined == 0;
    machine.is_retired()
        && journal.events.is_empty()
        && journal.checkpoint.as_ref().is_some_and(|it| is_blank(&it.progress))
}

/// What changes in the journals of a session with this past, by role.
pub fn places(past: &Past, fit: &Fit) -> Vec<Places> {
    let places_of = |(at, role): (usize, &fit::RoleFit)| {
        let steps = || past.roles.get(at).into_iter().flat_map(|it| &it.steps).zip(&role.steps);
        let sends = steps().filter_map(|(old, new)| match old {
            Step::Sent { edge, .. } => Some((*edge, new.index)),
            _ => None,
        });
        let branches = steps().filter(|(old, _)| matches!(old, Step::Taken { .. }));
        Places {
            checkpoint: role.checkpoint.clone(),
            edges: (0..).zip(sends).filter(|(_, (old, new))| old != new).map(|(at, (_, new))| (at, new)).collect(),
            branches: branches.map(|(_, new)| (new.index, new.before.clone())).collect(),
            end: role.end.clone(),
        }
    };
    fit.roles.iter().enumerate().map(places_of).collect()
}

/// A copy of the session that follows `compiled`, the protocol of `target`. Its revision stays. The error says what does not fit.
pub fn moved(
    session: &Session,
    (spec, target): (&RevisionSpec, &RevisionSpec),
    compiled: &Network,
    places: &[Places],
) -> Result<Session, String> {
    let old = session.network(spec);
    let new = Shared::new(compiled.renumbered(old));
    let has_places = if places.is_empty() { new.roles == old.roles } else { places.len() == new.roles.len() };
    if !has_places {
        return Err("its journals were not compared with that protocol".to_owned());
    }
    check_signals(session, (spec, old), (target, &new), compiled)?;
    check_patches(session, old, &new)?;
    let mut moved = session.clone();
    moved.past.roles.resize_with(new.roles.len(), RoleState::default);
    for ((id, machine), places) in new.role_ids().zip(&new.roles).zip(places) {
        let journal = &moved.past.roles[id.index()].journal;
        if compiled.role(&machine.name).is_none() {
            drop_role(&mut moved, id, machine)?;
        } else if old.roles.get(id.index()).is_some_and(|old| is_placeholder(old, journal)) {
            moved.past.roles[id.index()].journal = Journal::default();
        } else {
            renumber(&mut moved, id, places);
            update_waits(&mut moved, (id, machine), &places.end, target)?;
        }
    }
    // The asking role describes the new answers when it replays the link.
    let links = moved.signals.inbox.iter_mut().flat_map(|inbox| &mut inbox.links);
    links.filter(|it| old.roles.get(it.to.index()) != new.roles.get(it.to.index())).for_each(|it| it.form.clear());
    (moved.network, moved.reshape, moved.past.earlier) = (Some(new), None, Vec::new());
    Ok(moved)
}

/// A signal may have come since the leader compared the session.
fn check_signals(
    session: &Session,
    (spec, old): (&RevisionSpec, &Network),
    (target, new): (&RevisionSpec, &Network),
    compiled: &Network,
) -> Result<(), String> {
    for signal in &session.signals.buffered {
        let Some((before, after)) = old.roles.get(signal.role.index()).zip(new.roles.get(signal.role.index())) else {
            continue;
        };
        let label = &signal.label;
        let is_accepted = if target.is_external(&after.name) {
            is_in_protocol(target, after, label) || !is_in_protocol(spec, before, label)
        } else {
            is_for_code(spec, before, label) == is_for_code(target, after, label)
        };
        if !is_accepted || compiled.role(&after.name).is_none() {
            let (role, name) = (&after.name, signal.name());
            return Err(format!("role `{role}` has yet to take the signal `{name}`, whose meaning would change"));
        }
    }
    Ok(())
}

/// A checkpoint keeps the patches that the role's code has taken, whatever the protocol answers later.
fn check_patches(session: &Session, old: &Network, new: &Network) -> Result<(), String> {
    let added = new.patches.iter().filter(|(name, is_on)| !**is_on && !old.patches.contains_key(*name));
    for (name, _) in added {
        let saved = old.role_ids().zip(&session.past.roles).filter(|(_, role)| role.journal.checkpoint.is_some());
        for (id, _) in saved {
            let (rollbacks, key) = (session.peek_rollbacks(), format!("patch/{name}"));
            if rollbacks.is_some_and(|it| it.replays_of(id).is_some_and(|it| it.memos.contains_key(key.as_str()))) {
                let role = old.role_name(id);
                return Err(format!("role `{role}` already uses the name `{name}` for a patch of its code"));
            }
        }
    }
    Ok(())
}

/// Prepares a new session that has the protocol of one that has moved.
pub(super) fn drop_absent_roles(session: &mut Session, spec: &RevisionSpec) -> Result<(), Refusal> {
    let network = session.network(spec).clone();
    let mut absent = network.role_ids().zip(&network.roles).filter(|(_, role)| spec.settings(&role.name).is_none());
    absent.try_for_each(|(id, machine)| drop_role(session, id, machine)).map_err(Refusal::Invalid)
}

/// The role keeps its id, and is down.
fn drop_role(session: &mut Session, id: RoleId, machine: &Participant) -> Result<(), String> {
    let journal = &session.past.roles[id.index()].journal;
    if is_down(journal) {
        return Ok(());
    }
    let is_used = journal.end() > 0
        || !journal.begun.is_empty()
        || !journal.stored.is_empty()
        || session.timers.iter().any(|timer| timer.role == id && !timer.key.starts_with(DEADLINE_KEY))
        || session.children.unfinished.iter().any(|child| child.role == id)
        || session.peek_rollbacks().is_some_and(|it| {
            it.effects_of(id).is_some_and(|effects| !effects.calls.is_empty() || !effects.displaced.is_empty())
        });
    if is_used {
        return Err(format!("role `{}` has begun its work, and the new protocol lacks it", machine.name));
    }
    let start = Progress::start(Cursor::at(machine.initial), session.lifecycle.not_before);
    let checkpoint = Checkpoint { progress: Progress { down: true, ..start }, state: Payload::default() };
    session.past.roles[id.index()].journal = Journal { checkpoint: Some(Box::new(checkpoint)), ..Journal::default() };
    session.timers.remove(id, |_| true);
    Ok(())
}

fn renumber(session: &mut Session, id: RoleId, places: &Places) {
    if has_stable_return(session.peek_rollbacks().as_deref(), id, &session.past.roles[id.index()].journal)
        && let Some(returned) = &mut session.rollbacks_mut().of(id).returned
    {
        returned.progress.cursor = places.end.clone();
    }
    let journal = &mut session.past.roles[id.index()].journal;
    journal.checkpoint.take_if(|it| places.checkpoint.is_none() && it.progress.position == 0);
    if let Some((checkpoint, cursor)) = journal.checkpoint.as_mut().zip(places.checkpoint.as_ref()) {
        checkpoint.progress.cursor = cursor.clone();
    }
    let (mut sends, mut branches) = (0, places.branches.iter());
    for event in &mut journal.events {
        match event {
            Event::Sent { edge, .. } => {
                *edge = places.edges.get(&sends).copied().unwrap_or(*edge);
                sends += 1;
            }
            Event::Taken(taken) => {
                if let Some((branch, cursor)) = branches.next() {
                    (taken.branch, taken.progress.cursor) = (*branch, cursor.clone());
                }
            }
            _ => {}
        }
    }
}

/// Adapts the role's deadline and question to what it may do at `end`. A deadline that stays keeps its time.
fn update_waits(
    session: &mut Session,
    (id, machine): (RoleId, &Participant),
    end: &Cursor,
    target: &RevisionSpec,
) -> Result<(), String> {
    if !end.fallbacks(machine).iter().any(|it| matches!(it.trigger, Trigger::After { .. })) {
        session.timers.remove(id, |timer| timer.key.starts_with(DEADLINE_KEY));
    }
    if !target.is_external(&machine.name) {
        return Ok(());
    }
    let mut answers: Vec<String> = end.answers(machine).map(|it| it.edge.action.label.clone()).collect();
    answers.dedup();
    let RoleState { journal, question, .. } = &mut session.past.roles[id.index()];
    match question {
        _ if answers.is_empty() => *question = None,
        Some(question) => question.answers = answers,
        // The message's payload is not stored, so no client could see the question.
        None if matches!(journal.events.last(), Some(Event::Received { .. })) => {
            return Err(format!("role `{}` would have to answer a message that it has received earlier", machine.name));
        }
        None => {}
    }
    Ok(())
}

pub(crate) fn apply(context: &mut ApplyContext<'_>, command: &Move) -> Result<Reply, Refusal> {
    let (session, id) = (unfinished(context, &command.id)?, &command.id);
    let generation = session.generation;
    if (generation, session.placement.epoch, session.revision) != command.tried_at || session.host().is_some() {
        return Err(reshaping::changed_meanwhile(session));
    }
    let spec = context.state.spec_of(session);
    let revision = context.state.revision(command.revision).filter(|it| it.spec.app == spec.app);
    let revision = revision.ok_or(Refusal::Stale)?;
    let (target, number) = (revision.spec.successor(session)?, revision.number);
    let compiled = command.network.as_ref().unwrap_or(&target.network);
    reshaping::check_target((spec, target), compiled)?;
    let mut moved = moved(session, (spec, target), compiled, &command.places)
        .map_err(|why| Refusal::Invalid(format!("session `{id}` cannot move to revision {number}: {why}")))?;
    moved.network.take_if(|network| *network == target.network);
    moved.revision = command.revision;
    moved.binding.versions.clone_from(&command.versions);
    moved.measure();
    let off: Vec<String> = compiled.patches_off().iter().map(|name| format!("`{name}`")).collect();
    let off = if off.is_empty() { String::new() } else { format!(", with these patches off: {}", off.join(", ")) };
    moved.log_line(RoleId(0), "info", format!("the session has moved to revision {number}{off}"), context.now);
    if !command.doubt.is_empty() {
        moved.has_unchecked_past = true;
        let text = format!("the session's past could not be checked against its new protocol: {}", command.doubt);
        moved.log_line(RoleId(0), "warning", text, context.now);
    }
    let before = session.revisions();
    context.index.networks.share(&mut moved);
    context.change(generation, |session, _, effects| {
        *session = moved;
        dismiss_survivors(session, effects);
        session.notify(effects);
    })?;
    before.into_iter().flatten().for_each(|old| revisions::collect(context, old));
    if let Some(resized) = &command.resize {
        // The move stands even if the new protocol has no loop for the resize.
        drop(reshaping::request(context, generation, command.revision, resized));
    }
    Ok(Reply::Done)
}
