//! The probe commits whose latency is measured. They run on their own thread, so that generating the load does not delay them.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use rekindle_rpc::Client;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{Cluster, commit};

/// Pause between two probes: enough samples for a percentile, too few to be a load.
const PROBE_INTERVAL: Duration = Duration::from_millis(4);

/// The latencies of the probes.
pub(super) struct Latencies {
    /// Microseconds.
    pub(super) times: Histogram<u64>,
    pub(super) failed: u64,
}

/// Commits sequentially for the duration `each`.
pub(super) async fn measure(site: &Cluster, each: Duration) -> Result<Latencies> {
    let client = site.another_client()?;
    let (tell, told) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let measured =
            runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(commits(&client, each)));
        // The receiver is gone if the load has failed.
        drop(tell.send(measured));
    };
    thread::Builder::new().name("probe".to_owned()).spawn(run)?;
    told.await.context("the measurement thread exited unexpectedly")?
}

async fn commits(client: &Client, each: Duration) -> Result<Latencies> {
    let mut measured = Latencies { times: Histogram::new_with_bounds(1, 600_000_000, 3)?, failed: 0 };
    // Finds the leader.
    commit(client).await?;
    let end = Instant::now() + each;
    while Instant::now() < end {
        let start = Instant::now();
        match commit(client).await {
            Ok(()) => measured.times.record(u64::try_from(start.elapsed().as_micros())?)?,
            Err(_) => measured.failed += 1,
        }
        sleep(PROBE_INTERVAL).await;
    }
    Ok(measured)
}
