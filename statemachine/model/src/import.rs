//! Defines what a session takes over when it continues a deployment session of a release up to 0.8.0: the request of the client, and
//! the first checkpoint of each role.

pub mod image;

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::split_member;
use rekindle_protocol::recovery::policy::Mode;
use serde::{Deserialize, Serialize};

use crate::encoding::bytes::{self, DecodeError};
use crate::ids::{Epoch, SessionKey};
use crate::interactions::imported_answers::{ImportedAnswer, ImportedQuestion};
use crate::values::payload::Payload;

/// The content type of an encoded [`ImportedCheckpoint`].
pub const CHECKPOINT: &str = "application/x-rekindle-imported-checkpoint";

/// The content type of a state that a worker has provided as a file. Any other state is JSON.
pub const FILE_STATE: &str = "application/octet-stream";

const CHECKPOINT_VERSION: u8 = 1;

/// A client's request to continue a deployment session as a session of its app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRequest {
    /// For each role or family with code, as the deployment file has it now.
    pub modes: BTreeMap<String, RoleMode>,
    /// The content of a snapshot file. With `None`, the request continues the stored session that has its id.
    pub snapshot: Option<StableLine>,
}

/// The settings that determine where a role can resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleMode {
    pub mode: Mode,
    pub fresh_at_borders: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableLine {
    pub image: Image,
    /// In the order of the image's roles.
    pub roles: Vec<StableRole>,
}

impl StableLine {
    /// The size of each family.
    pub fn sizes(&self) -> BTreeMap<String, u16> {
        family_sizes(&self.image.roles)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableRole {
    pub base: Base,
    pub state: Option<Payload>,
    pub steps: Vec<SavedStep>,
}

/// The first checkpoint of an imported role, which the adapter for JSON lines reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedCheckpoint {
    /// The stored session, whose generation the workers keep. A session from a snapshot file has none.
    pub origin: Option<SessionKey>,
    /// The name of the role's state. Unlike its number, the name does not depend on the release that compiled it.
    pub place: String,
    pub role: StableRole,
}

impl ImportedCheckpoint {
    /// The state's bytes come last, so that an agent can append those of a blob to a checkpoint with an empty state.
    pub fn encode(mut self) -> Payload {
        let state = self.role.state.as_mut().map_or_default(|state| std::mem::take(&mut state.data));
        let mut data = bytes::versioned(CHECKPOINT_VERSION, &self);
        data.extend_from_slice(&state);
        Payload { content_type: CHECKPOINT.to_owned(), data: data.into() }
    }

    pub fn decode(data: &[u8]) -> Result<Self, DecodeError> {
        let (found, body) = bytes::split(data)?;
        if found != CHECKPOINT_VERSION {
            return Err(DecodeError::Version { found, known: CHECKPOINT_VERSION });
        }
        let (mut checkpoint, rest) = bytes::decode_first::<Self>(body)?;
        if let Some(state) = &mut checkpoint.role.state {
            state.data = rest.to_vec().into();
        }
        Ok(checkpoint)
    }
}

/// The size of each family that has members among these roles.
pub fn family_sizes<'a>(roles: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, u16> {
    let mut sizes = BTreeMap::<String, u16>::new();
    for (family, _) in roles.into_iter().filter_map(|name| split_member(name)) {
        let size = sizes.entry(family.to_owned()).or_default();
        *size = size.saturating_add(1);
    }
    sizes
}

/// A step that a role began after its checkpoint on the stable line. A session that starts there must not repeat it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStep {
    /// The step's key.
    pub key: String,
    /// Its result as JSON text; `None` if the outcome is unknown.
    pub result: Option<Vec<u8>>,
}

/// The revision of a stored session. Those of apps count from 1.
pub const NO_REVISION: u64 = 0;

/// What the new session takes over besides its journals.
pub struct Carryover {
    pub roles: Vec<CarriedRole>,
    /// No earlier incarnation is higher. An agent numbers a role's incarnations from its assignment's epoch on.
    pub epoch: Epoch,
    /// The reason of a pause, which only an operator may end.
    pub pause: Option<String>,
}

pub struct CarriedRole {
    /// The number of outputs that the limit on unread outputs has deleted.
    pub deleted_outputs: u64,
    /// The later outputs, up to the role's checkpoint.
    pub outputs: Vec<Payload>,
    pub answers: CarriedAnswers,
}

#[derive(Default)]
pub struct CarriedAnswers {
    /// They follow no question past the line.
    pub due: Vec<ImportedAnswer>,
    pub held: VecDeque<ImportedQuestion>,
    /// The number of answers that cannot be matched with their questions.
    pub withdrawn: usize,
}
