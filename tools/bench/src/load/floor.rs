//! The disk baseline: appends to one file per node at that node's write rate, and measures the fsyncs.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;

/// Pause between two syncs, to mimic continuous commits.
const SYNC_INTERVAL: Duration = Duration::from_millis(4);
/// The longest measurement, which yields enough samples for a percentile.
const MAX_DURATION: Duration = Duration::from_secs(10);
/// The smallest unit that a file system writes.
const PAGE_BYTES: usize = 4 << 10;

/// The p99 latency of an append and fsync, in microseconds, with one file for each rate in `bytes_per_second`.
pub(super) fn p99(folder: &Path, bytes_per_second: &[u64], each: Duration) -> Result<u64> {
    let mut all = Histogram::<u64>::new_with_bounds(1, 600_000_000, 3)?;
    let syncing = |rate: u64| {
        let each = each.min(MAX_DURATION);
        let piece = usize::try_from(rate / (1_000 / u64::try_from(SYNC_INTERVAL.as_millis()).unwrap_or(1)));
        let (file, piece) = (tempfile::tempfile_in(folder), piece.unwrap_or(PAGE_BYTES).max(PAGE_BYTES));
        thread::spawn(move || append(file?, piece, each))
    };
    let threads: Vec<_> = bytes_per_second.iter().copied().map(syncing).collect();
    for thread in threads {
        for time in thread.join().map_err(|_| anyhow!("a disk measurement thread panicked"))?? {
            all.record(u64::try_from(time.as_micros())?)?;
        }
    }
    Ok(all.value_at_quantile(0.99))
}

fn append(mut file: File, piece: usize, each: Duration) -> io::Result<Vec<Duration>> {
    let (bytes, end, mut times) = (vec![7; piece], Instant::now() + each, Vec::new());
    while Instant::now() < end {
        let start = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        times.push(start.elapsed());
        thread::sleep(SYNC_INTERVAL);
    }
    Ok(times)
}
