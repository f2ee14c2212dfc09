//! The fields that stored types of applications have gained since feature level 5.
//!
//! Each struct is encoded with field names ([`tagged`](crate::tagged)), so it may gain fields that have a default. Below
//! [`Feature::Extensions`](crate::features::Feature::Extensions), every stored extension has its default value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::children::Refused;
use super::command::Start;
use super::directive::Assignment;
use super::payload::Payload;
use super::reruns::Reruns;
use super::revision::RevisionSpec;
use super::rollback::{AffectedStep, Policy, Rollback, Rollbacks};
use super::saved::Saved;
use super::session::AppSession;
use super::summary::{Details, Summary};
use crate::features::Level;
use crate::ids::{Epoch, Generation, SessionId};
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
pub struct RevisionExtension {
    /// A worker whose event loop is blocked for this long is killed.
    pub stall_timeout_ms: Option<u64>,
    /// By role or family, unless it has the default.
    pub policies: BTreeMap<String, Policy>,
}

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
    /// It began at level 6 or later, so a checkpoint changes its roles' keys only if they have used a key since the last one.
    pub stable_keys: bool,
    /// The last assignment that ended with an eviction.
    pub(super) evicted: Option<Epoch>,
    pub(super) reruns: Reruns,
    pub(super) refused_children: Option<Box<Refused>>,
    pub rollbacks: Option<Box<Rollbacks>>,
    /// Empty between entries.
    #[serde(skip)]
    pub(super) dropped_children: Vec<Generation>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentExtension {
    /// The agent reports only what this level includes.
    pub level: Level,
    /// See [`SessionExtension::stable_keys`].
    pub stable_keys: bool,
    /// The previous assignment ended while every role was waiting.
    pub follows_eviction: bool,
    pub rollbacks: Option<Box<Rollbacks>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedExtension {
    /// See [`SessionExtension::stable_keys`].
    pub stable_keys: bool,
    /// Absent in a copy from before level 6.
    pub rollbacks: Option<Box<Rollbacks>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryExtension {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DetailsExtension {
    pub rollbacks: Vec<Rollback>,
    /// Steps that a rollback has displaced, and that no role has requested again.
    pub orphaned: Vec<AffectedStep>,
}
