//! Fetches and caches the timelines of parent sessions, from which a deletion learns which child sessions they have started.

use std::collections::BTreeMap;

use anyhow::Result;
use rekindle_proto::convert::children::Children;
use rekindle_rpc::{Client, ClientError};

/// The timelines that have been read, by the parent's id.
#[derive(Default)]
pub(super) struct Timelines(BTreeMap<String, Children>);

impl Timelines {
    pub(super) async fn of(&mut self, client: &Client, parent: &str) -> Result<&Children> {
        if !self.0.contains_key(parent) {
            let timeline = match client.app_session_timeline(parent).await {
                Err(ClientError::Refused { reason, .. })
                    if reason == "UNKNOWN_SESSION" || reason == "SESSION_ERASED" =>
                {
                    None
                }
                timeline => Some(timeline?),
            };
            self.0.insert(parent.to_owned(), Children::of(timeline));
        }
        Ok(&self.0[parent])
    }
}
