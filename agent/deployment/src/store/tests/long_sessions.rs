//! The cost of a round does not depend on the number of rounds before it.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::*;

/// Rounds whose cost is added up.
const SAMPLE: u64 = 100;

/// A role sends a message, and the stable line passes it.
fn add_round(batch: &mut Batch, session: &SessionKey, round: u64) {
    let (role, peer) = (RoleId(0), RoleId(1));
    let base = Base { position: round, sent: [(peer, round)].into_iter().collect(), ..Base::default() };
    batch.add(session, &Change::Event { role, position: round, event: (0, None) });
    batch.add(session, &Change::Message { role, peer, direction: Direction::Send, message: message(1, round + 1) });
    batch.add(session, &Change::Forget { role, incarnation: Incarnation(1), base });
}

/// Key comparisons that the database makes on this thread.
fn comparisons(work: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    work();
    counters.metric(PerfMetric::UserKeyComparisonCount)
}

#[test]
#[allow(clippy::print_stdout, reason = "`--nocapture` shows the measurement")]
fn a_round_costs_the_same_after_100_000_rounds_as_after_1_000() {
    let folder = tempfile::tempdir().expect("a folder");
    let (disk, mut batch) = (Disk::open(folder.path()).expect("a new store"), Batch::default());
    let (long, other) = (session("long", 1), session("other", 2));
    let mut done = 0;
    let [early, late] = [1_000, 100_000].map(|rounds| {
        for round in done..rounds - SAMPLE {
            add_round(&mut batch, &long, round);
            if round % 5_000 == 0 {
                disk.write(&mut batch).expect("written");
            }
        }
        disk.write(&mut batch).expect("written");
        done = rounds;
        let start = std::time::Instant::now();
        let count = comparisons(|| {
            for round in rounds - SAMPLE..rounds {
                add_round(&mut batch, &long, round);
                disk.write(&mut batch).expect("written");
                // Every read pays for the range tombstones in the write buffer, such as this one at the start of a session.
                disk.load(&other).expect("readable");
            }
        });
        println!("{SAMPLE} rounds at {rounds}: {count} key comparisons in {:?}", start.elapsed());
        count
    });
    // Searching the write buffer is logarithmic in its bounded size.
    assert!(early > 0 && late < 3 * early, "{early} comparisons after 1,000 rounds, {late} after 100,000");
    let mut role = disk.load(&long).expect("readable").roles.remove(&RoleId(0)).expect("the role");
    assert_eq!((role.events.len(), role.take(Direction::Send, RoleId(1)).len()), (1, 1), "the rest is deleted");
}
