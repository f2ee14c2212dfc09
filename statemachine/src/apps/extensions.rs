//! The fields that stored types of applications have gained since feature level 5.
//!
//! Each struct is encoded with field names ([`tagged`](crate::tagged)), so it may gain fields that have a default. Below
//! [`Feature::Extensions`](crate::features::Feature::Extensions), every stored extension has its default value.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::children::Refused;
use super::command::Start;
use super::directive::Assignment;
use super::flow::buckets::{BucketId, Deficit};
use super::flow::permits::Limit;
use super::flow::remnants::Remnant;
use super::flow::{Debounce, Flow, SessionFlow};
use super::inbox::{Delivery, Exchange, Inbox, Wait};
use super::journal::ChildRequest;
use super::payload::Payload;
use super::relocation::Relocations;
use super::reruns::Reruns;
use super::revision::RevisionSpec;
use super::roles::RoleSettings;
use super::rollback::{AffectedStep, Policy, Rollback, Rollbacks};
use super::saved::Saved;
use super::session::AppSession;
use super::summary::{Details, Summary};
use super::timeline::Timeline;
use super::trace::{TraceContext, Traces};
use super::workflows::Workflow;
use crate::features::Level;
use crate::ids::{Epoch, Generation, SessionId};
use crate::shared::SharedMap;
use crate::spec::{ProcessLimits, Secret};
use crate::tagged::extensible;

extensible!(RevisionSpec, app: String);
extensible!(RoleSettings, name: String);
extensible!(Start, app: String);
extensible!(AppSession, id: SessionId);
extensible!(Assignment, id: SessionId);
extensible!(Saved, app: String);
extensible!(Summary, id: SessionId);
extensible!(Details, input: Payload);
extensible!(ChildRequest, app: String);

/// Follows the rest of a snapshot, unless it has its default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppsExtension {
    pub(super) deficits: SharedMap<BucketId, Deficit>,
    pub(super) remnants: SharedMap<Generation, Remnant>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChildExtension {
    pub flow: Flow,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevisionExtension {
    /// JSON schemas of the payloads and inputs, for clients. The state machine does not read them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schemas: String,
    /// A worker whose event loop is blocked for this long is killed.
    pub stall_timeout_ms: Option<u64>,
    /// The recovery policy of each role or family that does not use the default.
    pub policies: BTreeMap<String, Policy>,
    /// In a revision's spec: the spec of each workflow. Empty if the app has only its own protocol.
    pub workflows: BTreeMap<String, Workflow>,
    /// In a revision's spec: the workflow of each schedule that names one.
    pub scheduled: BTreeMap<String, String>,
    /// Its protocol has prompts for external roles, which agents send from level 6 on.
    pub has_prompts: bool,
    /// In a workflow's spec: its name within the app.
    pub workflow: String,
    /// In a workflow's spec: whether it has one role and no protocol.
    pub is_plain: bool,
    /// In a workflow's spec: for each role, the index of its process pool among the revision's roles.
    pub pools: Vec<usize>,
    /// The timeline has no step arguments, message payloads or inputs of children.
    pub omits_arguments: bool,
    pub max_concurrent_per_key: Option<u64>,
    /// `.env` files on the agents' hosts, for secrets whose variable an agent lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub env_files: Vec<String>,
    /// Distinguishes revisions whose code is not in a bundle, so that each gets new worker processes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub build: String,
    /// The limits that steps may name.
    pub limits: BTreeMap<String, Limit>,
    /// The `--apps` prefix of the token that deployed it. Its sessions can start children only of apps with this prefix.
    pub apps: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleExtension {
    /// The resource limits for each of the role's processes, including its descendants.
    pub limits: ProcessLimits,
    /// For each environment variable, where an agent finds the secret's value.
    pub secrets: BTreeMap<String, Secret>,
}

impl RoleExtension {
    pub fn is_empty(&self) -> bool {
        *self == RoleExtension::default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartExtension {
    /// A signal to deliver to the new session, or to the unfinished session that already has the id.
    pub signal: Option<Box<Delivery>>,
    /// Whether the start deletes a finished session that has the id.
    pub reuses_finished: bool,
    pub trace: Option<TraceContext>,
    pub flow: Flow,
    pub debounce: Option<Debounce>,
    /// See [`SessionExtension::apps`].
    pub apps: String,
}

/// Aligned so that it adds exactly its own size to a session's; see [`AppSession::bytes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[repr(align(8))]
pub struct SessionExtension {
    /// The prefix of the apps that it and its descendants may start as children.
    pub apps: String,
    /// The feature level at which it was last assigned, from level 6 on.
    pub level: Level,
    /// Whether the session began at level 6 or later. If so, a checkpoint changes the keys that a role generates, such as step keys, only
    /// if the role has used one since its previous checkpoint.
    pub stable_keys: bool,
    /// The last assignment that ended with an eviction.
    pub(super) evicted: Option<Epoch>,
    pub(super) reruns: Reruns,
    pub(super) refused_children: Option<Box<Refused>>,
    pub rollbacks: Option<Box<Rollbacks>>,
    /// Children that a rollback has dropped and that must be cancelled. Empty between entries.
    #[serde(skip)]
    pub(super) dropped_children: Vec<Generation>,
    /// Empty for the app's own protocol.
    pub workflow: String,
    pub inbox: Option<Box<Inbox>>,
    pub timeline: Timeline,
    pub traces: Option<Box<Traces>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) flow: Option<Box<SessionFlow>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) relocations: Option<Box<Relocations>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentExtension {
    /// The feature level. The agent sends only the kinds of record that this level supports.
    pub level: Level,
    /// See [`SessionExtension::stable_keys`].
    pub stable_keys: bool,
    /// The previous assignment ended while every role was waiting.
    pub follows_eviction: bool,
    pub rollbacks: Option<Box<Rollbacks>>,
    pub workflow: String,
    /// Where callbacks reach the HTTP API; empty if the cluster does not know.
    pub public_url: String,
    pub trace: Option<TraceContext>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedExtension {
    /// See [`SessionExtension::stable_keys`].
    pub stable_keys: bool,
    /// Absent in a copy from before level 6.
    pub rollbacks: Option<Box<Rollbacks>>,
    pub workflow: String,
    pub inbox: Option<Box<Inbox>>,
    pub flow: Flow,
    /// See [`SessionExtension::apps`].
    pub apps: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryExtension {
    pub workflow: String,
    #[serde(skip_serializing_if = "Flow::is_default")]
    pub flow: Flow,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DetailsExtension {
    pub rollbacks: Vec<Rollback>,
    /// Steps that a rollback has displaced, and that no role has requested again.
    pub orphaned: Vec<AffectedStep>,
    pub published: BTreeMap<RoleId, Payload>,
    /// The open questions of roles with code.
    pub waits: Vec<Wait>,
    /// The last requests and replies of a finished session.
    pub exchanges: Vec<Exchange>,
    /// Set only in the history; an unfinished session holds its timeline itself.
    pub timeline: Timeline,
}
