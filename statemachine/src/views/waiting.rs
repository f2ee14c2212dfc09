//! Describes what an unfinished session waits for, for display.

use rekindle_model::ids::EntryTime;
use rekindle_model::session::SessionHead;
use rekindle_model::session::lifecycle::Phase;
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;
use rekindle_state::tables::slots::Slots;

/// Of each kind of thing, a description names at most this many.
const NAMED: usize = 3;

#[derive(Debug, Default)]
pub struct Waiting<'a> {
    /// Each completes "it waits for".
    pub subjects: Vec<String>,
    /// When its next timer fires, or its delay ends.
    pub until: Option<EntryTime>,
    /// Some of the sessions that fill the limit for which it is queued.
    pub holders: Vec<&'a SessionHead>,
    /// Set if its child is queued for a limit of which it holds a slot itself.
    pub warning: Option<String>,
}

impl<'a> Waiting<'a> {
    pub fn of(session: &'a SessionHead, apps: &'a Apps, index: &'a Index) -> Self {
        let mut waiting = Waiting::default();
        match session.lifecycle.phase {
            Phase::Delayed => {
                waiting.subjects.push("its start time".to_owned());
                waiting.until = Some(session.lifecycle.not_before);
            }
            Phase::Queued => {
                if let Some(slots) = Slots::awaited_by(session, apps, index) {
                    waiting.subjects.push(slots.to_string());
                    waiting.holders = slots.holders(index).filter_map(|it| apps.session(it)).take(NAMED).collect();
                } else if apps
                    .flow
                    .remnants
                    .values()
                    .any(|it| it.workflow == session.workflow && it.key.as_deref() == Some(session.flow.key()))
                {
                    waiting.subjects.push("the end of a stopped session's step, which holds its key".to_owned());
                }
            }
            Phase::Running(_) | Phase::Waiting => {
                waiting.subjects = subjects(session, apps);
                waiting.until = session.timers.next_due();
                waiting.warning = warning(session, apps, index);
            }
            Phase::Ready | Phase::Paused => {}
        }
        waiting
    }
}

fn subjects(session: &SessionHead, apps: &Apps) -> Vec<String> {
    let network = session.network(apps.spec_of(session));
    let mut subjects = Vec::new();
    for wait in session.open_waits().into_iter().take(NAMED) {
        let name = wait.listener.label();
        subjects.push(if name == wait.listener.name { format!("signal `{name}`") } else { "a callback".to_owned() });
    }
    let asked = network.role_ids().filter(|role| session.past.question(*role).is_some());
    subjects.extend(asked.take(NAMED).map(|id| format!("an answer from `{}`", network.role_name(id))));
    subjects.extend(session.flow.awaited_limit().map(|name| format!("limit `{name}`")));
    match session.children.unfinished.len() {
        0 if subjects.is_empty() && session.timers.next_due().is_some() => subjects.push("a timer".to_owned()),
        0 => {}
        1 => subjects.push("a child session".to_owned()),
        count => subjects.push(format!("{count} child sessions")),
    }
    subjects.dedup();
    subjects
}

fn warning(parent: &SessionHead, apps: &Apps, index: &Index) -> Option<String> {
    let child = apps.session(parent.children.unfinished.iter().next()?.generation?)?;
    let slots = Slots::awaited_by(child, apps, index).filter(|_| child.lifecycle.phase == Phase::Queued)?;
    slots.holders(index).any(|holder| holder == parent.generation).then(|| {
        format!("its child is queued for {slots}, of which it holds a slot; that is a deadlock if all holders wait for children")
    })
}
