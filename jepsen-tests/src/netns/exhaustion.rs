//! Starts large sessions on small disks and under a memory limit until the cluster refuses them, and kills nodes meanwhile. Then it ends and
//! deletes them with ordinary requests, after which a start must succeed again.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rekindle_proto::status::HISTORY_FULL;
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use tokio::time::{sleep, timeout};

use super::process::done;
use super::site::{Cluster, Member};
use crate::load::apps::revisions::{Input, Revision, Workers};
use crate::run::FaultOutcome;
use crate::schedule::SeededRng;

const MEMORY_BYTES: u64 = 512 << 20;
const INPUT_BYTES: usize = 1_000_000;
/// Their inputs are twice the size of a disk.
const MAX_SESSIONS: usize = 550;
/// Kills follow the progress and not the time, or a slow machine would only restart nodes.
const STARTS_PER_KILL: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long the cluster may fail to carry out one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

struct Fillers<'a> {
    client: Client,
    /// The workers' directory.
    directory: &'a Path,
    /// Tells these sessions from those of an earlier fault.
    draw: u64,
}

pub(super) async fn exhaust(site: &Cluster, dice: &mut SeededRng) -> Result<FaultOutcome> {
    let directory = site.ledger.parent().context("the ledger has no directory")?;
    let fillers = Fillers { client: site.contact.client()?, directory, draw: dice.roll() };
    fillers.deploy().await?;
    site.nodes.iter().try_for_each(|node| limit_memory(node, &MEMORY_BYTES.to_string()))?;
    let mut kills = 0;
    let mut count = 0;
    let refusal = loop {
        if let Some(refusal) = fillers.start_unless_refused(count).await? {
            break refusal;
        }
        count += 1;
        ensure!(count < MAX_SESSIONS, "the cluster has accepted more sessions than its disks can hold");
        if count.is_multiple_of(STARTS_PER_KILL) {
            let node = &site.nodes[dice.below(site.nodes.len())];
            kills += u32::from(node.restart()?);
            limit_memory(node, &MEMORY_BYTES.to_string())?;
        }
    };
    for number in 0..count {
        fillers.remove(number).await?;
    }
    let is_accepted = async || fillers.start(count).await;
    retry("a start after the deletions", is_accepted).await?;
    fillers.remove(count).await?;
    site.nodes.iter().try_for_each(|node| limit_memory(node, "unlimited"))?;
    let effect = format!("{kills} kills; start {count} was refused ({refusal}), and accepted after the deletions");
    Ok(("all nodes".to_owned(), Some(effect)))
}

/// Sets the soft limit, which a node follows while it runs.
fn limit_memory(node: &Member, bytes: &str) -> Result<()> {
    let pid = node.pid().with_context(|| format!("{} is not running", node.host.name))?;
    done(Command::new("prlimit").args([format!("--pid={pid}"), format!("--data={bytes}:")]))
}

async fn retry<T>(what: &str, request: impl AsyncFn() -> Result<T, ClientError>) -> Result<T> {
    let mut last_error = None;
    let attempts = async {
        loop {
            match request().await {
                Ok(reply) => return reply,
                Err(error) => last_error = Some(error),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let reply = timeout(REQUEST_TIMEOUT, attempts).await;
    reply.with_context(|| format!("{what} does not succeed: {last_error:?}"))
}

impl Fillers<'_> {
    fn id(&self, number: usize) -> String {
        format!("filler-{:x}-{number}", self.draw)
    }

    async fn deploy(&self) -> Result<()> {
        let workers = Workers::Processes { program: std::env::current_exe()?, directory: self.directory.to_owned() };
        for request in [Revision::RECEIPTS, Revision::FILLERS].into_iter().filter_map(|it| workers.deploy_request(it)) {
            retry("a deploy", async || self.client.deploy(request.clone()).await).await?;
        }
        Ok(())
    }

    /// Starts an order that no client approves. Its input does not compress, and the audit does not read its ledger.
    async fn start(&self, number: usize) -> Result<(), ClientError> {
        let id = self.id(number);
        let input = Input { order: id.clone(), ledger: self.directory.join("fillers.jsonl"), ..Input::default() };
        let mut input = serde_json::json!(input);
        let mut dice = SeededRng::new(number as u64);
        input["padding"] = (0..INPUT_BYTES / 20).map(|_| dice.roll()).collect();
        let input = Some(v1::Payload { content_type: "application/json".to_owned(), data: input.to_string().into() });
        let request = v1::AppStartRequest { app: Revision::FILLERS.app.to_owned(), id, input, ..Default::default() };
        self.client.start_app_session(request).await.map(drop)
    }

    /// Returns the reason if the cluster's disks lack the capacity for the session. A shortage of memory must end by itself, because the
    /// earlier sessions are offloaded.
    async fn start_unless_refused(&self, number: usize) -> Result<Option<String>> {
        let start = async || match self.start(number).await {
            Err(ClientError::Refused { reason, .. }) if reason == HISTORY_FULL => Ok(Some(reason)),
            started => started.map(|()| None),
        };
        retry("a start", start).await
    }

    async fn remove(&self, number: usize) -> Result<()> {
        for action in [AppAction::Terminate, AppAction::Delete] {
            let request_id = rekindle_rpc::new_request_id().0.to_vec();
            let request =
                v1::AppControlRequest { request_id, id: self.id(number), action: action.into(), ..Default::default() };
            let what = format!("{action:?} of {}", request.id);
            retry(&what, async || self.client.control_app_session(request.clone()).await).await?;
        }
        Ok(())
    }
}
