//! Runs sessions of the [relay apps](super::apps::relay), several at a time, whose roles recover in different ways.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rekindle_proto::v1::AppStatus;
use rekindle_rpc::{Client, ClientError};
use tokio::time::{sleep, timeout};

use super::apps::relay::{Input, ROLES};
use super::apps::revisions::{Revision, Workers};
use crate::checkers::liveness::COMPLETED;
use crate::schedule::SeededRng;

/// The id of the fault-free session that all others are compared with.
pub const REFERENCE: &str = "calm";
/// Time allowed for that session, even on a busy machine.
const REFERENCE_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The relay sessions of a run. Clones share them.
#[derive(Clone)]
pub struct Sessions {
    /// The client that starts and reads them.
    pub client: Client,
    /// The workers that run them.
    pub workers: Workers,
    /// The directory of the workers' external logs.
    pub directory: PathBuf,
    /// Rounds of each session.
    pub rounds: u64,
    /// The pause between two rounds.
    pub pause: Duration,
    /// The seed that decides which roles save checkpoints.
    pub seed: u64,
    /// Set to stop starting new sessions.
    pub stop: Arc<AtomicBool>,
    /// The last known status of each session that a client has tried to start.
    pub statuses: Arc<Mutex<BTreeMap<String, String>>>,
    /// The number of the next session.
    pub next: Arc<AtomicU64>,
}

impl Sessions {
    /// Deploys the apps, and runs the [`REFERENCE`] session.
    pub async fn run_reference(&self) -> Result<()> {
        let run = async {
            for revision in Revision::RELAYS {
                self.workers.deploy(&self.client, revision).await?;
            }
            self.run_session(REFERENCE, Revision::RELAYS[0], Vec::new()).await
        };
        if let Ok(result) = timeout(REFERENCE_TIMEOUT, run).await {
            result?;
        }
        let status = self.statuses().remove(REFERENCE).unwrap_or_else(|| "not deployed".to_owned());
        ensure!(status == COMPLETED, "the fault-free reference session is {status}; expected it to complete");
        Ok(())
    }

    /// Keeps `at_a_time` sessions running until it is stopped, and then waits for them to end.
    pub async fn run(self, at_a_time: usize) -> Result<()> {
        try_join_all((0..at_a_time).map(|_| self.run_client())).await.map(drop)
    }

    /// The last known status of each session.
    pub fn statuses(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.statuses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run_client(&self) -> Result<()> {
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let revision = Revision::RELAYS[usize::try_from(number)? % Revision::RELAYS.len()];
            let mut dice = SeededRng::new(self.seed ^ (number << 16));
            let unsaved = ROLES.into_iter().filter(|_| dice.below(3) == 0).map(str::to_owned).collect();
            self.run_session(&format!("s{number}"), revision, unsaved).await?;
        }
        Ok(())
    }

    /// Returns when the session has ended or paused. No fault may pause it, so the client does not resume it.
    async fn run_session(&self, id: &str, revision: Revision, unsaved: Vec<String>) -> Result<()> {
        let input = Input { directory: self.directory.clone(), rounds: self.rounds, pause: self.pause, unsaved };
        let request = revision.start_request(id, &input)?;
        let note = |status: String| self.statuses().insert(id.to_owned(), status);
        // An attempt with an unknown outcome may have created the session, so retry until the start is confirmed.
        while let Err(error) = self.client.start_app_session(request.clone()).await {
            if matches!(&error, ClientError::Refused { reason, .. } if !super::is_overload(reason)) {
                return Err(error).with_context(|| format!("cannot start session `{id}`"));
            }
            note(format!("not started ({error})"));
            sleep(POLL_INTERVAL).await;
        }
        note("started".to_owned());
        loop {
            sleep(POLL_INTERVAL).await;
            let Ok(session) = self.client.get_app_session(id).await else { continue };
            let status = session.status();
            note(match status {
                AppStatus::Completed => COMPLETED.to_owned(),
                _ => format!("{status:?} ({})", session.reason),
            });
            if session.finished_ms > 0 || status == AppStatus::Paused {
                return Ok(());
            }
        }
    }
}
