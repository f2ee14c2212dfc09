//! Clients that run app sessions: they start orders, approve or cancel them, and record every state that they observe.
//!
//! A client answers each round's question. The nodes offload every session that waits. Charges and receipts are not
//! idempotent: they look their key up in the ledger after a crash. A refund compensates a charge. Two orders in five
//! are cancelled at a random moment, and one in five fails on purpose.
//!
//! In `random-orders`, the first role is nondeterministic, so its failure rolls charges back. In `varying-orders`, it
//! also reserves and ships items, in an order that each execution draws again. Each app has a `spread-` form, whose
//! roles run on different agents.

pub mod ledger;
pub mod relay;
pub mod revisions;
pub mod worker;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use futures::TryStreamExt;
use futures::future::try_join_all;
use rekindle_proto::v1::{self, AppStatus};
use rekindle_rpc::{Client, ClientError};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use self::revisions::{Input, Revision, Workers};
use crate::checkers::apps::{Effect, Observations, Order, Orphan, Plan, ROUNDS, View};
use crate::schedule::SeededRng;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for reading a session's outputs, because a streaming RPC has no deadline of its own.
const OUTPUTS_TIMEOUT: Duration = Duration::from_secs(5);
/// About as long as a round takes, so that a cancellation arrives at any point of the next one.
const MAX_CANCEL_DELAY: Duration = Duration::from_millis(300);

/// The app sessions of a run. Clones share them.
#[derive(Clone)]
pub struct Orders {
    client: Client,
    workers: Workers,
    ledger: PathBuf,
    seed: u64,
    stop: Arc<AtomicBool>,
    next: Arc<AtomicU64>,
    deployed: Arc<tokio::sync::Mutex<BTreeSet<&'static str>>>,
    observations: Arc<Mutex<Observations>>,
}

impl Orders {
    /// `ledger` is the path at which the workers find the [`ledger`]. No session starts once `stop` is set, except the first of each
    /// client.
    pub fn new(client: Client, workers: Workers, ledger: PathBuf, seed: u64, stop: Arc<AtomicBool>) -> Self {
        let (next, deployed, observations) = Default::default();
        Orders { client, workers, ledger, seed, stop, next, deployed, observations }
    }

