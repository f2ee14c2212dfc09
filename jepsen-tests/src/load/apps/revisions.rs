//! The apps of the workload. They use only features of the previous release, from which an upgrade starts.
//!
//! In each round of an order, `shop` chooses an amount, waits for a timer, has `bank` charge it, runs a child that files a receipt, emits the
//! amount as an output, and asks the external `manager` for approval. Its result is the list of amounts. In a varying order, `shop` also
//! reserves and ships items before the charge.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::relay;

pub(crate) const ORDER_PROTOCOL: &str = "global protocol Order(role shop, role bank, role manager) {
  rec Round {
    choice at shop {
      charge() from shop to bank;
      paid() from bank to shop;
      ask() from shop to manager;
      approve() from manager to shop;
      continue Round;
    } or {
      close() from shop to bank;
      close() from shop to manager;
    }
  }
}
";
const RECEIPT_PROTOCOL: &str = "global protocol Receipt(role clerk, role archive) {
  file() from clerk to archive;
  filed() from archive to clerk;
}
";
/// The timer of each round. A session is evicted during the longest one.
pub const TIMER_MS: [u64; 3] = [20, 300, 20];
const EVICT_AFTER_MS: u64 = 150;
const CLAIM_TIMEOUT_MS: u64 = 500;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longer than any run, including its clock jumps.
pub(crate) const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// The input of an order. A receipt's input is a pair of this value and the round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Input {
    /// The order's session id.
    pub order: String,
    /// The path of the [`ledger`](super::ledger).
    pub ledger: PathBuf,
    /// The round in which `shop` fails the session, after the charge.
    pub fails_in: Option<u64>,
    /// See [`Revision::varies`].
    pub varies: bool,
}

/// The protocol and the code of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Order,
    Receipt,
    Relay,
    /// A relay whose roles have processes of their own, and whose messages go through the log.
    DurableRelay,
}

/// One app.
#[derive(Clone, Copy, Debug)]
pub struct Revision {
    /// Its name.
    pub app: &'static str,
    program: Program,
    /// Whether `shop` draws its amounts outside a step, so that its failure rolls back the charges of `bank`. In a relay,
    /// the failure of `B` rolls back its peers.
    pub is_nondeterministic: bool,
    /// Whether the amount also selects [steps](crate::checkers::apps::PREPARATIONS) of `shop`, which crashes in every other round.
    pub varies: bool,
    is_spread: bool,
}

impl Revision {
    /// The app that the child sessions run.
    pub const RECEIPTS: Revision = Revision::new("receipts", Program::Receipt);
    /// Orders that only take space, and that no checker reads.
    pub const FILLERS: Revision = Revision::new("fillers", Program::Order);
    /// The apps of the sessions that [never run](crate::load::commands), which compete for the same ids.
    pub const NAMES: [Revision; 2] =
        [Revision::new("names", Program::Receipt), Revision::new("other-names", Program::Receipt)];
    /// The apps whose roles [log their events](super::relay).
    pub const RELAYS: [Revision; 5] = [
        Revision::new("relay", Program::Relay),
        Revision::new("spread-relay", Program::Relay).spread(),
        Revision::new("random-relay", Program::Relay).nondeterministic(),
        Revision::new("spread-random-relay", Program::Relay).nondeterministic().spread(),
        Revision::new("spread-durable-relay", Program::DurableRelay).spread(),
    ];
    const ORDERS: [Revision; 6] = [
        Revision::new("orders", Program::Order),
        Revision::new("spread-orders", Program::Order).spread(),
        Revision::new("random-orders", Program::Order).nondeterministic(),
        Revision::new("spread-random-orders", Program::Order).nondeterministic().spread(),
        Revision::new("varying-orders", Program::Order).varying(),
        Revision::new("spread-varying-orders", Program::Order).varying().spread(),
    ];
    const ATTACHED: [Revision; 3] = [
        Revision::new("attached.orders", Program::Order),
        Revision::new("attached.random-orders", Program::Order).nondeterministic(),
        Revision::new("attached.sync-orders", Program::Order),
    ];

    const fn new(app: &'static str, program: Program) -> Self {
        Revision { app, program, is_nondeterministic: false, varies: false, is_spread: false }
    }

