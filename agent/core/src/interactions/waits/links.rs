//! Handles `ctx.link`: ties the URL that a role has requested to the next question that it sends to an external role (one that a person or
//! a client plays), so that it can be answered through that URL. Refuses the link unless the protocol makes that question unambiguous.

use std::collections::BTreeSet;

use rekindle_model::interactions::links::AnswerLink;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::revision::unknown_role;
use rekindle_protocol::image::{Direction, Edge, StateId};
use rekindle_protocol::network::Participant;
use rekindle_wire::frames::LinkRequest;

use crate::journal::{Env, Track, Violation};

/// Fails unless the protocol makes the message the only open question of an external role.
pub(crate) fn bind(track: &Track, name: &str, request: LinkRequest, env: &Env) -> Result<AnswerLink, Violation> {
    let (LinkRequest { to: role, label, form }, network) = (request, &*env.network);
    if form.len() > limits::FORM_BYTES {
        let limit = limits::FORM_BYTES;
        return Err(Violation::Frame(format!("the form of a link exceeds {limit} bytes")));
    }
    let refuse = |why: &str| {
        let (label, role) = (excerpt(&label, limits::NAME_BYTES), excerpt(&role, limits::NAME_BYTES));
        Err(Violation::Protocol(format!("it sends `{label}` to `{role}` with a link, but {why}")))
    };
    let Some(to) = network.role(&role) else {
        return refuse(&format!("a link is for one role: {}", unknown_role(&role, &network.declared())));
    };
    if !env.spec.is_external(&role) {
        return refuse("that role is not external");
    }
    let machine = &network.roles[to.index()];
    let is_question = |edge: &Edge| {
        edge.action.direction == Direction::Receive && edge.action.peer == track.role && edge.action.label == label
    };
    let has = |state, direction| machine.node(state).edges.iter().any(|edge| edge.action.direction == direction);
    let edges = machine.nodes.iter().flat_map(|node| node.edges.iter().map(move |edge| (node, edge)));
    let mut questions = edges.filter(|(_, edge)| is_question(edge)).peekable();
    // A message that the protocol lacks is refused with the send.
    let mut has_answer = questions.peek().is_none();
    let lanes = lane_states(machine);
    for (node, edge) in questions {
        let may_answer_earlier = node.edges.iter().any(|it| it.action.direction == Direction::Send);
        let is_mixed = has(edge.to, Direction::Send) && has(edge.to, Direction::Receive);
        if may_answer_earlier || is_mixed || lanes.contains(&edge.to) {
            return refuse("that role may have another question at the same time, in a `par`");
        }
        has_answer |= has(edge.to, Direction::Send) || !machine.node(edge.to).forks.is_empty();
    }
    if !has_answer {
        return refuse("the protocol lets that role send no answer to it");
    }
    let message = track.progress.sent.get(to) + 1;
    Ok(AnswerLink { name: name.to_owned(), from: track.role, to, message, form, is_answered: false, lost_answer: None })
}

/// The states inside the lanes of the role's forks.
fn lane_states(machine: &Participant) -> BTreeSet<StateId> {
    let forks = machine.nodes.iter().flat_map(|node| &node.forks);
    let mut pending: Vec<StateId> = forks.flat_map(|fork| fork.lanes.iter().copied()).collect();
    let mut states = BTreeSet::new();
    while let Some(state) = pending.pop() {
        if states.insert(state) {
            pending.extend(machine.node(state).edges.iter().map(|edge| edge.to));
        }
    }
    states
}
