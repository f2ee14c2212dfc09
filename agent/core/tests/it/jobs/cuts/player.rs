//! A role that can play any part of any protocol. Its choices and payloads depend on everything that it has received, so a
//! replay with a wrong message differs from the journal.

use std::cell::{Cell, RefCell};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rekindle_model::shared::Shared;
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{CRASH, Cursor, Network, Transition, split_member};
use rekindle_wire::frames::Take;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::jobs::number;
use crate::jobs::sdk::{Body, Ctx};

/// A role prefers to stay in its loops until it has had this many events.
const EVENTS: u64 = 24;
/// A role that has sent after this many `crash` messages is in a loop that only the crashed role could have ended.
const CRASH_ROUNDS: u64 = 60;
/// Two such payloads in transit make a checkpoint wait for its receiver's.
const LARGE_BYTES: usize = 9 << 10;

thread_local! {
    static NETWORK: RefCell<Option<Shared<Network>>> = const { RefCell::new(None) };
    static IS_ENDLESS: Cell<bool> = const { Cell::new(false) };
}

/// Sets the protocol of this thread's players.
pub(super) fn follow(network: Shared<Network>) {
    NETWORK.set(Some(network));
    IS_ENDLESS.set(false);
}

/// Whether the protocol makes a role send for ever. A role that only receives `crash` does not count: the runtime must end that.
pub(super) fn is_endless() -> bool {
    IS_ENDLESS.get()
}

#[derive(Serialize, Deserialize)]
pub(super) struct State {
    /// Sends and receives so far.
    pub(super) events: u64,
    cursor: Cursor,
    digest: u64,
    /// Sends that directly followed a `crash` message, and whether the next one would.
    crash_rounds: (u64, bool),
}

pub(super) fn play(ctx: Ctx) -> Body {
    let network = NETWORK.with_borrow(Clone::clone).expect("a protocol");
    Box::pin(async move {
        let id = network.role(&ctx.role).expect("a role");
        let role = &network.roles[id.index()];
        let digest = number(&ctx.input) << 8 | u64::from(id.0);
        let first = State { events: 0, cursor: Cursor::at(role.initial), digest, crash_rounds: (0, false) };
        let mut state = serde_json::from_value(ctx.restored.clone()).unwrap_or(first);
        while !state.cursor.is_final(role) {
            ctx.checkpoint(json!(state));
            let mut random = StdRng::seed_from_u64(state.digest);
            state.digest = random.random();
            let (sends, receives): (Vec<_>, Vec<_>) =
                state.cursor.transitions(role).partition(|it| it.edge.action.direction == Direction::Send);
            let stays = |it: &Transition<'_>| !["b", "stop", "close"].contains(&it.edge.action.label.as_str());
            let weight = |it: &Transition<'_>| if stays(it) && state.events < EVENTS { 6 } else { 1 };
            if let Ok(&send) = sends.choose_weighted(&mut random, weight) {
                let padding = " ".repeat(if random.random_bool(0.1) { LARGE_BYTES } else { 0 });
                let action = &send.edge.action;
                ctx.send(network.role_name(action.peer), &action.label, json!([state.digest, padding]));
                state.cursor.take(role, send);
                state.events += 1;
                state.crash_rounds = (state.crash_rounds.0 + u64::from(state.crash_rounds.1), false);
                IS_ENDLESS.set(IS_ENDLESS.get() || state.crash_rounds.0 > CRASH_ROUNDS);
                continue;
            }
            let family = |it: &Transition<'_>| Some(split_member(network.role_name(it.edge.action.peer))?.0);
            let batched = family(&receives[0]).filter(|_| receives.iter().all(|it| family(it).is_some()));
            let from = batched.filter(|_| random.random());
            for message in ctx.take_from(from, if from.is_some() { Take::Available } else { Take::One }).await {
                let peer = network.role(&message.from).expect("a role");
                let receive = state.cursor.find(role, Direction::Receive, peer, &message.label);
                state.cursor.take(role, receive.expect("the protocol allows it"));
                state.digest = state.digest.rotate_left(7) ^ number(&message.value[0]);
                state.crash_rounds.1 |= message.label == CRASH;
                state.events += 1;
            }
        }
        Ok(Value::Null)
    })
}
