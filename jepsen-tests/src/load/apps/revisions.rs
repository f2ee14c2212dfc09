//! The apps of the workload. Except for the nondeterministic ones, they use only features of the first release that supports apps.
//!
//! In each round, `shop` chooses an amount, waits for a timer, has `bank` charge it, runs a child that files a receipt, emits the
//! amount as an output, and asks the external `manager` for approval. Its result is the list of amounts. In a varying order, `shop` also
//! reserves and ships items before the charge.

use std::path::PathBuf;

use rekindle_proto::v1;
use rekindle_statemachine::features::{Feature, Level};
use serde::{Deserialize, Serialize};
use serde_json::json;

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
/// The retention time of finished sessions. It is longer than any run, including its clock jumps.
const KEEP_MS: u64 = 100 * 365 * 24 * 3_600_000;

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

/// One app.
#[derive(Clone, Copy, Debug)]
pub struct Revision {
    /// Its name.
    pub app: &'static str,
    /// Whether `shop` draws its amounts outside a step, so that its failure rolls back the charges of `bank`.
    pub is_nondeterministic: bool,
    /// Whether the amount also selects [steps](crate::checkers::apps::PREPARATIONS) of `shop`, which crashes in every other round.
    pub varies: bool,
    is_spread: bool,
}

impl Revision {
    /// The app that the child sessions run.
    pub const RECEIPTS: Revision =
        Revision { app: "receipts", is_nondeterministic: false, varies: false, is_spread: false };
    /// Orders that only take space, and that no checker reads.
    pub const FILLERS: Revision = Revision { app: "fillers", ..Revision::RECEIPTS };
    const ORDERS: [Revision; 6] = [
        Revision { app: "orders", is_nondeterministic: false, varies: false, is_spread: false },
        Revision { app: "spread-orders", is_nondeterministic: false, varies: false, is_spread: true },
        Revision { app: "random-orders", is_nondeterministic: true, varies: false, is_spread: false },
        Revision { app: "spread-random-orders", is_nondeterministic: true, varies: false, is_spread: true },
        Revision { app: "varying-orders", is_nondeterministic: true, varies: true, is_spread: false },
        Revision { app: "spread-varying-orders", is_nondeterministic: true, varies: true, is_spread: true },
    ];
    const ATTACHED: [Revision; 3] = [
        Revision { app: "attached.orders", is_nondeterministic: false, varies: false, is_spread: false },
        Revision { app: "attached.random-orders", is_nondeterministic: true, varies: false, is_spread: false },
        Revision { app: "attached.sync-orders", is_nondeterministic: false, varies: false, is_spread: false },
    ];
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
    /// The order apps that these workers can run at a feature level.
    pub(super) fn revisions(&self, level: Level) -> &'static [Revision] {
        match self {
            _ if !level.has(Feature::Applications) => &[],
            Workers::Attached if level.has(Feature::Grants) => &Revision::ATTACHED,
            Workers::Attached => &[],
            Workers::Models => &Revision::ORDERS[..1],
            Workers::Processes { .. } if level.has(Feature::Ledger) => &Revision::ORDERS,
            Workers::Processes { .. } if level.has(Feature::Extensions) => &Revision::ORDERS[..4],
            Workers::Processes { .. } => &Revision::ORDERS[..2],
        }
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
        let (protocol, roles) = if revision.app == Revision::RECEIPTS.app {
            (RECEIPT_PROTOCOL, json!({"clerk": {}, "archive": {}}))
        } else {
            // Omit `deterministic` unless it is needed, because a release without rollbacks rejects that key.
            let shop = if revision.is_nondeterministic { json!({"deterministic": false}) } else { json!({}) };
            (ORDER_PROTOCOL, json!({"shop": shop, "bank": {}, "manager": {"external": true}}))
        };
        let mut manifest = json!({
            "name": revision.app,
            "protocol": "app.scr",
            "command": command,
            "roles": roles,
            "spread": revision.is_spread.then_some("host"),
            "max_restarts": 1_000,
            "evict_after_ms": EVICT_AFTER_MS,
            "keep_ms": KEEP_MS,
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
