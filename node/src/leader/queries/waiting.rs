//! Adds to the description of a session its version, what it waits for or retries, a paused descendant, and the types of the answers that
//! it expects.

use rekindle_model::cluster::access::Access;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::interactions::expectations::signal_key;
use rekindle_model::revision::Revision;
use rekindle_model::session::SessionHead;
use rekindle_model::session::retries::Retrying;
use rekindle_proto::v1;
use rekindle_protocol::image::Direction;
use rekindle_state::tables::Apps;
use rekindle_statemachine::views::waiting::Waiting;

use crate::state::replica::Replica;

/// The paused descendants among which one is sought that the caller may read.
const EXAMINED_DESCENDANTS: usize = 100;

pub(crate) fn describe(replica: &Replica, access: &Access, shown: &mut v1::AppSession) {
    describe_own(replica, access, shown);
    name_paused_descendant(replica, access, shown);
}

/// A session that is paused or has finished keeps its own reason.
fn name_paused_descendant(replica: &Replica, access: &Access, shown: &mut v1::AppSession) {
    let machine = replica.machine();
    let apps = machine.state().apps();
    let paused = machine.index().paused_descendants(Generation(shown.generation)).take(EXAMINED_DESCENDANTS);
    let mut paused = paused.filter_map(|generation| apps.session(generation)).peekable();
    if paused.peek().is_none() {
        return;
    }
    let is_covered = |it: &&SessionHead| access.covers_app_session((&apps.spec_of(it).app, &it.workflow), &it.id.0);
    let text = if let Some(descendant) = paused.find(is_covered) {
        shown.paused_descendant.clone_from(&descendant.id.0);
        let is_child = descendant.ancestors().first().is_none_or(|parent| parent.generation.0 == shown.generation);
        let relation = if is_child { "child" } else { "descendant" };
        format!("its {relation} `{}` is paused", descendant.id)
    } else {
        "a descendant that this token may not read is paused".to_owned()
    };
    if shown.finished_ms == 0 && shown.status() != v1::AppStatus::Paused {
        shown.reason = if shown.reason.is_empty() { text } else { format!("{text}; {}", shown.reason) };
    }
}

fn describe_own(replica: &Replica, access: &Access, shown: &mut v1::AppSession) {
    let state = replica.machine();
    let apps = state.state().apps();
    if shown.version.is_empty() {
        shown.version = version(apps, shown).unwrap_or_default();
    }
    let Some(session) = apps.find(&SessionId(shown.id.clone())).filter(|_| shown.finished_ms == 0) else { return };
    let spec = apps.spec_of(session);
    shown.outdated = apps.latest(&spec.app).is_some() && !apps.takes_sessions(session.revision);
    shown.retrying = Retrying::of(session).map(|retry| v1::AppRetry {
        role: session.network(spec).role_name(retry.role).to_owned(),
        step: retry.step,
        attempts: retry.attempts,
        error: retry.error,
        since_ms: retry.since.0,
    });
    let Waiting { subjects, until, mut holders, warning } = Waiting::of(session, apps, state.index());
    holders.retain(|it| access.covers_app_session((&apps.spec_of(it).app, &it.workflow), &it.id.0));
    shown.held_by = holders.iter().map(|holder| holder.id.0.clone()).collect();
    shown.has_children |= session.children.has_unfinished();
    shown.waiting_for = subjects;
    shown.wakes_ms = until.unwrap_or_default().0;
    if shown.reason.is_empty() {
        shown.reason = warning.unwrap_or_default();
    }
    for (role, machine) in shown.roles.iter_mut().zip(&session.network(spec).roles) {
        add_forms(session, &mut role.waits);
        let Some(question) = &mut role.question else { continue };
        for action in machine.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action) {
            if !action.payload.is_empty()
                && action.direction == Direction::Send
                && question.answers.contains(&action.label)
            {
                question.answer_types.insert(action.label.clone(), action.payload.join(", "));
            }
        }
    }
}

fn version(apps: &Apps, shown: &v1::AppSession) -> Option<String> {
    // An app that was deleted and deployed again reuses the numbers of its revisions.
    let existed = |revision: &Revision| shown.finished_ms == 0 || revision.deployed.0 <= shown.finished_ms;
    let (_, revision) = apps.revisions_of(&shown.app).find(|(_, it)| it.number == shown.revision && existed(it))?;
    Some(revision.spec.attached.as_ref()?.version.clone())
}

fn add_forms(session: &SessionHead, questions: &mut [v1::AppQuestion]) {
    if questions.is_empty() {
        return;
    }
    for wait in session.open_waits() {
        let (name, signals) = (&wait.listener.name, &session.signals);
        let expected =
            signals.expectation(name).or_else(|| signals.expectation(&signal_key(name, &wait.listener.type_name)));
        if let (Some(expected), Ok(at)) = (expected, questions.binary_search_by_key(&wait.number, |it| it.number)) {
            questions[at].form.clone_from(&expected.form);
        }
    }
}
