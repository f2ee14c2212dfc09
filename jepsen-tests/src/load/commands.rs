//! Many clients that start, cancel and read sessions by name, with each operation recorded.
//!
//! The sessions wait for an agent that does not exist, so only the clients change them. Each name is used for part of
//! the run and then abandoned, long before the cluster deletes its ended session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, new_request_id};
use tokio::task::JoinSet;

use crate::checkers::names::{Answer, Call};
use crate::history::{Operation, Outcome, Recorder};
use crate::schedule::SeededRng;

/// The recorded history of this workload.
pub type History = Recorder<Call, Answer>;
/// One operation of the history.
pub type NameOperation = Operation<Call, Answer>;

const PROTOCOL: &str = "module pair;

global protocol Pair(role X, role Y) {
  hello() from X to Y;
}
";
/// The prefix of all names in recorded operations.
pub const PREFIX: &str = "k";
/// The prefix of the sessions that are started after all recorded operations.
pub(super) const FINAL_NAME_PREFIX: &str = "k-last";
/// Number of names in use at a time.
const CONCURRENT_NAMES: usize = 8;
/// Number of names that a short run uses.
const SHORT_RUN_NAMES: u32 = 120;
/// Sessions still open after this many name lifetimes are cancelled, because only a limited number may wait for an
/// agent.
const SWEEP_AFTER_LIFETIMES: u128 = 24;
/// Minimum and maximum time for which a name is in use.
const NAME_LIFETIME_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The setup competes with starting workers, and may meet the first fault.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two operations of a client.
const OPERATION_INTERVAL: Duration = Duration::from_millis(40);

/// The clients.
#[derive(Clone, Debug)]
pub struct Clients {
    /// The nodes' endpoints.
    pub endpoints: Vec<String>,
    /// The cluster secret.
    pub secret: ClusterSecret,
    /// The transport that connects the clients to the nodes.
    pub transport: Transport,
    /// The seed for their requests.
    pub seed: u64,
    /// The total time over which names are used.
    pub duration: Duration,
    /// The history in which the clients record their operations.
    pub history: Arc<History>,
    /// Set to stop the clients.
    pub stop: Arc<AtomicBool>,
}

impl Clients {
    /// Runs `count` clients until they are stopped.
    pub async fn run(self, count: u32) -> Result<()> {
        let client = self.client()?.with_timeout(SETUP_TIMEOUT);
        let protocol = client.register_protocol(registration("pair.scr", PROTOCOL)).await;
        let protocol = protocol.context("cannot register the clients' protocol")?;
        let mut clients = JoinSet::new();
        for number in 0..count {
            let (this, protocol) = (self.clone(), protocol.clone());
            clients.spawn(async move { this.ask(number, &protocol).await });
        }
        while let Some(ended) = clients.join_next().await {
            ended.context("a client task failed")??;
        }
        Ok(())
    }

    /// Starts and cancels sessions, then repeats each request under the same request id after the session has ended.
    /// The repeats must have no effect, which the log shows.
    pub async fn repeat_themselves(&self) -> Result<()> {
        let client = self.client()?;
        for round in 0_u32.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let Ok(protocol) = client.register_protocol(registration("pair.scr", PROTOCOL)).await else { continue };
            let id = || new_request_id().0.to_vec();
            let session = format!("again-{round}");
            let starts = v1::StartSessionRequest { request_id: id(), ..start(&session, 0, &protocol) };
            let cancels = v1::CancelSessionRequest { session, request_id: id(), ..Default::default() };
            for _ in 0..2 {
                // Ignore errors: the request is repeated either way.
                let _ = client.start_session(starts.clone()).await;
                let _ = client.cancel_session(cancels.clone()).await;
                tokio::time::sleep(OPERATION_INTERVAL * 5).await;
            }
        }
        Ok(())
    }

    /// Tries to commit a marker entry after all client requests. When the log watcher receives the marker, it has
    /// received every earlier change.
    pub async fn mark_the_end(&self, attempt: u32) -> Result<()> {
        let client = self.client()?;
        let protocol = client.register_protocol(registration("pair.scr", PROTOCOL)).await?;
        client.start_session(start(&format!("{FINAL_NAME_PREFIX}-{attempt}"), 0, &protocol)).await?;
        Ok(())
    }

    /// Connects one client.
    pub fn client(&self) -> Result<Client, ClientError> {
        let client = Client::connect(&self.endpoints)?.with_secret(Some(&self.secret));
        Ok(client.with_transport(self.transport.clone()).with_timeout(REQUEST_TIMEOUT))
    }

    async fn ask(&self, number: u32, protocol: &str) -> Result<()> {
        let client = self.client()?;
        let mut dice = SeededRng::new(self.seed ^ (u64::from(number) << 32));
        let mut swept = 0;
        while !self.stop.load(Ordering::Relaxed) {
            if number == 1 && swept + SWEEP_AFTER_LIFETIMES < self.generation().0 && sweep(&client, swept).await {
                swept += 1;
            }
            let call = self.draw(&mut dice, number);
            self.carry_out(&client, number, call, protocol).await?;
            tokio::time::sleep(dice.between(OPERATION_INTERVAL / 2, OPERATION_INTERVAL * 3 / 2)).await;
        }
        Ok(())
    }

    /// The current generation of names, and whether it is late in their lifetime.
    fn generation(&self) -> (u128, bool) {
        let life = (self.duration * u32::try_from(CONCURRENT_NAMES).unwrap_or(1) / SHORT_RUN_NAMES)
            .clamp(NAME_LIFETIME_RANGE.0, NAME_LIFETIME_RANGE.1)
            .as_millis();
        let now = Duration::from_nanos(self.history.now()).as_millis();
        (now / life, now % life * 10 >= life * 7)
    }

    /// Draws a request. Cancels are more likely late in a name's lifetime. The first client only reads, because a
    /// client that never writes does not notice a change of leader.
    fn draw(&self, dice: &mut SeededRng, number: u32) -> Call {
        let (generation, is_late) = self.generation();
        let name = name(dice.below(CONCURRENT_NAMES), generation);
        let cancels = if is_late { 8 } else { 1 };
        match dice.below(100) {
            _ if number == 0 => Call::Get { name },
            draw if draw < cancels => Call::Cancel { name },
            draw if draw < 30 => Call::Start { name, variant: 0 },
            draw if draw < 35 => Call::Start { name, variant: 1 },
            _ => Call::Get { name },
        }
    }

    /// Performs one operation, and records its outcome.
    pub async fn carry_out(&self, client: &Client, number: u32, call: Call, protocol: &str) -> Result<()> {
        let invoked = self.history.now();
        let outcome = match &call {
            Call::Start { name, variant } => {
                heard(client.start_session(start(name, *variant, protocol)).await.map(|_| Answer::Started), true)?
            }
            Call::Cancel { name } => {
                let request = v1::CancelSessionRequest { session: name.clone(), ..Default::default() };
                heard(client.cancel_session(request).await.map(|()| Answer::Cancelled), true)?
            }
            Call::Get { name } => heard(client.get_session(name, false).await.map(|session| seen(&session)), false)?,
        };
        let returned = self.history.now();
        self.history.record(Operation {
            client: number,
            call,
            outcome,
            invoked,
            returned,
            index: client.take_revision(),
        });
        Ok(())
    }
}

