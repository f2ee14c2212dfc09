//! Defines the stored record of an app and of its revisions, the immutable definitions that its sessions follow.

pub mod attached;
mod confinement;
mod outline;
pub mod recovery_table;
mod replication;
pub mod resources;
pub mod roles;
pub mod rollout;
pub mod schedules;
pub mod validation;
pub mod widening;
pub mod workflows;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, declared_name};
use serde::{Deserialize, Serialize};

use self::recovery_table::RecoveryTable;
use self::roles::{Hosting, ProtocolSource, RoleSettings};
use self::schedules::ScheduleTable;
use crate::ids::EntryTime;
use crate::interactions::permits::Limit;
use crate::limits;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::shared::Shared;
use crate::values::blobs::Reference;
use crate::values::payload::{Payload, read_bytes, write_bytes};

/// How long a session waits before it leaves its agent, unless its app says otherwise.
pub const DEFAULT_EVICT_AFTER_MS: u64 = 1_000;

/// The index of the entry that deployed a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionId(pub u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct App {
    /// `None` once the app is deleted. The app's record stays until its last session has finished.
    pub latest: Option<RevisionId>,
    /// The number of the newest revision.
    pub deployed: u64,
    /// The newest revision's limit, which applies to the sessions of all revisions.
    pub max_concurrent: Option<u64>,
    pub schedules: ScheduleTable,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Counts from 1 within its app.
    pub number: u64,
    pub deployed: EntryTime,
    #[serde(with = "crate::encoding::arc")]
    pub spec: Arc<RevisionSpec>,
}

/// The keys are those of the manifest in `agent/wire/README.md`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent settings of the manifest")]
pub struct RevisionSpec {
    pub app: String,
    /// The protocol at the app's default sizes. A session may differ: see [`Session::network`](crate::session::Session::network).
    pub network: Shared<Network>,
    /// Empty unless the protocol has families or patches.
    pub source: ProtocolSource,
    /// Families without a default size, for which each start must give one.
    pub needs_sizes: Vec<String>,
    /// One for each role or family, in the order of their declaration.
    pub roles: Vec<RoleSettings>,
    /// The role whose return value is the result.
    pub result_role: String,
    pub code: Code,
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub timeout_ms: Option<u64>,
    pub keep_ms: u64,
    pub max_concurrent: Option<u64>,
    pub max_queued: u64,
    pub max_restarts: u32,
    pub evict_after_ms: Option<u64>,
    pub abort_timeout_ms: u64,
    pub durable_messages: bool,
    /// The label over whose values a session's roles are spread, or [`OVER_HOSTS`](crate::session::placement::OVER_HOSTS).
    pub spread: Option<String>,
    pub schedules: Vec<Schedule>,
    /// JSON schemas of the payloads and inputs, for clients. The state machine does not read them.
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
    pub env_files: Vec<String>,
    /// Distinguishes revisions whose code is not in a bundle, so that each gets new worker processes.
    pub build: String,
    /// The limits that steps may name.
    pub limits: BTreeMap<String, Limit>,
    /// The `--apps` prefix of the token that deployed it. Its sessions can start children only of apps with this prefix.
    pub apps: String,
    /// That token's `--sessions` prefix, from feature level 10 on. Its sessions can signal only their children, and those with it.
    pub sessions: String,
    /// Every discrepancy after a rollback pauses the session. Otherwise most are accepted and reported.
    pub pauses_on_orphan: bool,
    /// How long a request that would be a discrepancy waits for the claims of other tasks and roles.
    pub claim_timeout_ms: Option<u64>,
    /// See [`RevisionSpec::takeover_ms`].
    pub takeover_ms: Option<u64>,
    /// The number of superseded checkpoints that a session keeps for repairs and forks. At 0, it keeps one small copy, for repairs only.
    pub kept_checkpoints: u32,
    /// The app has asked for 0, so not even that copy is kept. Both apply from feature level 10 on.
    pub keeps_no_checkpoints: bool,
    /// A role may see a step's outcome before it is durable.
    pub is_pipelined: bool,
    /// The table of `network`. `None` if the revision was deployed below feature level 7.
    pub recovery_table: Option<RecoveryTable>,
    /// Set if its roles run in [`attached`] workers. `code` and `command` then have no meaning.
    pub attached: Option<Attached>,
    /// Its sessions can start children only of its own app.
    pub confines_children: bool,
    /// A role that has used up its restart budget gets two [wider](widening) recoveries before the session pauses.
    pub widens: bool,
    /// Every failure takes all roles back to the stable line.
    pub restarts_all: bool,
    /// The version of uploaded code; see [`Revision::version`].
    pub version: String,
}

