//! Stops one of an app's three services under load. The tickets that do not need it must keep their latency, and the others must finish
//! after its return.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use tokio::time::{Instant, sleep_until, timeout};

use super::site::Cluster;
use crate::run::FaultOutcome;
use crate::schedule::PlannedFault;

/// The roles of the app, each with a worker of its own. The last one is stopped.
pub(super) const SERVICES: [&str; 3] = ["triage", "notify", "billing"];
/// The name and the text of the app's file.
pub(super) const APP: (&str, &str) = ("desk_services.py", include_str!("../load/apps/desk_services.py"));
const TICKET_INTERVAL: Duration = Duration::from_millis(100);
/// One in so many tickets needs billing.
const REFUND_EVERY: u32 = 5;
const MAX_LATENCY_RATIO: f64 = 1.5;
/// How long a ticket may take while its services are up.
const TICKET_TIMEOUT: Duration = Duration::from_secs(60);

struct Tickets {
    client: Client,
    /// Tells these sessions from those of an earlier fault.
    draw: u64,
    started: u32,
}

/// The tickets of one period.
struct Period {
    /// Of those without a refund.
    median_latency: Duration,
    /// The numbers of the others, which were only started.
    refunds: Vec<u32>,
}

/// Returns the fault's outcome, and the violations that it has observed.
pub(super) async fn stop_a_service(site: &Cluster, planned: &PlannedFault) -> Result<(FaultOutcome, Vec<String>)> {
    let billing = site.services.last().context("the run has no services")?;
    let client = site.contact.client()?.with_timeout(TICKET_TIMEOUT);
    let mut tickets = Tickets { client, draw: planned.draw, started: 0 };
    let before = tickets.run_for(planned.lasts / 2).await?;
    tickets.finish_all(&before.refunds).await?;

    let was_running = billing.process().kill()?;
    let during = tickets.run_for(planned.lasts).await?;
    billing.start()?;
    let returned = Instant::now();
    tickets.finish_all(&during.refunds).await?;

    let ratio = during.median_latency.as_secs_f64() / before.median_latency.as_secs_f64();
    let latency = format!(
        "the median latency of tickets without a refund went from {:.1?} to {:.1?}, a ratio of {ratio:.2}",
        before.median_latency, during.median_latency
    );
    let backlog = format!("{} refunds had finished {:.1?} after its return", during.refunds.len(), returned.elapsed());
    let effect = was_running.then(|| format!("down for {:?}; {latency}; {backlog}", planned.lasts));
    let findings = (ratio > MAX_LATENCY_RATIO).then(|| format!("while billing was down, {latency}"));
    Ok(((billing.host.name.clone(), effect), findings.into_iter().collect()))
}

impl Tickets {
    fn id(&self, number: u32) -> String {
        format!("ticket-{:x}-{number}", self.draw)
    }

    /// Starts tickets at a fixed rate, whether or not the earlier ones have finished.
    async fn run_for(&mut self, duration: Duration) -> Result<Period> {
        let count = u32::try_from(duration.as_millis() / TICKET_INTERVAL.as_millis())?.max(REFUND_EVERY);
        let numbers = self.started..self.started + count;
        self.started += count;
        let begin = Instant::now();
        let due = |number: u32| begin + TICKET_INTERVAL * (number - numbers.start);
        let latencies = try_join_all(numbers.clone().map(|number| self.run_at(number, due(number)))).await?;
        let mut latencies: Vec<Duration> = latencies.into_iter().flatten().collect();
        latencies.sort_unstable();
        let refunds = numbers.filter(|number| needs_refund(*number)).collect();
        Ok(Period { median_latency: latencies[latencies.len() / 2], refunds })
    }

    /// Returns the ticket's latency, unless it needs a refund.
    async fn run_at(&self, number: u32, due: Instant) -> Result<Option<Duration>> {
        sleep_until(due).await;
        let data = serde_json::to_vec(&(number, needs_refund(number)))?.into();
        let input = Some(v1::Payload { content_type: "application/json".to_owned(), data });
        let request = v1::AppStartRequest { app: "desk".to_owned(), id: self.id(number), input, ..Default::default() };
        self.client.start_app_session(request).await?;
        if needs_refund(number) {
            return Ok(None);
        }
        self.finish(number).await?;
        Ok(Some(due.elapsed()))
    }

    async fn finish_all(&self, numbers: &[u32]) -> Result<()> {
        try_join_all(numbers.iter().map(|number| self.finish(*number))).await.map(drop)
    }

    /// Waits for the ticket's end, and checks its result.
    async fn finish(&self, number: u32) -> Result<()> {
        let id = self.id(number);
        let request = v1::AppWaitRequest { id: id.clone(), or_paused: true, ..Default::default() };
        let session = timeout(TICKET_TIMEOUT, self.client.wait_app_session(request)).await;
        let session = session.with_context(|| format!("`{id}` does not finish"))??;
        let result = session.result.as_ref().and_then(|it| serde_json::from_slice(&it.data).ok());
        ensure!(
            result == Some(number),
            "`{id}` is {:?} with the result {result:?}: {}",
            session.status(),
            session.reason
        );
        Ok(())
    }
}

fn needs_refund(number: u32) -> bool {
    number.is_multiple_of(REFUND_EVERY)
}
