//! The scenario that a seed generates, apart from its faults.

use std::fmt;
use std::time::Duration;

use rekindle_node::Compaction;

use crate::schedule::SeededRng;

/// A range of durations: (minimum, maximum).
pub(super) type Span = (Duration, Duration);

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) nodes: usize,
    pub(super) clients: u32,
    /// Whether agents run orders too. The seed does not decide this.
    pub(super) has_orders: bool,
    /// Network latency.
    pub(super) way: Span,
    /// Disk sync latency.
    pub(super) sync: Span,
    /// Maximum clock drift, in parts per million.
    pub(super) drift: u64,
    pub(super) compaction: Compaction,
}

/// Draws a duration from a span, with microsecond resolution.
pub(super) fn within(dice: &mut SeededRng, (shortest, longest): Span) -> Duration {
    let spread = u64::try_from(longest.saturating_sub(shortest).as_micros()).unwrap_or(u64::MAX);
    shortest + Duration::from_micros(dice.roll() % spread.max(1))
}

impl Scenario {
    pub(super) fn draw(dice: &mut SeededRng, nodes: usize) -> Self {
        let micros = Duration::from_micros;
        let ways = [(50, 300), (200, 2_000), (1_000, 10_000), (50, 20_000)];
        let syncs = [(100, 500), (1_000, 4_000), (200, 20_000)];
        let (way, sync) = (ways[dice.below(ways.len())], syncs[dice.below(syncs.len())]);
        let compactions = [
            Compaction::default(),
            Compaction { snapshot_after: 100, replay: Duration::ZERO, keep: 40, purge_batch: 1 },
            Compaction { snapshot_after: 30, replay: Duration::ZERO, keep: 10, purge_batch: 1 },
        ];
        Scenario {
            nodes,
            clients: 3 + u32::try_from(dice.below(2)).unwrap_or_default(),
            has_orders: false,
            way: (micros(way.0), micros(way.1)),
            sync: (micros(sync.0), micros(sync.1)),
            drift: [0, 100, 10_000][dice.below(3)],
            compaction: compactions[dice.below(compactions.len())],
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { nodes, clients, way, sync, drift, compaction, .. } = self;
        write!(
            f,
            "{nodes} nodes, {clients} clients; network latency {way:?}, sync latency {sync:?}, clock drift up \
             to {drift} ppm, a snapshot every {} entries",
            compaction.snapshot_after
        )
    }
}
