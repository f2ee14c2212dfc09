//! Empties a pool, so that a pending resize or upgrade finds every lane at the head of its loop.
//!
//! A role that takes the members' messages as they arrive gets none until each busy member has replied. It then has no item in flight at
//! its next checkpoint. The messages could have arrived with this timing anyway, so the role needs no special code.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_statemachine::ids::EntryTime;

use super::context::{Context, Drain};
use super::track::Track;

/// Draining costs throughput. After this many rounds without success it is suspended for [`SUSPENSION_MS`].
const MAX_DRAIN_ROUNDS: u32 = 32;
const SUSPENSION_MS: u64 = 60_000;

/// The `peers` that are in the middle of a round of a pool that is being drained.
pub(super) fn busy(track: &Track, network: &Network, context: &Context, peers: &[RoleId]) -> Vec<RoleId> {
    if context.borders.is_empty() || context.now < context.drain.suspended_until {
        return Vec::new();
    }
    let machine = track.machine(network);
    let heads = || context.borders.iter().filter_map(|border| machine.loops.get(border));
    let is_busy = |peer: &RoleId| heads().any(|head| track.progress.cursor.is_mid_lane(machine, *head, *peer));
    peers.iter().copied().filter(is_busy).collect()
}

/// Counts a drain round, in which every busy member has replied to this role.
pub(super) fn count_round(role: RoleId, context: &mut Context) {
    context.drain.rounds += 1;
    if context.drain.rounds > MAX_DRAIN_ROUNDS {
        suspend(role, context);
    }
}

pub(super) fn suspend(role: RoleId, context: &mut Context) {
    context.drain = Drain { rounds: 0, suspended_until: EntryTime(context.now.0 + SUSPENSION_MS) };
    let text = "the resize or upgrade is still pending: it needs a checkpoint of every role of the pool while no item is in flight";
    context.log(role, "warning", text.to_owned());
}
