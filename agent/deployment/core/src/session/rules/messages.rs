//! The events of a role: sends and receives.

use std::time::Instant;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_wire::json_lines::{END_OF_INPUT, WorkerLine};
use serde_json::value::RawValue;

use super::{Halt, Scope, borders, outputs, pressure, replay, steps};
use crate::channel::inbox::Inbox;
use crate::role::{Role, Wait};
use crate::session::disk::Disk;

/// A new event, with its peer.
#[derive(Clone, Copy)]
pub(in crate::session) enum Event {
    Sent(RoleId),
    Received(RoleId),
}

pub(super) fn send(
    scope: &mut Scope,
    disk: &mut Disk,
    (to, label, payload): (String, String, Box<RawValue>),
    now: Instant,
) -> Result<Option<Event>, Halt> {
    let (config, role) = (scope.config, &mut *scope.role);
    if role.replay.is_some() {
        return replay::send(scope, &to, &label, &payload, now).and(Ok(None));
    }
    let event = config.image.role(&to).and_then(|peer| Some((peer, role.monitor.find(Direction::Send, peer, &label)?)));
    let Some((peer, event)) = event else { return Err(scope.violation(&format!("{to}!{label}"))) };
    let (crashed, limits) = (role.has_crashed(), &config.setup.limits);
    if crashed && role.monitor.is_full() {
        // A crashed process cannot wait for the stable line, so it counts as having ended before this line.
        role.lines.retain(|(line, _)| matches!(line, WorkerLine::Result { .. }));
        return Ok(None);
    }
    let wait = match role.outboxes.get(&peer) {
        _ if crashed => delay(scope),
        None => Some(Wait::Capacity),
        Some(outbox) if !outbox.has_capacity(limits.channel_bytes) => Some(Wait::Capacity),
        _ if role.monitor.is_full() => Some(Wait::Stable),
        _ if config.durable && role.sent_bytes() >= limits.kept_bytes => Some(Wait::StoredSession),
        Some(outbox) if disk.is_behind(outbox, limits.unsynced_bytes) => Some(Wait::Disk),
        _ => delay(scope),
    };
    if let Some(wait) = wait {
        return Err(Halt::Later(wait, WorkerLine::Send { to, label, payload }));
    }
    borders::leave(scope, None, now);
    let role = &mut *scope.role;
    let border = role.monitor.border();
    role.monitor.apply(event);
    if role.mode == Mode::Replay
        && let Some(digests) = role.digests.get_mut(&peer)
    {
        digests.push(&payload);
    }
    if let Some(outbox) = role.outbox(peer) {
        let message = outbox.push(border, label, payload, disk.ledger.next());
        disk.message(scope.id, peer, Direction::Send, message);
    }
    disk.event(scope.id, role);
    Ok(Some(Event::Sent(peer)))
}

pub(super) fn receive(
    scope: &mut Scope,
    disk: &mut Disk,
    from: Option<String>,
    now: Instant,
) -> Result<Option<Event>, Halt> {
    let later = |wait, from| Err(Halt::Later(wait, WorkerLine::Receive { from }));
    if !scope.reads() {
        return later(Wait::Reader, from);
    }
    let (image, role) = (&scope.config.image, &*scope.role);
    if role.replay.is_some() {
        return replay::receive(scope, from, now).and(Ok(None));
    }
    let peer = from.as_deref().and_then(|name| image.role(name));
    let is_unknown = from.is_some() && peer.is_none();
    if !is_unknown && role.monitor.is_final() {
        // A worker may read until the end of its input.
        scope.write(END_OF_INPUT);
        return Ok(None);
    }
    if is_unknown || !role.monitor.may_receive(peer) {
        return Err(scope.violation(&replay::receive_text(from.as_deref())));
    }
    let Some((sender, event)) = role.first_available(peer) else {
        return match unexpected(role, peer) {
            Some((sender, label)) => Err(scope.violation(&format!("{}?{label}", image.role_name(sender)))),
            None => later(Wait::Message, from),
        };
    };
    let wait = if role.monitor.is_full() { Some(Wait::Stable) } else { delay(scope) };
    if let Some(wait) = wait.or_else(|| steps::record_question(scope, sender).err()) {
        return later(wait, from);
    }
    let Some(message) = scope.role.inbox(sender).and_then(Inbox::take) else { return Ok(None) };
    borders::leave(scope, Some(message.border), now);
    scope.role.monitor.apply(event);
    disk.event(scope.id, scope.role);
    replay::hand_over(scope, sender, &message);
    Ok(Some(Event::Received(sender)))
}

/// What any next event of the role has to wait for.
fn delay(scope: &Scope) -> Option<Wait> {
    if borders::is_far_ahead(scope) {
        Some(Wait::Others)
    } else if outputs::are_awaited(scope) {
        Some(Wait::Outputs)
    } else {
        pressure::awaits_relief(scope).then_some(Wait::Relief)
    }
}

/// The first message, if every possible sender has one waiting and the role can receive none of them. No later message can
/// overtake it. A recovery that follows the protocol leaves no such message.
fn unexpected(role: &Role, from: Option<RoleId>) -> Option<(RoleId, String)> {
    let head = |sender| Some((sender, role.inboxes.get(&sender)?.head()?.1.label.clone()));
    role.senders(from).into_iter().map(head).collect::<Option<Vec<_>>>()?.into_iter().next()
}