impl Revision {
    /// The name by which operators release it. Code that has been deployed without a version is named after its revision.
    pub fn version(&self) -> Cow<'_, str> {
        match &self.spec.attached {
            Some(attached) => Cow::Borrowed(&attached.version),
            None if self.spec.version.is_empty() => Cow::Owned(format!("revision-{}", self.number)),
            None => Cow::Borrowed(&self.spec.version),
        }
    }
}

impl RevisionSpec {
    /// The settings of a role, or of a member's family.
    pub fn settings(&self, role: &str) -> Option<&RoleSettings> {
        self.roles.iter().find(|settings| settings.name == declared_name(role))
    }

    /// Whether every agent keeps processes loaded for it.
    pub fn has_standby(&self) -> bool {
        self.roles.iter().any(|role| role.standby > 0)
    }

    /// Whether its sessions have placement constraints, so that the least loaded agent may not do.
    pub fn constrains_placement(&self) -> bool {
        self.spread.is_some() || self.roles.iter().any(|role| !role.resources.is_empty() || !role.labels.is_empty())
    }

    pub fn external_roles(&self) -> Vec<String> {
        self.roles.iter().filter(|role| role.hosting == Hosting::External).map(|role| role.name.clone()).collect()
    }

    pub fn is_external(&self, role: &str) -> bool {
        self.settings(role).is_some_and(|settings| settings.hosting == Hosting::External)
    }

    /// The role whose return value is the result; of a family, the first member.
    pub fn result_role_in(&self, network: &Network) -> RoleId {
        let member = || network.family(&self.result_role)?.members.first().copied();
        member().or_else(|| network.role(&self.result_role)).unwrap_or(RoleId(0))
    }

    pub fn missing_size(&self, family: &str) -> Refusal {
        Refusal::Invalid(format!(
            "family `{family}` of app `{}` has no size\nhint: pass `--size {family}=N` or `sizes=`, or declare the role with `count=N`",
            self.name()
        ))
    }

    /// Like [`RevisionSpec::missing_size`], but if the family's service does not lead the app, explains that its `count` has no effect.
    pub fn missing_size_with_services(&self, family: &str) -> Refusal {
        if !self.has_several_services() || self.version_of(family).is_some() {
            return self.missing_size(family);
        }
        Refusal::Invalid(format!(
            "family `{family}` of app `{}` has no size, and a `count` applies only in the leading service\n\
             hint: write the size in the protocol, as in `role {family}[3]`, or pass `--size {family}=N` or `sizes=`",
            self.name()
        ))
    }

    /// The recovery policy of a role, or of a member's family.
    pub fn policy(&self, role: &str) -> Policy {
        Policy::of(&self.policies, role)
    }

    /// Whether the protocol of the app, or of one of its workflows, has a `patch` block.
    pub fn has_patches(&self) -> bool {
        self.protocols().any(|spec| !spec.network.patches.is_empty())
    }

    pub fn has_nondeterministic_role(&self) -> bool {
        self.policies.values().any(|policy| *policy == Policy::Checkpoint)
    }

    /// The empty name stands for the app's only schedule.
    pub fn schedule(&self, name: &str) -> Result<&Schedule, Refusal> {
        let is_meant = |schedule: &&Schedule| schedule.name == name || (name.is_empty() && self.schedules.len() == 1);
        self.schedules.iter().find(is_meant).ok_or_else(|| {
            let known = self.schedules.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ");
            let (app, name) = (&self.app, excerpt(name, limits::NAME_BYTES));
            Refusal::Invalid(match (known.is_empty(), name.is_empty()) {
                (true, _) => format!("app `{app}` has no schedule"),
                (_, true) => format!("app `{app}` has several schedules\nhint: name one of {known}"),
                _ => format!("app `{app}` has no schedule `{name}`; its schedules are {known}"),
            })
        })
    }

