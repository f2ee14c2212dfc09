//! A session's state at its stable line, as a human-readable file. States that are too large for the log are stored
//! beside it.

mod states;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rekindle_blobs::BlobStore;
use rekindle_files::Links;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_statemachine::saved::BlobName;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use self::states::{LargeState, StatesDirectory};

/// The format of a file that has all states in it.
const INLINE_FORMAT: u32 = 1;
/// The format of a file whose large states are stored next to it. The higher number makes older releases reject the file instead of
/// starting without those states.
const LARGE_STATES_FORMAT: u32 = 2;
/// The format of a file with steps. Older releases must reject it, because ignoring the steps would repeat their side effects.
const STEPS_FORMAT: u32 = 3;
/// Enough for a 64 KiB checkpoint for each of the maximum number of roles, plus a margin.
const MAX_FILE_BYTES: u64 = 128 << 20;

#[derive(Serialize, Deserialize)]
struct File {
    /// Version of this format.
    rekindle_snapshot: u32,
    session: String,
    generation: u64,
    protocol: String,
    roles: BTreeMap<String, Role>,
}

#[derive(Serialize, Deserialize)]
struct Role {
    position: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state: Option<u32>,
    border: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sent: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    received: BTreeMap<String, u64>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    checkpoint: Option<Box<RawValue>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    large_checkpoint: Option<LargeState>,
    /// Steps begun after `position`, by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    steps: BTreeMap<String, Step>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    /// Missing if the outcome is unknown.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    result: Option<Box<RawValue>>,
}

/// Deserializes `null` as `Some`, because it is a valid value and differs from a missing field.
fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(value).map(Some)
}

/// Writes a snapshot, replacing an existing one atomically. `blobs` is the agents' blob store, needed if a role has a
/// large state.
pub async fn write(saved: &v1::SavedSession, path: &Path, blobs: Option<&str>) -> Result<()> {
    let (file, states) = (File::new(saved)?, StatesDirectory::beside(path));
    if let Some(store) = file.store(blobs)? {
        states.download(&store, saved).await?;
    }
    let text = serde_json::to_string_pretty(&file)?;
    rekindle_files::rewrite(path, &text, rekindle_files::UserFile::Output)
        .with_context(|| format!("cannot write {}", path.display()))?;
    states.keep_only(file.large().map(|(_, large)| large))
}

/// A snapshot that [`write`] wrote, from which a session can start.
pub struct Snapshot {
    file: File,
    states: StatesDirectory,
}

impl Snapshot {
    /// Reads a snapshot, and verifies its large states.
    pub fn read(path: &Path) -> Result<Self> {
        let text = rekindle_files::read_text(path, MAX_FILE_BYTES, Links::Followed);
        let text = text.with_context(|| format!("cannot read the snapshot {}", path.display()))?;
        ensure!(
            !text
                .trim_start_matches(|it: char| it == '{' || it.is_whitespace())
                .starts_with("\"rekindle_app_snapshot\""),
            "{} is the snapshot of an app session\nhint: start it with `rekindle session start --app NAME --from FILE`",
            path.display()
        );
        let file: File =
            serde_json::from_str(&text).with_context(|| format!("{} is not a session snapshot", path.display()))?;
        let found = file.rekindle_snapshot;
        ensure!(
            (INLINE_FORMAT..=STEPS_FORMAT).contains(&found),
            "{} has format {found}, this release reads {INLINE_FORMAT} to {STEPS_FORMAT}",
            path.display()
        );
        let states = StatesDirectory::beside(path);
        for (role, large) in file.large() {
            states.check(large).with_context(|| format!("the state of role `{role}` in {}", path.display()))?;
        }
        Ok(Snapshot { file, states })
    }

    /// Starts a session from the snapshot. `blobs` is the agents' blob store. An interrupted call can be repeated.
    pub async fn start(
        &self,
        client: &Client,
        request: v1::StartSessionRequest,
        blobs: Option<&str>,
    ) -> Result<v1::StartSessionReply> {
        let store = self.file.store(blobs)?;
        let id = match &store {
            Some(store) => store.id().await?.0,
            None => 0,
        };
        let (session, from) = (request.session.clone(), self.file.beginning(id)?);
        let started = client.start_session(v1::StartSessionRequest { from: Some(from.clone()), ..request }).await?;
        if let Some(store) = store {
            self.states.upload(&store, &from, &client.get_saved_session(&session).await?).await?;
        }
        Ok(started)
    }
}

