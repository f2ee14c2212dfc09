//! Opens and closes the waits and callbacks of roles, and stores their replies and published values.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::inbox::{ADDRESS_SEPARATOR, CALLBACK_PREFIX, Inbox, Listener, Note, Wait};
use rekindle_model::interactions::shown::Value;
use rekindle_model::interactions::timers::NEVER;
use rekindle_model::journal::{Event, Signal};
use rekindle_model::limits;
use rekindle_model::rollback::HeldReply;
use rekindle_model::session::timeline::Kind;
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use super::links;
use crate::rules::timeline::note_entry;

/// Changes the inbox, and keeps the estimate of the session's memory up to date.
pub(crate) fn change_inbox(session: &mut SessionHead, change: impl FnOnce(&mut Inbox)) {
    let inbox = session.signals.inbox_mut();
    let before = inbox.bytes();
    change(inbox);
    let after = inbox.bytes();
    session.bytes = (session.bytes + after as u64).saturating_sub(before as u64);
}

/// Ends the wait that a received signal answers. The agent selects the wait by the same rule.
pub(crate) fn end_wait(session: &mut Session, signal: &Signal) {
    session.signals.successor.iter_mut().for_each(|successor| successor.note_received(signal.number));
    let mut waits = session.signals.waits();
    let wait =
        waits.find(|it| it.role == signal.role && it.listener.accepts(signal) && it.timer(&session.timers).is_some());
    if let Some(key) = wait.map(|wait| wait.listener.key.clone()) {
        session.timers.remove(signal.role, |timer| timer.key == key);
        note_entry(session, signal.time, signal.role, Kind::WaitAnswered { key });
    }
}

/// Closes the questions of a role that is rolled back, because it may not ask them again.
pub(crate) fn withdraw_waits(session: &mut Session, role: RoleId) {
    let waits = session.signals.waits().filter(|wait| wait.role == role);
    let keys: Vec<String> = waits.map(|wait| wait.listener.key.clone()).collect();
    session.timers.remove(role, |timer| !timer.fired && keys.contains(&timer.key));
    prune_waits(session);
}

/// Deletes the waits whose timers are gone, and the answers that they did not receive.
pub(crate) fn prune_waits(session: &mut Session) {
    let waits = session.signals.waits();
    let ended: Vec<u64> = waits.filter(|wait| wait.timer(&session.timers).is_none()).map(|wait| wait.number).collect();
    if !ended.is_empty() {
        change_inbox(session, |inbox| inbox.waits.retain(|wait| !ended.contains(&wait.number)));
        session.signals.buffered.retain(|signal| {
            !signal.label.contains(ADDRESS_SEPARATOR) || signal.question.is_none_or(|it| !ended.contains(&it))
        });
    }
}

pub(crate) fn apply_note(session: &mut Session, role: RoleId, note: &Note, now: EntryTime) {
    match note {
        Note::Listen { listener, timeout_ms } => listen(session, role, listener, *timeout_ms, now),
        Note::Publish(value) => {
            let before = session.signals.inbox().and_then(|inbox| inbox.published.get(&role).cloned());
            note_overwritten(session, role, Value::Published(before));
            change_inbox(session, |inbox| drop(inbox.published.insert(role, value.clone())));
        }
        Note::Label { key, .. } if session.labels.len() >= limits::LABELS && !session.labels.contains_key(key) => {
            session.log_line(
                role,
                "warning",
                format!("label `{key}` is not set: a session has at most {}", limits::LABELS),
                now,
            );
        }
        Note::Label { key, value } => {
            let before = session.change_label(key.clone(), Some(value.clone()));
            note_overwritten(session, role, Value::Label(key.clone(), before));
        }
        Note::Reply { signal, reply, held_for: None } => release_reply(session, *signal, reply.clone()),
        Note::Reply { signal, reply, held_for: Some(position) } => {
            let mut exchanges = session.signals.inbox().into_iter().flat_map(|inbox| &inbox.exchanges);
            if exchanges.any(|it| it.signal == *signal && it.reply.is_none()) {
                let held = HeldReply { role, position: *position, signal: *signal, reply: reply.clone() };
                session.rollbacks_mut().hold_reply(held);
            }
        }
        Note::DeadLetters(total) => {
            let count = session.signals.inbox_mut().dead_letters.entry(role).or_default();
            *count = (*count).max(*total);
        }
        Note::OpenCallback { name, public_url } => {
            keep_public_url(session, public_url);
            open_callback(session, role, name, now);
        }
        Note::OpenLink { link, public_url } => {
            keep_public_url(session, public_url);
            links::open(session, link, now);
        }
        Note::CloseCallback { name } => close_callback(session, name),
        Note::Expect { name, form, is_web } => {
            change_inbox(session, |inbox| match inbox.links.iter_mut().find(|link| link.name == *name) {
                Some(link) => link.form.clone_from(form),
                None => inbox.expectations.describe(name, form, *is_web, |name| inbox.callbacks.contains_key(name)),
            });
        }
        Note::Unread(number) => take_back(session, role, *number),
    }
}

