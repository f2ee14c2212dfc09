//! Keeps a session's links in step with the questions of its external roles.

use rekindle_protocol::image::RoleId;

use super::waits::change_inbox;
use crate::apps::model::interactions::links::AnswerLink;
use crate::apps::model::{AppSession, Cut, limits};
use crate::ids::EntryTime;

/// Stores a link, and deletes the oldest ones whose questions are past.
pub(crate) fn open(session: &mut AppSession, link: &AnswerLink, now: EntryTime) {
    let links = session.signals.links();
    if link.to.index() >= session.roles.len() || links.iter().any(|it| it.name == link.name) {
        return;
    }
    let is_past = |it: &&AnswerLink| {
        session.roles.get(it.to.index()).is_none_or(|role| {
            let received = it.received(&role.journal);
            received > it.message || (received == it.message && role.question.is_none())
        })
    };
    let past: Vec<&AnswerLink> = links.iter().filter(is_past).collect();
    if links.len() - past.len() >= limits::CALLBACKS {
        let text = format!("a link is not opened: a session has at most {} unanswered ones", limits::CALLBACKS);
        return session.log_line(link.from, "warning", text, now);
    }
    let expired: Vec<String> = past.iter().rev().skip(limits::PAST_LINKS).map(|it| it.name.clone()).collect();
    change_inbox(session, |inbox| {
        inbox.links.retain(|it| !expired.contains(&it.name));
        inbox.links.push(link.clone());
    });
}

/// Records how the role's open question ends.
pub(crate) fn close_question(session: &mut AppSession, id: RoleId, is_answered: bool) {
    let role = &session.roles[id.index()];
    let Some((question, inbox)) = role.question.as_ref().zip(session.signals.inbox.as_mut()) else { return };
    for link in inbox.links.iter_mut().filter(|it| it.to == id && it.is_for(question, &role.journal)) {
        link.is_answered = is_answered;
    }
}

/// Deletes the links of the questions that a rollback takes back.
pub(crate) fn cut(session: &mut AppSession, cut: &Cut) {
    if !session.signals.links().is_empty() {
        change_inbox(session, |inbox| {
            inbox.links.retain(|it| it.from != cut.role || it.message <= cut.sent.get(it.to))
        });
    }
}
