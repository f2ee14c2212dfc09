//! Tells a starting role how many events it has to replay and, in a fork, which of them come from the original session.

use std::collections::BTreeSet;

use rekindle_model::ids::Epoch;
use rekindle_model::journal::Event;
use rekindle_model::rollback::{Origin, Rollbacks};
use rekindle_model::session::lineage::Original;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, PROMPT};
use rekindle_wire::frames::{Borrowed, ForkInfo, Restart, RestartKind};
use rekindle_wire::matching::Recorded;

use crate::journal::{Env, Track};
use crate::supervisor::{Role, Slot, Stores, coded_roles, rollback};

/// A session that starts from a copy counts as having run once.
const FIRST_EPOCH: Epoch = Epoch(2);

/// The sends that the agent has made for roles, by role and position.
pub(super) type Prompts = BTreeSet<(RoleId, u64)>;

/// Why the first instance of a role that the fork has taken back starts.
pub(super) fn first_restart(role: RoleId, state: &Rollbacks, network: &Network, epoch: Epoch) -> Option<Restart> {
    let fork = state.history.last().filter(|it| it.origin == Origin::Fork && epoch == FIRST_EPOCH)?;
    let cut = fork.cuts.iter().find(|cut| cut.role == role)?;
    let name = |role: RoleId| network.roles.get(role.index()).map_or_default(|it| it.name.clone());
    Some(Restart::new(RestartKind::Rollback, &cut.reason.describe(name)))
}

/// Empty unless an instance is about to start.
pub(super) fn prompts(slots: &[Slot], env: &Env, stores: &Stores) -> Prompts {
    let is_needed = env.may_prompt()
        && slots.iter().any(|slot| slot.track.len() > 0)
        && coded_roles(slots).filter_map(Role::start_time).any(|at| at <= env.now)
        && env.network.has_prompts();
    if !is_needed {
        return Prompts::new();
    }
    let trace = rollback::trace(slots, &env.network, &stores.channels);
    trace.exchanges.iter().filter(|it| it.label == PROMPT).filter_map(|it| Some((it.from, it.sent?))).collect()
}

/// `None` unless the session is a fork.
pub(super) fn info(track: &Track, state: &Rollbacks, network: &Network, prompts: &Prompts) -> Option<ForkInfo> {
    let execution = state.originals.last()?.next_execution.clone();
    let owner = |name: &String| state.originals.iter().find(|it| it.callbacks.contains(name));
    let calls = state.calls_of(track.role);
    let callbacks = calls.filter_map(|(key, call)| Some((key.clone(), owner(&call.name)?.id.0.clone()))).collect();
    let originals = state.originals.iter().map(|it| borrowed(track, it, network, prompts));
    Some(ForkInfo { execution, callbacks, originals: originals.filter(|it| it.answers + it.sends > 0).collect() })
}

fn borrowed(track: &Track, original: &Original, network: &Network, prompts: &Prompts) -> Borrowed {
    let Recorded { answers, peer, sends, .. } = recorded(track, original.end_of(track.role), network, prompts);
    Borrowed { session: original.id.0.clone(), answers, peer, sends }
}

/// The answers and sends that a new instance repeats before this position.
pub(super) fn recorded(track: &Track, end: u64, network: &Network, prompts: &Prompts) -> Recorded {
    let (mut answers, mut receivers) = (0, Vec::new());
    for (position, event) in track.numbered_from(track.progress.position).take_while(|(position, _)| *position < end) {
        match event {
            Event::Received { .. } | Event::Step(_) | Event::Fired(_) | Event::Signal(_) | Event::Withdrawn(_) => {
                answers += 1;
            }
            Event::Sent { to, .. } if !prompts.contains(&(track.role, position)) => receivers.push(*to),
            _ => {}
        }
    }
    let peer = receivers.last();
    Recorded {
        answers,
        peer: peer.map_or_default(|peer| network.role_name(*peer).to_owned()),
        sends: receivers.iter().filter(|to| Some(*to) == peer).count(),
        ..Recorded::default()
    }
}
