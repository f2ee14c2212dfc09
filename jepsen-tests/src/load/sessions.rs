//! Runs sessions of workers that log their events, several at a time, in mixed recovery modes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::commands::registration;
use super::relay;
use crate::schedule::SeededRng;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for the fault-free reference session, even on a busy machine.
const REFERENCE_SESSION_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MODES: [v1::Mode; 3] = [v1::Mode::Restart, v1::Mode::Checkpoint, v1::Mode::Replay];

/// The sessions of a run.
#[derive(Clone, Debug)]
pub struct Sessions {
    /// The nodes' endpoints.
    pub endpoints: Vec<String>,
    /// The transport for connections.
    pub transport: Transport,
    /// The cluster secret.
    pub secret: ClusterSecret,
    /// Names of the agents.
    pub agents: Vec<String>,
    /// The directory of the workers' external logs.
    pub folder: PathBuf,
    /// Rounds of each session.
    pub rounds: u64,
    /// The pause between two rounds.
    pub pause: Duration,
    /// The seed for their modes and placement.
    pub seed: u64,
    /// Set to stop starting new sessions.
    pub stop: Arc<AtomicBool>,
    /// The sessions known to have started, each with its observed final phase.
    pub started: Arc<Mutex<BTreeMap<String, Option<SessionPhase>>>>,
    /// The number of the next session.
    pub next: Arc<AtomicU64>,
    /// Whether every role can move to another host without repeating work.
    pub movable: bool,
}

impl Sessions {
    /// Runs the fault-free reference session that all others are compared with. Returns its duration.
    pub async fn calm(&self) -> Result<Duration> {
        let begin = Instant::now();
        let client = self.client()?;
        let protocol = self.register(&client).await?;
        client
            .start_session(self.request("calm", 0, &protocol)?)
            .await
            .context("cannot start the fault-free reference session")?;
        let deadline = begin + REFERENCE_SESSION_TIMEOUT;
        loop {
            let phase = phase(&client, "calm").await;
            if phase == Some(SessionPhase::Completed) {
                return Ok(begin.elapsed());
            }
            let word = phase.map_or("unavailable", WireEnum::word);
            ensure!(
                Instant::now() < deadline,
                "the fault-free reference session is {word} after {REFERENCE_SESSION_TIMEOUT:?}; expected it to complete"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps `at_a_time` sessions running until it is stopped.
    pub async fn run(self, at_a_time: usize) -> Result<()> {
        let client = self.client()?;
        let protocol = self.register(&client).await?;
        let mut lanes = JoinSet::new();
        for _ in 0..at_a_time {
            let (this, client, protocol) = (self.clone(), client.clone(), protocol.clone());
            lanes.spawn(async move { this.lane(&client, &protocol).await });
        }
        while let Some(ended) = lanes.join_next().await {
            ended.context("a task that runs sessions failed")??;
        }
        Ok(())
    }

    async fn lane(&self, client: &Client, protocol: &str) -> Result<()> {
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let name = format!("s{number}");
            let request = self.request(&name, number, protocol)?;
            // Retry until the start is confirmed, since an attempt with an unknown outcome may have created the
            // session.
            loop {
                match client.start_session(request.clone()).await {
                    Ok(_) => break,
                    // An earlier attempt with an unknown outcome started the session, which has since ended.
                    Err(ClientError::Refused { reason, .. }) if reason == "NAME_TAKEN" => break,
                    // The leader lacks capacity; retry until it, or its successor, has some.
                    Err(ClientError::Refused { reason, .. })
                        if reason == "DISK_FULL" || reason == "OVERLOADED" || super::is_shortage(&reason) =>
                    {
                        sleep(POLL_INTERVAL).await;
                    }
                    Err(ClientError::NoLeader { .. } | ClientError::OutcomeUnknown { .. }) => {
                        // Retrying is safe: the same content under the same name is the same session.
                        sleep(POLL_INTERVAL).await;
                    }
                    Err(error) => return Err(error).with_context(|| format!("cannot start session `{name}`")),
                }
            }
            let note = |end| self.started.lock().unwrap_or_else(PoisonError::into_inner).insert(name.clone(), end);
            note(None);
            while !self.stop.load(Ordering::Relaxed) {
                match phase(client, &name).await {
                    end @ Some(SessionPhase::Completed | SessionPhase::Failed | SessionPhase::Cancelled) => {
                        note(end);
                        break;
                    }
                    // Resume it, as an operator would once the fault is over.
                    Some(SessionPhase::Paused) => {
                        let request = v1::ResumeSessionRequest { session: name.clone(), ..Default::default() };
                        // Ignore errors: the request is retried for as long as the session is paused.
                        drop(client.resume_session(request).await);
                        sleep(POLL_INTERVAL).await;
                    }
                    Some(SessionPhase::Starting | SessionPhase::Running | SessionPhase::Recovering) | None => {
                        sleep(POLL_INTERVAL).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// A client of the cluster.
    pub fn client(&self) -> Result<Client> {
        let client = Client::connect(&self.endpoints)?.with_secret(Some(&self.secret));
        Ok(client.with_transport(self.transport.clone()).with_timeout(REQUEST_TIMEOUT))
    }

    async fn register(&self, client: &Client) -> Result<String> {
        let id = client.register_protocol(registration("relay.scr", relay::PROTOCOL)).await;
        id.context("cannot register the sessions' protocol")
    }

    fn request(&self, name: &str, number: u64, protocol: &str) -> Result<v1::StartSessionRequest> {
        let mut dice = SeededRng::new(self.seed ^ (number << 16));
        let own = std::env::current_exe()?.to_string_lossy().into_owned();
        let folder = self.folder.to_string_lossy().into_owned();
        let (rounds, pause) = (self.rounds.to_string(), self.pause.as_millis().to_string());
        let command = [&own, "worker", "--folder", &folder, "--rounds", &rounds, "--pause", &pause].map(str::to_owned);
        let mut role = |role: &str| {
            let mode = if self.movable {
                v1::Mode::Checkpoint
            } else if role == "C" && dice.below(3) == 0 {
                v1::Mode::Stateless
            } else {
                MODES[dice.below(MODES.len())]
            };
            // Half of the roles may run anywhere.
            let agent = if self.movable || dice.below(2) == 0 {
                String::new()
            } else {
                self.agents[dice.below(self.agents.len())].clone()
            };
            v1::RoleSpec {
                role: role.to_owned(),
                mode: mode.into(),
                command: command.to_vec(),
                agent,
                ..Default::default()
            }
        };
        let roles = ["A", "B", "C"].map(&mut role).to_vec();
        let retention = if dice.below(3) == 0 { v1::Retention::Durable } else { v1::Retention::Retained };
        let spec = v1::SessionSpec {
            retention: retention.into(),
            roles,
            max_restarts: 1_000,
            window_ms: 60_000,
            checkpoint_every: 1,
            folder,
            ..Default::default()
        };
        Ok(v1::StartSessionRequest {
            session: name.to_owned(),
            protocol_id: protocol.to_owned(),
            spec: Some(spec),
            ..Default::default()
        })
    }
}

/// A session's phase; `None` if it cannot be read.
pub async fn phase(client: &Client, name: &str) -> Option<SessionPhase> {
    let session = client.get_session(name, false).await.ok()?;
    SessionPhase::from_wire(session.summary?.phase).ok()
}