    const fn spread(self) -> Self {
        Revision { is_spread: true, ..self }
    }

    const fn nondeterministic(self) -> Self {
        Revision { is_nondeterministic: true, ..self }
    }

    const fn varying(self) -> Self {
        Revision { varies: true, ..self.nondeterministic() }
    }

    /// The request that starts a session of this app.
    pub fn start_request(self, id: &str, input: &impl Serialize) -> Result<v1::AppStartRequest> {
        let data = serde_json::to_vec(input)?.into();
        let input = Some(v1::Payload { content_type: "application/json".to_owned(), data });
        Ok(v1::AppStartRequest { app: self.app.to_owned(), id: id.to_owned(), input, ..Default::default() })
    }
}

/// The kind of worker that runs the roles.
#[derive(Clone, Debug)]
pub enum Workers {
    /// Processes of the harness's own [`worker`](super::worker).
    Processes {
        /// The harness's executable, at a path that every agent has.
        program: PathBuf,
        /// Their working directory.
        directory: PathBuf,
    },
    /// The model workers of the node simulation, which support neither spreading roles over agents nor rollbacks.
    Models,
    /// Python processes that serve `attached_orders.py`.
    Attached,
}

impl Workers {
    /// The order apps that these workers can run.
    pub(super) fn revisions(&self) -> &'static [Revision] {
        match self {
            Workers::Attached => &Revision::ATTACHED,
            Workers::Models => &Revision::ORDERS[..1],
            Workers::Processes { .. } => &Revision::ORDERS,
        }
    }

    /// Retries until the cluster has the app, or finds it invalid.
    pub(crate) async fn deploy(&self, client: &Client, revision: Revision) -> Result<()> {
        let Some(request) = self.deploy_request(revision) else { return Ok(()) };
        while let Err(error) = client.deploy(request.clone()).await {
            if matches!(error, ClientError::Refused { code: tonic::Code::InvalidArgument, .. }) {
                return Err(error).with_context(|| format!("cannot deploy the app `{}`", revision.app));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    pub(super) fn are_attached(&self) -> bool {
        matches!(self, Workers::Attached)
    }

    /// `None` for attached workers, which register their app themselves.
    pub(crate) fn deploy_request(&self, revision: Revision) -> Option<v1::DeployRequest> {
        let (program, directory) = match self {
            Workers::Processes { program, directory } => (program.to_string_lossy(), directory.to_string_lossy()),
            Workers::Models => ("model".into(), "/".into()),
            Workers::Attached => return None,
        };
        let mut command = vec![&*program, "app-worker"];
        command.extend(revision.is_nondeterministic.then_some("--nondeterministic"));
        let chooser = json!({"deterministic": !revision.is_nondeterministic});
        let alone = json!({"hosting": "process"});
        let (protocol, roles) = match revision.program {
            Program::Order => (ORDER_PROTOCOL, json!({"shop": chooser, "bank": {}, "manager": {"external": true}})),
            Program::Receipt => (RECEIPT_PROTOCOL, json!({"clerk": {}, "archive": {}})),
            Program::Relay => (relay::PROTOCOL, json!({"A": {}, "B": chooser, "C": {}})),
            Program::DurableRelay => (relay::PROTOCOL, json!({"A": alone, "B": alone, "C": alone})),
        };
        let mut manifest = json!({
            "name": revision.app,
            "protocol": "app.scr",
            "command": command,
            "roles": roles,
            "spread": revision.is_spread.then_some("host"),
            "durable_messages": revision.program == Program::DurableRelay,
            "max_restarts": 1_000,
            "evict_after_ms": EVICT_AFTER_MS,
            "keep_ms": CENTURY_MS,
        });
        if revision.varies {
            manifest["claim_timeout_ms"] = CLAIM_TIMEOUT_MS.into();
            manifest["on_orphan"] = json!(if revision.is_spread { "pause" } else { "report" });
        }
        Some(v1::DeployRequest {
            manifest: manifest.to_string(),
            sources: [("app.scr".to_owned(), protocol.to_owned())].into(),
            directory: directory.into_owned(),
            ..Default::default()
        })
    }
}
