//! Many clients that start, cancel and read app sessions by id, with each operation recorded.
//!
//! The start of these sessions is delayed, so only the clients change them. Each name is used for part of the run and
//! then abandoned.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::transport::Transport;
use rekindle_proto::v1::{self, AppAction, AppStatus};
use rekindle_rpc::{Client, ClientError, new_request_id};
use tokio::task::JoinSet;

use super::apps::revisions::{CENTURY_MS, Revision, Workers};
use crate::checkers::names::{Answer, Call};
use crate::checkers::settling::may_have_changed;
use crate::history::{Operation, Outcome, Recorder};
use crate::schedule::SeededRng;

/// The recorded history of this workload.
pub type History = Recorder<Call, Answer>;
/// One operation of the history.
pub type NameOperation = Operation<Call, Answer>;

/// The prefix of all names in recorded operations.
pub const PREFIX: &str = "k";
/// The prefix of the sessions that are started after all recorded operations.
pub(super) const FINAL_NAME_PREFIX: &str = "k-last";
/// Number of names in use at a time.
const CONCURRENT_NAMES: usize = 8;
/// Number of names that a short run uses.
const SHORT_RUN_NAMES: u32 = 120;
/// Minimum and maximum time for which a name is in use.
const NAME_LIFETIME_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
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
    /// Deploys the clients' apps. It has to precede their requests.
    pub async fn deploy(&self) -> Result<()> {
        let client = self.client()?;
        for revision in Revision::NAMES {
            Workers::Models.deploy(&client, revision).await?;
        }
        Ok(())
    }

    /// Runs `count` clients until they are stopped.
    pub async fn run(self, count: u32) -> Result<()> {
        let mut clients = JoinSet::new();
        for number in 0..count {
            let this = self.clone();
            clients.spawn(async move { this.ask(number).await });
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
            let id = || new_request_id().0.to_vec();
            let name = format!("again-{round}");
            // With `reuse_finished`, only the request id keeps the repeat from starting another session.
            let starts = v1::AppStartRequest { request_id: id(), reuse_finished: true, ..start(&name, 0)? };
            let cancels = v1::AppControlRequest { request_id: id(), ..cancel(&name) };
            for _ in 0..2 {
                // Ignore errors: the request is repeated either way.
                let _ = client.start_app_session(starts.clone()).await;
                let _ = client.control_app_session(cancels.clone()).await;
                tokio::time::sleep(OPERATION_INTERVAL * 5).await;
            }
        }
        Ok(())
    }

    /// Tries to commit a marker entry after all client requests. When the log watcher receives the marker, it has
    /// received every earlier change.
    pub async fn mark_the_end(&self, attempt: u32) -> Result<()> {
        self.client()?.start_app_session(start(&format!("{FINAL_NAME_PREFIX}-{attempt}"), 0)?).await?;
        Ok(())
    }

    /// Connects one client.
    pub fn client(&self) -> Result<Client, ClientError> {
        let client = Client::connect(&self.endpoints)?.with_secret(Some(&self.secret));
        Ok(client.with_transport(self.transport.clone()).with_timeout(REQUEST_TIMEOUT))
    }

    async fn ask(&self, number: u32) -> Result<()> {
        let client = self.client()?;
        let mut dice = SeededRng::new(self.seed ^ (u64::from(number) << 32));
        while !self.stop.load(Ordering::Relaxed) {
            let call = self.draw(&mut dice, number);
            self.carry_out(&client, number, call).await?;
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
    pub async fn carry_out(&self, client: &Client, number: u32, call: Call) -> Result<()> {
        let invoked = self.history.now();
        let answer = match &call {
            Call::Start { name, variant } => {
                let reply = client.start_app_session(start(name, *variant)?).await;
                reply.map(|reply| if reply.created { Answer::Started } else { Answer::Found })
            }
            Call::Cancel { name } => client.control_app_session(cancel(name)).await.map(|_| Answer::Cancelled),
            Call::Get { name } => match client.get_app_session(name).await.map(|session| session.status()) {
                Ok(AppStatus::Delayed) => Ok(Answer::SeenOpen),
                Ok(AppStatus::Cancelled) => Ok(Answer::SeenCancelled),
                Ok(status) => bail!("session `{name}` is {status:?}, which no client has caused"),
                Err(error) => Err(error),
            },
        };
        let outcome = heard(answer, !matches!(call, Call::Get { .. }))?;
        let returned = self.history.now();
        self.history.record(Operation { client: number, call, outcome, invoked, returned, index: None });
        Ok(())
    }
}

/// The operations that may have changed a name.
pub fn changes(operations: &[NameOperation]) -> Vec<NameOperation> {
    operations.iter().filter(|asked| may_have_changed(asked)).cloned().collect()
}

fn name(number: usize, generation: u128) -> String {
    format!("{PREFIX}{number}-{generation}")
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
        // A shortage refuses only unused names, and the client reports no other overload after an unknown outcome.
        Err(ClientError::Refused { reason, .. }) if super::is_overload(&reason) => Ok(Outcome::Failed),
        Err(error) => Err(error).context("a client received an unexpected response"),
    }
}

fn start(name: &str, variant: u8) -> Result<v1::AppStartRequest> {
    let request = Revision::NAMES[usize::from(variant)].start_request(name, &name)?;
    Ok(v1::AppStartRequest { delay_ms: CENTURY_MS, ..request })
}

fn cancel(name: &str) -> v1::AppControlRequest {
    v1::AppControlRequest { id: name.to_owned(), action: AppAction::Cancel.into(), ..Default::default() }
}