    /// The workflow that a schedule starts. Empty for the app's own protocol.
    pub fn workflow_of(&self, schedule: &Schedule) -> &str {
        self.scheduled.get(&schedule.name).or_else(|| self.workflows.keys().next()).map_or("", String::as_str)
    }

    /// Whether the workers of its sessions on other agents can outlive the home agent. Voting copies are restarted instead.
    pub fn survives_its_home(&self) -> bool {
        self.spread.is_some() && self.roles.iter().all(|role| role.replicas.is_none_or(|copies| copies < 2))
    }
}

#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub enum Code {
    /// A gzip-compressed tar archive.
    Bundle(#[serde(serialize_with = "write_bytes", deserialize_with = "read_bytes")] Bytes),
    /// An absolute path that exists on every agent.
    Directory(String),
    /// An archive that is too large for the log.
    Stored(Reference),
}

impl Default for Code {
    fn default() -> Self {
        Code::Directory(String::new())
    }
}

/// Compares by content, because each upload has its own name in the blob store.
impl PartialEq for Code {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Code::Bundle(one), Code::Bundle(other)) => one == other,
            (Code::Directory(one), Code::Directory(other)) => one == other,
            (Code::Stored(one), Code::Stored(other)) => one.hash == other.hash,
            _ => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub name: String,
    pub cron: String,
    pub timezone: String,
    pub input: Payload,
    /// Whether a tick starts a session while that of the previous tick is unfinished.
    pub overlap: bool,
    /// A tick that has not begun to run this long after its time is skipped.
    pub max_late_ms: Option<u64>,
}

impl Schedule {
    pub fn has_same_times(&self, other: &Schedule) -> bool {
        (&self.cron, &self.timezone) == (&other.cron, &other.timezone)
    }
}

/// What a revision requires of attached workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attached {
    pub version: String,
    /// The roles of the leading service; empty if it has all.
    pub roles: BTreeSet<String>,
    /// A digest of that service's version, roles and manifest.
    pub manifest: u64,
    /// For each role or family with code, a digest of its workflow, name and state machine.
    pub machines: BTreeMap<String, u64>,
    /// For each role, those whose failure may roll it back.
    pub rolled_back_by: BTreeMap<String, BTreeSet<String>>,
    /// A call of `app.run` has registered it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_from_run: bool,
    /// In a revision's spec: the workflows that it has taken from other revisions, whose workers run them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub borrowed: BTreeSet<String>,
    /// Only in a copy for the check of one service's release: that service's worker, and the roles that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub candidate: Option<(attached::CandidateId, BTreeSet<String>)>,
}

/// How a role recovers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Policy {
    /// The role replays its journal, and a divergence pauses the session.
    #[default]
    Replay,
    /// The role replays its journal, and a divergence rolls its dependants back.
    ReplayOrRollBack,
    /// It is not deterministic, and resumes at a checkpoint.
    Checkpoint,
}

/// The spec of one workflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workflow(pub Arc<RevisionSpec>);

pub fn unknown_role<S: std::borrow::Borrow<str>>(name: &str, roles: &[S]) -> Refusal {
    let family = declared_name(name);
    let members = roles.iter().map(S::borrow).filter(|role| *role != family && declared_name(role) == family).count();
    let mut declared: Vec<&str> = roles.iter().map(|role| declared_name(role.borrow())).collect();
    declared.dedup();
    let (name, roles) = (excerpt(name, limits::NAME_BYTES), excerpt(&declared.join(", "), limits::KEY_BYTES));
    if members > 0 {
        return Refusal::Invalid(format!(
            "`{name}` is not a member of the family `{family}`: name one of `{family}[1]` to `{family}[{members}]`"
        ));
    }
    Refusal::Invalid(format!("the protocol has no role `{name}`; its roles are {roles}"))
}

pub fn unknown_app(name: &str) -> Refusal {
    Refusal::UnknownApp(excerpt(name, limits::NAME_BYTES))
}

pub fn find_role(network: &Network, name: &str) -> Result<RoleId, Refusal> {
    let names = || network.roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>();
    network.role(name).ok_or_else(|| unknown_role(name, &names()))
}
