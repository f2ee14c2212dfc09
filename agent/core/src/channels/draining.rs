//! Lets a pool (a family of roles that share items of work) finish the items in flight, so that a pending resize or upgrade finds every
//! lane (the exchange with one member) at the head of its loop.
//!
//! A role that takes the members' messages as they arrive gets none until each busy member has replied. It then has no item in flight at
//! its next checkpoint. The messages could have arrived with this timing anyway, so the role needs no special code.

use rekindle_model::ids::EntryTime;
use rekindle_protocol::image::RoleId;

use crate::journal::{Env, Reporter, Track};

/// Draining costs throughput. After this many rounds without success it is suspended for [`SUSPENSION_MS`].
const MAX_DRAIN_ROUNDS: u32 = 32;
const SUSPENSION_MS: u64 = 60_000;

/// The state of an attempt to drain a pool for a pending resize or upgrade.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    rounds: u32,
    suspended_until: EntryTime,
}

impl Drain {
    /// The `peers` that are in the middle of a round of a pool that is being drained.
    pub(crate) fn busy(&self, track: &Track, env: &Env, peers: &[RoleId]) -> Vec<RoleId> {
        if env.borders.is_empty() || env.now < self.suspended_until {
            return Vec::new();
        }
        let machine = track.machine(&env.network);
        let heads = || env.borders.iter().filter_map(|border| machine.loops.get(border));
        let is_busy = |peer: &RoleId| heads().any(|head| track.progress.cursor.is_mid_lane(machine, *head, *peer));
        peers.iter().copied().filter(is_busy).collect()
    }

    /// Counts a drain round, in which every busy member has replied to this role.
    pub(super) fn count_round(&mut self, role: RoleId, env: &Env, reporter: &mut Reporter) {
        self.rounds += 1;
        if self.rounds > MAX_DRAIN_ROUNDS {
            self.suspend(role, env, reporter);
        }
    }

    pub(crate) fn suspend(&mut self, role: RoleId, env: &Env, reporter: &mut Reporter) {
        *self = Drain { rounds: 0, suspended_until: EntryTime(env.now.0 + SUSPENSION_MS) };
        let text = "the resize or upgrade is still pending: it needs a checkpoint of every role of the pool while no item is in flight";
        reporter.log(role, "warning", text.to_owned(), env);
    }
}