impl File {
    fn new(saved: &v1::SavedSession) -> Result<Self> {
        let role = |role: &v1::SavedRole| {
            let counts = |counts: &HashMap<String, u64>| counts.clone().into_iter().collect();
            let checkpoint = role.checkpoint.clone().map(RawValue::from_string).transpose();
            let step = |step: &v1::SavedStep| {
                let result = step.result.clone().map(RawValue::from_string).transpose();
                let result =
                    result.with_context(|| format!("the result of a step of role {} is not JSON", role.role))?;
                Ok((step.key.clone(), Step { result }))
            };
            let known = Role {
                steps: role.steps.iter().map(step).collect::<Result<_>>()?,
                position: role.position,
                state: role.state,
                border: role.border,
                sent: counts(&role.sent),
                received: counts(&role.received),
                checkpoint: checkpoint.with_context(|| format!("the checkpoint of role {} is not JSON", role.role))?,
                large_checkpoint: role.blob.as_ref().map(LargeState::of).transpose()?,
            };
            Ok((role.role.clone(), known))
        };
        Ok(File {
            rekindle_snapshot: if saved.roles.iter().any(|role| !role.steps.is_empty()) {
                STEPS_FORMAT
            } else if saved.roles.iter().any(|role| role.blob.is_some()) {
                LARGE_STATES_FORMAT
            } else {
                INLINE_FORMAT
            },
            session: saved.session.clone(),
            generation: saved.generation,
            protocol: saved.protocol_id.clone(),
            roles: saved.roles.iter().map(role).collect::<Result<_>>()?,
        })
    }

    /// The roles that have large states.
    fn large(&self) -> impl Iterator<Item = (&str, &LargeState)> {
        self.roles.iter().filter_map(|(name, role)| Some((name.as_str(), role.large_checkpoint.as_ref()?)))
    }

    /// The store, if any role needs one.
    fn store(&self, url: Option<&str>) -> Result<Option<BlobStore>> {
        let Some((role, large)) = self.large().next() else { return Ok(None) };
        let url = url.with_context(|| {
            format!(
                "the state of role `{role}`, {} bytes, needs a blob store\n\
                 hint: pass --blobs with the URL of the agents' store, as reachable from this host",
                large.bytes
            )
        })?;
        Ok(Some(BlobStore::open(url)?))
    }

    /// The initial state for a session whose large states will be in the store with this id.
    fn beginning(&self, store: u64) -> Result<v1::SavedSession> {
        let role = |(name, role): (&String, &Role)| {
            let blob = role.large_checkpoint.as_ref();
            let step = |(key, step): (&String, &Step)| v1::SavedStep {
                key: key.clone(),
                result: step.result.as_ref().map(|json| json.get().to_owned()),
            };
            Ok(v1::SavedRole {
                steps: role.steps.iter().map(step).collect(),
                role: name.clone(),
                position: role.position,
                state: role.state,
                border: role.border,
                sent: role.sent.clone().into_iter().collect(),
                received: role.received.clone().into_iter().collect(),
                checkpoint: role.checkpoint.as_ref().map(|json| json.get().to_owned()),
                blob: blob.map(|large| large.as_blob(store, BlobName::initial(role.position))).transpose()?,
            })
        };
        Ok(v1::SavedSession {
            session: self.session.clone(),
            generation: self.generation,
            protocol_id: self.protocol.clone(),
            roles: self.roles.iter().map(role).collect::<Result<_>>()?,
            cluster: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_and_raise_the_format_version() {
        let step = |(key, result): (&str, Option<&str>)| v1::SavedStep {
            key: key.to_owned(),
            result: result.map(str::to_owned),
        };
        let steps = [("charged", Some("7")), ("in doubt", None), ("sent", Some("null"))].map(step).into();
        let role = v1::SavedRole { role: "A".to_owned(), steps, ..Default::default() };
        let saved = v1::SavedSession { roles: vec![role], ..Default::default() };
        let text = serde_json::to_string(&File::new(&saved).expect("JSON")).expect("text");
        let file: File = serde_json::from_str(&text).expect("a file");
        assert_eq!((file.rekindle_snapshot, file.beginning(0).expect("whole")), (STEPS_FORMAT, saved));
    }

    #[test]
    fn a_state_is_read_back_as_it_was_saved() {
        for checkpoint in [None, Some("null"), Some("{\"count\":1}")] {
            let checkpoint = checkpoint.map(str::to_owned);
            let role = v1::SavedRole { role: "A".to_owned(), position: 2, checkpoint, ..Default::default() };
            let saved = v1::SavedSession { roles: vec![role], ..Default::default() };
            let text = serde_json::to_string(&File::new(&saved).expect("JSON")).expect("text");
            assert_eq!(serde_json::from_str::<File>(&text).expect("a file").beginning(0).expect("whole"), saved);
        }
    }
}