fn keep_public_url(session: &mut Session, url: &str) {
    let kept = &mut session.signals.inbox_mut().public_url;
    if kept.is_empty() {
        url.clone_into(kept);
    }
}

fn take_back(session: &mut Session, role: RoleId, number: u64) {
    let signal = session.past.roles[role.index()].journal.events.iter().rev().find_map(|event| match event {
        Event::Signal(signal) if signal.number == number => Some(signal),
        _ => None,
    });
    if let (Some(signal), Some(successor)) = (signal, &mut session.signals.successor) {
        successor.take_back(signal);
    }
}

pub(crate) fn close_callback(session: &mut Session, name: &str) {
    change_inbox(session, |inbox| {
        inbox.callbacks.remove(name);
        inbox.expectations.remove(name);
        inbox.links.retain(|link| link.name != name);
    });
    session.signals.buffered.retain(|signal| signal.label != name);
}

/// Closes a callback or a link, and remembers that for its page.
pub(crate) fn withdraw_url(session: &mut Session, name: &str) {
    close_callback(session, name);
    change_inbox(session, |inbox| {
        inbox.withdrawn.retain(|it| it != name);
        inbox.withdrawn.push(name.to_owned());
        inbox.withdrawn.drain(..inbox.withdrawn.len().saturating_sub(limits::PAST_LINKS));
    });
}

fn note_overwritten(session: &mut Session, role: RoleId, before: Value) {
    if session.placement.rules().ledger {
        let position = session.past.roles[role.index()].journal.end();
        change_inbox(session, |inbox| inbox.overwritten.note(role, position, before));
    }
}

/// Makes the reply to a request readable by the client, unless the request already has a reply.
pub(crate) fn release_reply(session: &mut Session, signal: u64, reply: Result<Payload, String>) {
    let mut used = None;
    change_inbox(session, |inbox| {
        used = inbox.expectations.judge(signal, reply.is_ok()).inspect(|name| _ = inbox.callbacks.remove(name));
        if let Some(exchange) = inbox.exchanges.iter_mut().find(|it| it.signal == signal) {
            exchange.reply.get_or_insert(reply);
            inbox.trim_exchanges();
        }
    });
    if let Some(name) = used {
        session.signals.buffered.retain(|other| other.label != name || other.number == signal);
    }
}

fn listen(session: &mut Session, role: RoleId, listener: &Listener, timeout_ms: Option<u64>, now: EntryTime) {
    prune_waits(session);
    if listener.name.starts_with(CALLBACK_PREFIX) {
        open_callback(session, role, &listener.name, now);
    }
    if session.signals.waits().any(|wait| wait.role == role && wait.listener == *listener) {
        return;
    }
    // A wait with the same key and another subject is a new question.
    session.timers.remove(role, |timer| timer.key == listener.key);
    prune_waits(session);
    let due = timeout_ms.map(|ms| {
        let due = EntryTime(now.0.saturating_add(ms));
        session
            .past
            .ledger_mut()
            .and_then(|it| it.fix_deadline(role, &listener.key, listener.digest(ms), due))
            .unwrap_or(due)
    });
    session.timers.set(role, &listener.key, due.unwrap_or(NEVER));
    change_inbox(session, |inbox| {
        inbox.asked += 1;
        if inbox.waits.is_empty() {
            inbox.waits.reserve_exact(1);
        }
        inbox.waits.push(Wait { number: inbox.asked, role, listener: listener.clone(), due });
    });
}

fn open_callback(session: &mut Session, role: RoleId, name: &str, now: EntryTime) {
    if session.signals.callback_role(name).is_some()
        || session.signals.expectation(name).is_some_and(|it| it.is_used)
        || session.signals.buffered.iter().any(|signal| signal.label == name)
    {
        return;
    }
    if session.signals.inbox_mut().callbacks.len() >= limits::CALLBACKS {
        let text = format!("a callback is not opened: a session has at most {} open ones", limits::CALLBACKS);
        return session.log_line(role, "warning", text, now);
    }
    change_inbox(session, |inbox| _ = inbox.callbacks.insert(name.to_owned(), role));
}
