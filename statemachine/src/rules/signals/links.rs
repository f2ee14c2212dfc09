//! Opens and closes the URLs of `ctx.link` as the questions to a session's external roles come and go.

use rekindle_model::effect::Effect;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::links::AnswerLink;
use rekindle_model::journal::{Event, Signal};
use rekindle_model::limits;
use rekindle_model::rollback::Rollback;
use rekindle_model::session::Session;
use rekindle_protocol::image::RoleId;

use super::awaits_answer;
use super::waits::change_inbox;

/// Stores a link, and deletes the oldest ones whose questions are past.
pub(crate) fn open(session: &mut Session, link: &AnswerLink, now: EntryTime) {
    let links = session.signals.links();
    if link.to.index() >= session.past.roles.len() {
        return;
    }
    if let Some(at) = links.iter().position(|it| it.name == link.name) {
        let reopened = AnswerLink { message: link.message, form: link.form.clone(), ..links[at].clone() };
        return change_inbox(session, |inbox| inbox.links[at] = reopened);
    }
    let is_past = |it: &&AnswerLink| {
        session.past.roles.get(it.to.index()).is_none_or(|role| {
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
pub(crate) fn close_question(session: &mut Session, id: RoleId, is_answered: bool) {
    let role = &session.past.roles[id.index()];
    let Some((question, inbox)) = role.question.as_ref().zip(session.signals.inbox.as_mut()) else { return };
    for link in inbox.links.iter_mut().filter(|it| it.to == id && it.is_for(question, &role.journal)) {
        link.is_answered = is_answered;
    }
}

/// Suspends the links of the questions that a rollback takes back, and saves their answers. The journals are not cut yet.
pub(crate) fn cut(session: &mut Session, rollback: &Rollback) {
    let cut_of = |role: RoleId| rollback.cuts.iter().find(|cut| cut.role == role);
    let mut links = session.signals.links().to_vec();
    for link in &mut links {
        // A rewind asks again, and in a repair the operator decides.
        if rollback.origin.is_requested() {
            link.lost_answer = None;
        } else if let Some(answer) = cut_of(link.to).and_then(|cut| answer_past(session, link, cut.to)) {
            link.lost_answer = Some(Box::new(answer));
        }
        if cut_of(link.from).is_some_and(|cut| link.message > cut.sent.get(link.to)) {
            (link.message, link.is_answered) = (u64::MAX, false);
        }
    }
    if !links.is_empty() {
        change_inbox(session, |inbox| inbox.links = links);
    }
}

/// The answer to a question past the line. One that names no question returns to the buffer anyway.
fn answer_past(session: &Session, link: &AnswerLink, position: u64) -> Option<Signal> {
    let is_bound = |signal: &Signal| signal.role == link.to && signal.question.is_some();
    match link.events_after(&session.past.roles.get(link.to.index())?.journal, position)?.first() {
        Some(Event::Signal(signal)) => Some(Signal::clone(signal)).filter(is_bound),
        Some(_) => None,
        None => session.signals.buffered.iter().find(|signal| is_bound(signal)).cloned(),
    }
}

/// Answers the role's new question, if a failure has rolled back the answer to its link.
pub(crate) fn repeat_answer(session: &mut Session, id: RoleId, time: EntryTime, effects: &mut Vec<Effect>) {
    let role = &session.past.roles[id.index()];
    let Some(question) = role.question.as_deref() else { return };
    let is_its = |it: &AnswerLink| it.lost_answer.is_some() && it.to == id && it.is_for(question, &role.journal);
    let Some(at) = session.signals.links().iter().position(is_its) else { return };
    let lost = session.signals.links()[at].lost_answer.clone();
    let answer = lost.filter(|it| question.answers.contains(&it.label) && awaits_answer(session, id));
    let question = Some(question.number);
    change_inbox(session, |inbox| inbox.links[at].lost_answer = None);
    if let Some(answer) = answer {
        session.bytes += answer.payload.size() as u64;
        let number = session.signals.next_number();
        session.signals.buffered.push(Signal { number, time, question, ..*answer });
        session.notify(effects);
    }
}
