//! Computes which answers the URL of a `ctx.link` accepts now.

use rekindle_model::journal::Question;
use rekindle_model::revision::Revision;
use rekindle_model::session::Session;
use rekindle_protocol::image::{Direction, Edge};

use crate::rules::awaits_answer;

#[derive(Debug, PartialEq, Eq)]
pub enum LinkState<'a> {
    /// The external role has yet to receive the question.
    Early,
    Open(OpenLink<'a>),
    Answered,
}

#[derive(Debug, PartialEq, Eq)]
pub struct OpenLink<'a> {
    /// The external role.
    pub role: &'a str,
    pub question: &'a Question,
    /// Whether the protocol gives the question a payload.
    pub has_payload: bool,
    /// The labels that the protocol allows, each with whether it has a payload.
    pub answers: Vec<(&'a str, bool)>,
    /// A JSON object with the schemas of those payloads, by label.
    pub form: &'a str,
}

impl<'a> LinkState<'a> {
    /// `None` if the session has no link of this name, or if its question has ended without an answer. `revision` is that of the
    /// session's workflow.
    pub fn of(session: &'a Session, revision: &'a Revision, name: &str) -> Option<Self> {
        let link = session.signals.links().iter().find(|it| it.name == name)?;
        let state = session.past.roles.get(link.to.index())?;
        let question = state.question.as_deref().filter(|question| link.is_for(question, &state.journal));
        let is_running = session.lifecycle.stop.is_none();
        let Some(question) = question else {
            if link.received(&state.journal) < link.message {
                let waiting = if link.lost_answer.is_some() { LinkState::Answered } else { LinkState::Early };
                return is_running.then_some(waiting);
            }
            return link.is_answered.then_some(LinkState::Answered);
        };
        if !awaits_answer(session, link.to) {
            return is_running.then_some(LinkState::Answered);
        }
        let role = session.network(&revision.spec).roles.get(link.to.index())?;
        let edges = || role.nodes.iter().flat_map(|node| &node.edges);
        let is = |edge: &Edge, direction: Direction, label: &str| {
            edge.action.direction == direction && edge.action.label == label
        };
        let asked = || edges().filter(|it| is(it, Direction::Receive, &question.label) && it.action.peer == link.from);
        // The answer to another question may have the same label.
        let takes_payload = |label: &str| {
            let mut candidates = asked().flat_map(|it| &role.node(it.to).edges).chain(edges());
            candidates.find(|it| is(it, Direction::Send, label)).is_some_and(|it| !it.action.payload.is_empty())
        };
        let answers = question.answers.iter().map(|label| (label.as_str(), takes_payload(label))).collect();
        let has_payload = asked().any(|it| !it.action.payload.is_empty());
        is_running
            .then(|| LinkState::Open(OpenLink { role: &role.name, question, has_payload, answers, form: &link.form }))
    }
}