    /// The observations so far.
    pub fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps `at_a_time` sessions running until it is stopped. Then it waits for all sessions to end, and reads each once more.
    pub async fn run(self, at_a_time: usize) -> Result<()> {
        try_join_all((0..at_a_time).map(|_| self.run_client())).await?;
        while self.count_unfinished().await != Some(0) {
            sleep(POLL_INTERVAL).await;
        }
        let ids: Vec<String> = self.observations().orders.keys().cloned().collect();
        for id in ids {
            while self.read(&id, true).await.is_none() && !self.note(&id, |order| order.is_lost) {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.observations().is_complete = true;
        Ok(())
    }

    async fn run_client(&self) -> Result<()> {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            self.run_order(number).await?;
            if self.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
        }
    }

    async fn run_order(&self, number: u64) -> Result<()> {
        let is_attached = self.workers.are_attached();
        let id = if is_attached { format!("attached-{number}") } else { format!("order-{number}") };
        let mut dice = SeededRng::new(self.seed ^ (number << 24));
        let revision = self.choose_revision(number).await?;
        let plan = match dice.below(5) {
            0 => Plan::FailIn(dice.roll() % ROUNDS),
            1 | 2 => Plan::CancelAfter(dice.roll() % (ROUNDS - 1)),
            _ => Plan::Complete,
        };
        let fails_in = if let Plan::FailIn(round) = plan { Some(round) } else { None };
        let Revision { is_nondeterministic, varies, .. } = revision;
        let input = Input { order: id.clone(), ledger: self.ledger.clone(), fails_in, varies };
        let start = revision.start_request(&id, &input)?;
        let order = Order { plan, is_nondeterministic, varies, is_attached, ..Order::default() };
        self.observations().orders.insert(id.clone(), order);
        self.start(&start).await;
        self.follow(&id, plan, &mut dice).await;
        // Reusing the id of a finished session must not start a new one.
        self.start(&start).await;
        Ok(())
    }

    /// Picks the apps in round-robin order, and deploys each before its first use.
    async fn choose_revision(&self, number: u64) -> Result<Revision> {
        let revisions = self.workers.revisions();
        let revision = revisions[usize::try_from(number)? % revisions.len()];
        let mut deployed = self.deployed.lock().await;
        for needed in [Revision::RECEIPTS, revision] {
            if deployed.insert(needed.app) {
                self.workers.deploy(&self.client, needed).await?;
            }
        }
        Ok(revision)
    }

    /// Retries until the start is acknowledged.
    async fn start(&self, request: &v1::AppStartRequest) {
        loop {
            let reply = self.client.start_app_session(request.clone()).await;
            if let Some(reply) = self.unless_failed(&request.id, reply) {
                return self.note(&request.id, |order| order.starts.push(reply.created));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Acts as the session's manager and operator until it has ended. A request that fails is repeated after the next poll.
    async fn follow(&self, id: &str, plan: Plan, dice: &mut SeededRng) {
        let mut is_cancelling = false;
        while !self.note(id, |order| order.is_lost) {
            sleep(POLL_INTERVAL).await;
            let Some(session) = self.read(id, false).await else { continue };
            if session.finished_ms > 0 {
                return;
            }
            if session.status() == AppStatus::Paused {
                self.control(id, v1::AppAction::Resume).await;
            } else if !is_cancelling
                && let Some(round) = self.approve(session).await
                && plan == Plan::CancelAfter(round)
            {
                is_cancelling = true;
                sleep(dice.between(Duration::ZERO, MAX_CANCEL_DELAY)).await;
            }
            if is_cancelling {
                self.control(id, v1::AppAction::Cancel).await;
            }
        }
    }

    /// Answers the open question with its own payload. Returns its round, even if the answer's outcome is unknown.
    async fn approve(&self, session: v1::AppSession) -> Option<u64> {
        let question = session.roles.into_iter().find_map(|role| role.question)?;
        let (round, _amount): (u64, u64) = decode(question.payload.as_ref())?;
        let request = v1::AppSignalRequest {
            id: session.id.clone(),
            role: "manager".to_owned(),
            label: "approve".to_owned(),
            payload: question.payload,
            question: question.number,
            ..Default::default()
        };
        self.unless_failed(&session.id, self.client.signal_app_session(request).await);
        Some(round)
    }

    async fn control(&self, id: &str, action: v1::AppAction) {
        let request = v1::AppControlRequest { id: id.to_owned(), action: action.into(), ..Default::default() };
        self.unless_failed(id, self.client.control_app_session(request).await);
    }

    /// Reads a session, and records it with its outputs if it has changed, or if `always` is set. `None` if a read has failed.
    async fn read(&self, id: &str, always: bool) -> Option<v1::AppSession> {
        let reply = self.client.get_app_session(id).await;
        if matches!(&reply, Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION") {
            self.note(id, |order| order.is_lost = true);
        }
        let session = self.unless_failed(id, reply)?;
        let count: u64 = session.roles.iter().map(|role| role.outputs).sum();
        let is_same = |last: &View| {
            (last.status, &last.reason, last.outputs.len() as u64) == (session.status(), &session.reason, count)
        };
        if always || !self.note(id, |order| order.views.last().is_some_and(is_same)) {
            let outputs = self.unless_failed(id, timeout(OUTPUTS_TIMEOUT, self.outputs(id)).await.ok()?)?;
            let view = View {
                status: session.status(),
                reason: session.reason.clone(),
                result: decode(session.result.as_ref()),
                outputs: outputs.iter().map(|output| decode(output.payload.as_ref()).unwrap_or_default()).collect(),
                orphans: session.orphaned_steps.iter().filter_map(|step| self.orphan(step)).collect(),
                recoveries: session.recoveries.len(),
            };
            self.note(id, |order| order.views.push(view));
        }
        Some(session)
    }

    /// `None` if the step has left no effect.
    fn orphan(&self, step: &v1::AppAffectedStep) -> Option<Orphan> {
        let stays = step.fate == "uncompensated";
        let (has_effect, call) = if self.workers.are_attached() {
            (stays, step.name.clone())
        } else {
            (stays || step.name != Effect::Charge.name(), format!("{}{}", step.name, step.arguments))
        };
        has_effect.then(|| Orphan { key: step.key.clone(), call })
    }

    async fn outputs(&self, id: &str) -> Result<Vec<v1::AppOutput>, ClientError> {
        let request = v1::AppOutputsRequest { id: id.to_owned(), ..Default::default() };
        self.client.app_outputs(request).await?.try_collect().await
    }

    /// Counts the unfinished orders. This includes child sessions, which the clients do not otherwise observe.
    async fn count_unfinished(&self) -> Option<u64> {
        let apps = self.client.list_apps().await.ok()?;
        let is_other = |name: &str| Revision::NAMES.into_iter().chain(Revision::RELAYS).any(|it| it.app == name);
        let revisions = apps.iter().filter(|app| !is_other(&app.name)).flat_map(|app| &app.revisions);
        // Only the revisions of attached workers have a version.
        let own = revisions.filter(|revision| revision.version.is_empty() != self.workers.are_attached());
        let count = own.map(|revision| revision.sessions).sum();
        self.observations().unfinished = count;
        Some(count)
    }

    fn unless_failed<T>(&self, id: &str, reply: Result<T, ClientError>) -> Option<T> {
        reply.inspect_err(|error| self.note(id, |order| order.last_error = error.to_string())).ok()
    }

    fn note<T>(&self, id: &str, change: impl FnOnce(&mut Order) -> T) -> T {
        change(self.observations().orders.entry(id.to_owned()).or_default())
    }
}

fn decode<T: DeserializeOwned>(payload: Option<&v1::Payload>) -> Option<T> {
    serde_json::from_slice(&payload?.data).ok()
}
