//! Runs an attached worker's main loop on its own thread: it registers, connects to the listed agents, and hands over its steps at
//! shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::embedded::Embedded;
use super::link::Link;
use super::options::Purpose;
use super::registration::Registration;
use super::worker::{CANCEL_TIMEOUT, POLL_INTERVAL, Worker};
use crate::app::Revision;
use crate::error::{Error, ErrorKind};
use crate::logging;

const LOCATE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
const STALLED_AFTER: Duration = Duration::from_secs(1);
const SLOW_DRAIN: Duration = Duration::from_secs(1);
const LONG_STANDSTILL: Duration = Duration::from_secs(60);

pub(super) type Started = Result<Arc<Registration>, Error>;

/// Returns when the worker has stopped.
pub(super) async fn supervise(worker: &Arc<Worker>, revision: Revision, started: oneshot::Sender<Started>) {
    let mut embedded = None;
    let work = async {
        match Agents::attach(worker, revision, &mut embedded).await {
            Ok(agents) => {
                let _ = started.send(Ok(Arc::clone(&agents.registration)));
                futures::future::join(agents.follow(), OptionFuture::from(embedded.as_mut().map(Embedded::hold))).await;
            }
            Err(error) => drop(started.send(Err(error))),
        }
    };
    tokio::select! {
        () = work => {}
        () = drain(worker) => {}
        _ = futures::future::join(watch_runtime(worker), maintain(worker)) => {}
    }
    worker.table.revoke(None);
    if let Some(embedded) = embedded {
        embedded.leave().await;
    }
}

struct Agents<'a> {
    worker: &'a Arc<Worker>,
    registration: Arc<Registration>,
    links: JoinSet<()>,
    /// The wait before the next lookup, while no agent has accepted the worker.
    backoff: Duration,
}

impl<'a> Agents<'a> {
    /// Returns when an agent has accepted the worker, or none has within the client's timeout.
    async fn attach(
        worker: &'a Arc<Worker>,
        revision: Revision,
        embedded: &mut Option<Embedded>,
    ) -> Result<Self, Error> {
        let mut client = worker.options.client.clone();
        if !client.names_cluster() {
            let (cluster, address) = Embedded::join().await?;
            *embedded = Some(cluster);
            client = client.embedded(address);
        }
        let registration = Arc::new(Registration::new(revision, &worker.options, client)?);
        let limit = registration.router().settings.timeout;
        let waits = worker.options.purpose == Purpose::Command && embedded.is_none();
        let mut agents = Agents { worker, registration, links: JoinSet::new(), backoff: POLL_INTERVAL };
        let mut began = Instant::now();
        while !worker.is_attached() {
            worker.status.borrow().refusal().map_or(Ok(()), Err)?;
            match agents.refresh().await {
                Ok(()) if began.elapsed() > limit => {
                    if let Some(problem) = worker.problem() {
                        logging::warn(format!(
                            "no agent has accepted this worker yet, so sessions stay queued: {problem}; retrying"
                        ));
                    }
                    break;
                }
                Ok(()) => {}
                Err(error) if waits && error.kind() == ErrorKind::Unavailable => {
                    agents.note(&error);
                    began = Instant::now();
                }
                Err(error) => return Err(error),
            }
            agents.back_off().await;
        }
        Ok(agents)
    }

    async fn follow(mut self) {
        loop {
            if self.worker.is_attached() {
                self.backoff = POLL_INTERVAL;
                let _ = timeout(LOCATE_INTERVAL, self.worker.until(|status| !status.is_attached())).await;
            } else {
                self.back_off().await;
            }
            if self.worker.needs_agent()
                && let Err(error) = self.refresh().await
            {
                self.note(&error);
            }
        }
    }

    async fn back_off(&mut self) {
        let _ = timeout(self.backoff, self.worker.attached()).await;
        self.backoff = LOCATE_INTERVAL.min(2 * self.backoff);
    }

    async fn refresh(&mut self) -> Result<(), Error> {
        let agents = self.registration.locate().await?;
        while self.links.try_join_next().is_some() {}
        self.worker.status.send_modify(|status| {
            status.problem = None;
            for link in status.links.values_mut() {
                link.address = None;
            }
            for agent in agents {
                if !status.links.contains_key(&agent.name) {
                    let link = Link::new(agent.name.clone(), Arc::clone(self.worker), Arc::clone(&self.registration));
                    self.links.spawn(link.run());
                }
                status.links.entry(agent.name).or_default().address = Some(agent.address);
            }
        });
        Ok(())
    }

    fn note(&self, error: &Error) {
        let problem = error.to_string();
        if self.worker.status.send_if_modified(|status| status.problem.replace(problem) != status.problem) {
            logging::warn(format!("cannot look up the agents, and will retry: {error}"));
        }
        self.registration.reload_credentials();
    }
}

/// Returns when a shutdown has handed over every attempt, or its grace period has passed.
async fn drain(worker: &Worker) {
    worker.until(|status| status.stop_at.is_some()).await;
    let mut warn_at = Some(Instant::now() + SLOW_DRAIN);
    while let Some(grace) = worker.grace_left().filter(|grace| !grace.is_zero())
        && (worker.is_attached() || worker.table.awaits_agent())
    {
        if warn_at.take_if(|time| *time < Instant::now() && !worker.table.is_empty()).is_some() {
            logging::warn(format!("waiting up to {:.0} s for running steps to finish", grace.as_secs_f64()));
        }
        sleep(POLL_INTERVAL).await;
    }
    let _ = timeout(2 * CANCEL_TIMEOUT, worker.until(|status| !status.is_attached())).await;
}

/// Notices when the user's runtime is blocked, and stops the worker when it has shut down.
async fn watch_runtime(worker: &Worker) {
    loop {
        let mut probe = worker.runtime.spawn(async {});
        match timeout(STALLED_AFTER, &mut probe).await {
            Ok(Ok(())) => sleep(PROBE_INTERVAL).await,
            Ok(Err(_)) => return worker.stop(Duration::ZERO),
            Err(_) => {
                worker.status.send_modify(|status| status.is_stalled = true);
                let _ = probe.await;
                worker.status.send_modify(|status| status.is_stalled = false);
            }
        }
    }
}

async fn maintain(worker: &Worker) {
    let mut watched = worker.places.as_ref();
    loop {
        sleep(SWEEP_INTERVAL).await;
        worker.table.sweep();
        if watched.take_if(|places| places.standstill() > LONG_STANDSTILL).is_some() {
            logging::warn(format!(
                "steps have waited {LONG_STANDSTILL:?} for one of the `max_steps` running ones to end"
            ));
        }
    }
}
