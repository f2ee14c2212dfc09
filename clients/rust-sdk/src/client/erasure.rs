//! Implements `Client::erase`, which asks the cluster to remove sessions' stored values. The leader selects them, and writes the receipt.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::models::time;
use super::routing::Attempts;
use super::{Client, v1};
use crate::error::Error;
use crate::payload::milliseconds;

/// What [`Client::erase`] erases. It needs either labels or ids.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Erase(v1::AppEraseRequest);

impl Erase {
    /// Selects the sessions with this label. With several, a session must have all.
    pub fn label(mut self, name: &str, value: &str) -> Self {
        self.0.labels.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Selects this session. Repeat it for several.
    pub fn id(mut self, id: &str) -> Self {
        self.0.ids.push(id.to_owned());
        self
    }

    /// Terminates the unfinished sessions, without their compensations.
    pub fn terminate(mut self) -> Self {
        self.0.terminate = true;
        self
    }

    /// Only returns the receipt.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }

    /// How long to wait for the confirmations. Default: two minutes.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.0.wait_ms = milliseconds(wait).max(1);
        self
    }
}

/// The receipt of [`Client::erase`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erasure {
    /// The ids of the erased sessions. A repeated erasure by label lists none, because they have lost their labels.
    pub sessions: Vec<String>,
    /// The deleted schedules, as `APP/NAME`.
    pub schedules: Vec<String>,
    /// Nothing has changed.
    pub dry_run: bool,
    /// Whether every node and blob store has removed the values. If not, repeat the call.
    pub confirmed: bool,
    /// When the last of them confirmed.
    pub confirmed_at: Option<SystemTime>,
    /// Those that have not confirmed.
    pub unconfirmed: Vec<String>,
    /// The related sessions that stay, each with a description of the values that it has.
    pub copies: BTreeMap<String, String>,
    /// Those of them that may be descendants from before feature level 11. Check each, and erase it by its id.
    pub left: Vec<String>,
    /// Where else the values may be, such as backups.
    pub out_of_reach: Vec<String>,
    /// For example, that no session has the labels.
    pub warnings: Vec<String>,
}

impl Client {
    /// Removes the values of sessions, with their children, forks and earlier runs, from every node and blob store. It needs the
    /// permission `admin`. The ids stay in use.
    ///
    /// # Errors
    /// `Invalid` without a label or an id. `SessionLives` if a session is unfinished, unless it may be [terminated](Erase::terminate).
    /// Nothing has changed then.
    pub async fn erase(&self, Erase(request): Erase) -> Result<Erasure, Error> {
        let mut reply = self.send_erasure(v1::AppEraseRequest { dry_run: true, ..request.clone() }).await?;
        if !request.dry_run {
            // With the plan, a retry finds the sessions that have already lost their labels.
            reply = self.send_erasure(v1::AppEraseRequest { continued: Some(reply), ..request }).await?;
        }
        Ok(Erasure {
            sessions: reply.sessions.into_iter().map(|session| session.id).collect(),
            schedules: reply.schedules,
            dry_run: reply.dry_run,
            confirmed: reply.confirmed,
            confirmed_at: reply.confirmed.then(|| time(reply.confirmed_ms)),
            unconfirmed: reply.unconfirmed,
            copies: reply.copies.into_iter().collect(),
            left: reply.left,
            out_of_reach: reply.out_of_reach,
            warnings: reply.warnings,
        })
    }

    async fn send_erasure(&self, request: v1::AppEraseRequest) -> Result<v1::AppErasure, Error> {
        Attempts::waiting(&self.router).call(&request, |mut api, it| async move { api.erase(it).await }).await
    }
}