/// The operations that go through the log, which excludes reads.
pub fn logged(operations: &[NameOperation]) -> Vec<NameOperation> {
    operations.iter().filter(|asked| !matches!(asked.call, Call::Get { .. })).cloned().collect()
}

fn name(number: usize, generation: u128) -> String {
    format!("{PREFIX}{number}-{generation}")
}

/// Cancels the sessions of a generation that is no longer used, without recording that. Returns whether the cluster
/// answered for all.
async fn sweep(client: &Client, generation: u128) -> bool {
    for number in 0..CONCURRENT_NAMES {
        let request = v1::CancelSessionRequest { session: name(number, generation), ..Default::default() };
        if !matches!(client.cancel_session(request).await, Ok(()) | Err(ClientError::Refused { .. })) {
            return false;
        }
    }
    true
}

fn seen(session: &v1::Session) -> Answer {
    match session.summary.as_ref().map(v1::SessionSummary::phase) {
        Some(v1::SessionPhase::Cancelled) => Answer::SeenCancelled,
        _ => Answer::SeenOpen,
    }
}

/// Converts a client library result to an outcome. Fails on a response that the harness does not expect.
fn heard(answer: Result<Answer, ClientError>, changes: bool) -> Result<Outcome<Answer>> {
    match answer {
        Ok(answer) => Ok(Outcome::Known(answer)),
        Err(ClientError::NoLeader { .. }) => Ok(Outcome::Failed),
        Err(ClientError::OutcomeUnknown { .. }) => Ok(if changes { Outcome::Unknown } else { Outcome::Failed }),
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION" => Ok(Outcome::Known(Answer::Absent)),
        Err(ClientError::Refused { reason, .. }) if reason == "SESSION_EXISTS" => Ok(Outcome::Known(Answer::Exists)),
        Err(ClientError::Refused { reason, .. }) if reason == "SESSION_ENDED" => Ok(Outcome::Known(Answer::Ended)),
        // The name belongs to a session that has ended.
        Err(ClientError::Refused { reason, .. }) if reason == "NAME_TAKEN" => Ok(Outcome::Known(Answer::Ended)),
        // The leader rejected the request for lack of capacity, and no earlier attempt had an unknown outcome.
        Err(ClientError::Refused { reason, .. }) if ["LIMIT", "DISK_FULL", "OVERLOADED"].contains(&reason.as_str()) => {
            Ok(Outcome::Failed)
        }
        // The leader checks that the name is unused first, so no earlier attempt has taken effect.
        Err(ClientError::Refused { reason, .. }) if super::is_shortage(&reason) => Ok(Outcome::Failed),
        Err(error) => Err(error).context("a client received an unexpected response"),
    }
}

fn start(name: &str, variant: u8, protocol: &str) -> v1::StartSessionRequest {
    let role = |role: &str| v1::RoleSpec {
        role: role.to_owned(),
        mode: v1::Mode::Restart.into(),
        command: vec!["true".to_owned()],
        agent: "nowhere".to_owned(),
        ..Default::default()
    };
    let spec = v1::SessionSpec {
        retention: v1::Retention::Retained.into(),
        roles: vec![role("X"), role("Y")],
        max_restarts: 1 + u32::from(variant),
        window_ms: 60_000,
        checkpoint_every: 1,
        folder: "/".to_owned(),
        ..Default::default()
    };
    v1::StartSessionRequest {
        session: name.to_owned(),
        protocol_id: protocol.to_owned(),
        spec: Some(spec),
        ..Default::default()
    }
}

/// The registration request for a single-module protocol.
pub fn registration(path: &str, text: &str) -> v1::RegisterProtocolRequest {
    v1::RegisterProtocolRequest {
        sources: vec![v1::Source { path: path.to_owned(), text: text.to_owned() }],
        main: path.to_owned(),
        ..Default::default()
    }
}
