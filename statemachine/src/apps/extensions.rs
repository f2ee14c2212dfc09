//! The fields that stored types of applications have gained since feature level 5.
//!
//! Each struct is encoded with field names ([`tagged`](crate::tagged)), so it may gain fields that have a default. Below
//! [`Feature::Extensions`](crate::features::Feature::Extensions), every stored extension has its default value.

use serde::{Deserialize, Serialize};

use super::command::Start;
use super::directive::Assignment;
use super::payload::Payload;
use super::revision::RevisionSpec;
use super::saved::Saved;
use super::session::AppSession;
use super::summary::{Details, Summary};
use crate::features::Level;
use crate::ids::SessionId;
use crate::tagged::extensible;

extensible!(RevisionSpec, app: String);
extensible!(Start, app: String);
extensible!(AppSession, id: SessionId);
extensible!(Assignment, id: SessionId);
extensible!(Saved, app: String);
extensible!(Summary, id: SessionId);
extensible!(Details, input: Payload);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevisionExtension {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartExtension {}

/// Aligned so that it adds exactly its own size to a session's; see [`AppSession::bytes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[repr(align(8))]
pub struct SessionExtension {
    /// The feature level at which it was last assigned, from level 6 on.
    pub level: Level,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentExtension {
    /// The agent reports only what this level includes.
    pub level: Level,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedExtension {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryExtension {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DetailsExtension {}
