//! Reads the file that `session snapshot` of releases up to 0.8.0 wrote for a deployment session. Its large states are
//! in the directory `FILE.states`, each under its hash.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use blake3::Hash;
use rekindle_files::Links;
use rekindle_model::import::image::protocol_id;
use rekindle_model::import::{FILE_STATE, SavedStep, StableLine, StableRole, family_sizes};
use rekindle_model::limits::{BLOB_BYTES, VALUE_BYTES};
use rekindle_model::values::payload::{JSON, Payload};
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Image, StateId};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::deployment::DeploymentFile;
use crate::protocols;
use crate::terminal::output::shown;

/// Format 2 added large states, and format 3 steps.
const FORMATS: std::ops::RangeInclusive<u32> = 1..=3;
/// Enough for a 64 KiB checkpoint for each of the maximum number of roles, plus a margin.
const MAX_FILE_BYTES: u64 = 128 << 20;
/// All large states travel in one request, with the rest of the snapshot.
const STATE_BYTES: u64 = (BLOB_BYTES - VALUE_BYTES) as u64;

#[derive(Deserialize)]
struct File {
    rekindle_snapshot: u32,
    protocol: String,
    roles: BTreeMap<String, Role>,
}

#[derive(Deserialize)]
struct Role {
    position: u64,
    #[serde(default)]
    state: Option<u32>,
    border: u64,
    #[serde(default)]
    sent: BTreeMap<String, u64>,
    #[serde(default)]
    received: BTreeMap<String, u64>,
    #[serde(default, deserialize_with = "present")]
    checkpoint: Option<Box<RawValue>>,
    #[serde(default)]
    large_checkpoint: Option<LargeState>,
    /// The steps that began after `position`, by key.
    #[serde(default)]
    steps: BTreeMap<String, Step>,
}

#[derive(Deserialize)]
struct Step {
    /// Missing if the outcome is unknown.
    #[serde(default, deserialize_with = "present")]
    result: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct LargeState {
    bytes: u64,
    /// In hex.
    blake3: String,
    /// The worker provided it as a file, not as JSON.
    is_file: bool,
}

/// Deserializes `null` as `Some`, because it is a valid value and differs from a missing field.
fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(value).map(Some)
}

/// Whether the path is that of such a file, and not of an app session's snapshot.
pub fn is_snapshot(path: &Path) -> bool {
    #[derive(Deserialize)]
    struct Head {
        rekindle_snapshot: Option<IgnoredAny>,
    }
    // Reading a pipe would consume it.
    let text = path.is_file().then(|| rekindle_files::read_text(path, MAX_FILE_BYTES, Links::Followed).ok()).flatten();
    text.and_then(|text| serde_json::from_str::<Head>(&text).ok()).is_some_and(|head| head.rekindle_snapshot.is_some())
}

/// The snapshot has only the id of its protocol, so that is compiled from the deployment file in `directory`.
pub(super) fn read(path: &Path, deployment: &DeploymentFile, directory: &Path) -> Result<StableLine> {
    let name = path.display();
    let text = rekindle_files::read_text(path, MAX_FILE_BYTES, Links::Followed);
    let text = text.with_context(|| format!("cannot read the snapshot {name}"))?;
    let file: File = serde_json::from_str(&text).with_context(|| format!("the snapshot {name} is damaged"))?;
    let found = file.rekindle_snapshot;
    ensure!(FORMATS.contains(&found), "{name} has format {found}, and this release reads 1 to {}", FORMATS.end());
    let program = deployment.program(directory, &family_sizes(file.roles.keys()))?;
    let image = program.compile(deployment.name.as_deref()).map_err(protocols::invalid)?;
    let id = protocol_id(&image);
    ensure!(file.protocol == id.0, "the snapshot is a session of protocol `{}`, not of `{id}`", shown(&file.protocol));
    let large = file.roles.values().filter_map(|role| role.large_checkpoint.as_ref());
    let bytes = large.fold(0, |sum: u64, state| sum.saturating_add(state.bytes));
    ensure!(bytes <= STATE_BYTES, "{name} has {bytes} bytes of states, and the limit is {} MiB", STATE_BYTES >> 20);
    let states = path.with_added_extension("states");
    let role = |role: &String| {
        let saved = file.roles.get(role).context("it is missing").and_then(|saved| saved.convert(&image, &states));
        saved.with_context(|| format!("role `{role}` in {name}"))
    };
    let roles = image.roles.iter().map(role).collect::<Result<_>>()?;
    Ok(StableLine { image, roles })
}

impl Role {
    fn convert(&self, image: &Image, states: &Path) -> Result<StableRole> {
        let counts = |by_name: &BTreeMap<String, u64>| -> Result<Counts> {
            let peer = |name: &str| image.role(name).with_context(|| format!("there is no role `{}`", shown(name)));
            by_name.iter().map(|(name, count)| Ok((peer(name)?, *count))).collect()
        };
        let base = Base {
            position: self.position,
            state: self.state.map(StateId),
            sent: counts(&self.sent)?,
            received: counts(&self.received)?,
            border: self.border,
        };
        let state = match &self.large_checkpoint {
            Some(large) => Some(large.read(states)?),
            None => self.checkpoint.as_ref().map(|json| Payload::json(json.get())),
        };
        let steps = self.steps.iter().map(|(key, step)| SavedStep {
            key: key.clone(),
            result: step.result.as_ref().map(|json| json.get().as_bytes().to_vec()),
        });
        Ok(StableRole { base, state, steps: steps.collect() })
    }
}

impl LargeState {
    fn read(&self, directory: &Path) -> Result<Payload> {
        let hash = Hash::from_hex(&self.blake3).context("`blake3` is not a valid hash")?;
        let path = directory.join(hash.to_string());
        let data = rekindle_files::read(&path, self.bytes, Links::Refused);
        let data = data.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(blake3::hash(&data) == hash, "{} is damaged", path.display());
        let content_type = if self.is_file { FILE_STATE } else { JSON };
        Ok(Payload { content_type: content_type.to_owned(), data: data.into() })
    }
}
