//! Tells an external role (one that a person or a client plays) that its message is awaited, by sending it a [`PROMPT`], where the protocol
//! sends it no question of its own.

use rekindle_model::journal::Event;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::PROMPT;

use crate::channels::request_for;
use crate::interactions::{Instance, requests};
use crate::journal::{Env, Track};

/// Queues the prompt as if the instance had sent it, so that it is checked, recorded and replayed like any message.
pub(crate) fn queue(track: &Track, instance: &mut Instance, env: &Env) {
    if !env.may_prompt() || !instance.actions.is_empty() || track.was_ended() {
        return;
    }
    let network = &*env.network;
    let is_due = |peer| match track.recorded() {
        Some(event) => matches!(event, Event::Sent { to, .. } if *to == peer),
        None => env.stop.is_none(),
    };
    let mut actions = track.progress.cursor.transitions(track.machine(network)).map(|it| &it.edge.action);
    let prompt = actions.find(|action| {
        action.direction == Direction::Send
            && action.label == PROMPT
            && is_due(action.peer)
            && request_for(&instance.receives, network, action.peer).is_some()
    });
    if let Some(to) = prompt.map(|action| network.role_name(action.peer).to_owned()) {
        requests::send((track.role, instance), env, (to, PROMPT.to_owned(), None), (Payload::default(), None));
    }
}
