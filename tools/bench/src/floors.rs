//! Baseline latencies of this machine, in microseconds: lower bounds for any system that runs on it.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;

use crate::plain;

/// Samples per baseline.
const SAMPLES: usize = 500;

/// The median duration of `SAMPLES` calls of `each`, in microseconds.
fn median(mut each: impl FnMut() -> Result<()>) -> Result<u64> {
    let mut times = Histogram::<u64>::new_with_bounds(1, 60_000_000, 3)?;
    for _ in 0..SAMPLES {
        let begin = Instant::now();
        each()?;
        times.record(u64::try_from(begin.elapsed().as_micros())?.max(1))?;
    }
    Ok(times.value_at_quantile(0.5))
}

/// An echo over a socket between two threads.
pub(super) fn echo() -> Result<u64> {
    let (mut here, mut there) = UnixStream::pair()?;
    let answering = std::thread::spawn(move || {
        let mut message = [0; 100];
        while there.read_exact(&mut message).is_ok() && there.write_all(&message).is_ok() {}
    });
    let mut message = [7; 100];
    let time = median(|| {
        here.write_all(&message)?;
        Ok(here.read_exact(&mut message)?)
    });
    drop(here);
    ensure!(answering.join().is_ok(), "the echo thread panicked");
    time
}

/// The latency of appending 4 KiB to a file and syncing it.
pub(super) fn sync(folder: &Path) -> Result<u64> {
    let mut file = File::create(folder.join("sync"))?;
    median(|| {
        file.write_all(&[7; 4096])?;
        Ok(file.sync_data()?)
    })
}

/// The latency of a gRPC echo call to another process.
pub(super) async fn call() -> Result<u64> {
    Ok(plain::measure(SAMPLES as u64, 100, 1).await?.calls.value_at_quantile(0.5))
}
