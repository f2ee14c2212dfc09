//! Adds to the description of an unfinished session what it waits for, and the types of the answers that it expects.

use rekindle_proto::v1;
use rekindle_protocol::image::Direction;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::apps::expectations::signal_key;
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::apps::waiting::Waiting;
use rekindle_statemachine::ids::SessionId;

use crate::state::replica::Replica;

pub(crate) fn describe(replica: &Replica, access: &Access, shown: &mut v1::AppSession) {
    if shown.finished_ms > 0 {
        return;
    }
    let state = replica.state();
    let apps = state.apps();
    let Some(session) = apps.find(&SessionId(shown.id.clone())) else { return };
    let Waiting { subjects, until, mut holders, warning } = Waiting::of(session, apps, state.app_index());
    holders.retain(|it| access.covers_app_session((&apps.spec_of(it).app, &it.workflow), &it.id.0));
    shown.held_by = holders.iter().map(|holder| holder.id.0.clone()).collect();
    shown.waiting_for = subjects;
    shown.wakes_ms = until.unwrap_or_default().0;
    if shown.reason.is_empty() {
        shown.reason = warning.unwrap_or_default();
    }
    for (role, machine) in shown.roles.iter_mut().zip(&session.network(apps.spec_of(session)).roles) {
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

fn add_forms(session: &AppSession, questions: &mut [v1::AppQuestion]) {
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
