//! Apps and their immutable revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, declared_name};
use serde::{Deserialize, Serialize};

use super::blobs::Reference;
use super::command::{AppEffect, AppReply, Refusal};
use super::flow::permits::Limit;
use super::payload::{Payload, read_bytes, write_bytes};
use super::roles::{self, Hosting, ProtocolSource, RoleSettings};
use super::rollback::Policy;
use super::workflows::Workflow;
use super::{ApplyContext, confinement, flow, limits, replication, resources};
use crate::ids::{EntryTime, Generation};
use crate::labels;
use crate::printable::excerpt;
use crate::shared::Shared;

/// The index of the entry that deployed a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionId(pub u64);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// `None` once the app is deleted. The app's record stays until its last session has finished.
    pub latest: Option<RevisionId>,
    /// The number of the newest revision.
    pub deployed: u64,
    /// The newest revision's limit, which applies to the sessions of all revisions.
    pub max_concurrent: Option<u64>,
    pub ticks: BTreeMap<String, LastTick>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastTick {
    /// The time of the last tick, or of the deployment that added the schedule; see also [`LastTick::is_paused`].
    pub at: EntryTime,
    pub session: Option<Generation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Counts from 1 within its app.
    pub number: u64,
    pub deployed: EntryTime,
    #[serde(with = "shared_spec")]
    pub spec: Arc<RevisionSpec>,
}

/// The keys are those of the manifest in `docs/reference/worker-protocol-2.md`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionSpec {
    pub app: String,
    /// The protocol at the app's default sizes. A session may differ: see [`AppSession::network`](super::session::AppSession::network).
    pub network: Shared<Network>,
    /// Empty unless the protocol has families.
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
    /// The label over whose values a session's roles are spread, or [`OVER_HOSTS`](super::spread::OVER_HOSTS).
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub name: String,
    pub cron: String,
    pub timezone: String,
    pub input: Payload,
    /// Whether a tick starts a session while that of the previous tick is unfinished.
    pub overlap: bool,
}

/// Writes a shared spec as the spec itself.
pub(super) mod shared_spec {
    use serde::{Deserializer, Serializer};

    use super::{Arc, Deserialize, RevisionSpec, Serialize};

    pub(in crate::apps) fn serialize<S: Serializer>(spec: &Arc<RevisionSpec>, to: S) -> Result<S::Ok, S::Error> {
        Serialize::serialize(&**spec, to)
    }

    pub(in crate::apps) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<RevisionSpec>, D::Error> {
        Deserialize::deserialize(from).map(Arc::new)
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

    pub fn check(&self) -> Result<(), Refusal> {
        check_name("an app", &self.app)?;
        let invalid = |message: &str| Err(Refusal::Invalid(message.to_owned()));
        let has_workflows = !self.workflows.is_empty();
        if has_workflows {
            self.check_workflows()?;
        } else if !self.scheduled.is_empty() {
            return invalid("a schedule names a workflow, but the app has none");
        } else {
            roles::check(&self.roles, &self.network)?;
            self.roles.iter().try_for_each(resources::check)?;
            confinement::check(self)?;
            replication::check(&self.roles)?;
            self.check_policies()?;
        }
        flow::permits::check(self)?;
        if self.spread.as_ref().is_some_and(|label| label.contains('=') || labels::check(label).is_err()) {
            return invalid("`spread` must be \"host\" or the name of a label, such as \"zone\"");
        }
        if !has_workflows && self.settings(&self.result_role).is_none() {
            return Err(unknown_role(&self.result_role, &self.network.declared()));
        }
        if self.command.is_empty() {
            return invalid("`command` is empty");
        }
        let has_no_process = |role: &RoleSettings| role.hosting == Hosting::Shared { processes: Some(0) };
        if self.max_concurrent == Some(0) || self.roles.iter().any(has_no_process) {
            return invalid("`max_concurrent` and `processes` must be at least 1");
        }
        match &self.code {
            Code::Bundle(bundle) if bundle.len() > limits::BUNDLE_BYTES => {
                let (size, limit) = (bundle.len(), limits::BUNDLE_BYTES);
                return Err(Refusal::Limit(format!("the code bundle has {size} bytes, and the limit is {limit}")));
            }
            Code::Directory(path) if !path.starts_with('/') => {
                return invalid("a revision needs a code bundle or an absolute directory");
            }
            Code::Bundle(_) | Code::Directory(_) | Code::Stored(_) => {}
        }
        if self.schedules.len() > limits::SCHEDULES {
            return Err(Refusal::Limit(format!("an app has at most {} schedules", limits::SCHEDULES)));
        }
        let mut names = BTreeSet::new();
        for schedule in &self.schedules {
            check_name("a schedule", &schedule.name)?;
            schedule.input.check_inline("a schedule's input")?;
            if !names.insert(&schedule.name) {
                return Err(Refusal::Invalid(format!("two schedules are named `{}`", schedule.name)));
            }
        }
        Ok(())
    }
}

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

pub(super) fn check_name(of: &str, name: &str) -> Result<(), Refusal> {
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if (1..=limits::NAME_BYTES).contains(&name.len()) && name.chars().all(allowed) {
        return Ok(());
    }
    let (name, limit) = (excerpt(name, limits::NAME_BYTES), limits::NAME_BYTES);
    Err(Refusal::Invalid(format!("`{name}` cannot name {of}: use 1 to {limit} letters, digits, `-`, `_` or `.`")))
}

pub(super) fn deploy(context: &mut ApplyContext<'_>, spec: &Arc<RevisionSpec>) -> Result<AppReply, Refusal> {
    spec.check()?;
    let previous = context.state.latest(&spec.app);
    if let Some((_, latest)) = previous.filter(|(_, latest)| latest.spec == *spec) {
        return Ok(AppReply::Deployed { revision: latest.number, created: false });
    }
    if context.state.revisions.len() >= limits::REVISIONS {
        return Err(Refusal::Limit(format!(
            "the cluster holds {} revisions, which is the limit; delete an app, or let sessions of old revisions finish",
            limits::REVISIONS
        )));
    }
    let before = context.state.app(&spec.app).cloned().unwrap_or_default();
    // A schedule whose times change starts counting now, so that it does not catch up on ticks from before the change.
    let last_tick = |schedule: &Schedule| {
        let is_same = |old: &Schedule| {
            (&old.name, &old.cron, &old.timezone) == (&schedule.name, &schedule.cron, &schedule.timezone)
        };
        let kept = previous.is_some_and(|(_, latest)| latest.spec.schedules.iter().any(is_same));
        let last = before.ticks.get(&schedule.name).filter(|last| kept || last.is_paused()).copied();
        (schedule.name.clone(), last.unwrap_or(LastTick { at: context.now, session: None }))
    };
    let ticks = spec.schedules.iter().map(last_tick).collect();
    let (id, number) = (RevisionId(context.entry), before.deployed + 1);
    let app = App { latest: Some(id), deployed: number, max_concurrent: spec.max_concurrent, ticks };
    context.state.apps.insert(spec.app.clone(), app);
    context.state.revisions.insert(id, Revision { number, deployed: context.now, spec: Arc::clone(spec) });
    context.effects.push(AppEffect::RevisionsChanged);
    if let Some(old) = before.latest {
        collect(context, old);
    }
    Ok(AppReply::Deployed { revision: number, created: true })
}

pub(super) fn delete_app(context: &mut ApplyContext<'_>, name: &str) -> Result<AppReply, Refusal> {
    let app = context.state.apps.get_mut(&name.to_owned()).ok_or_else(|| unknown_app(name))?;
    let latest = app.latest.take().ok_or_else(|| unknown_app(name))?;
    app.ticks.clear();
    context.effects.push(AppEffect::RevisionsChanged);
    collect(context, latest);
    Ok(AppReply::Done)
}

/// Deletes a revision that is neither the latest nor in use, and a deleted app with its last revision.
pub(super) fn collect(context: &mut ApplyContext<'_>, id: RevisionId) {
    let Some(revision) = context.state.revision(id).filter(|_| context.index.sessions_of(id) == 0) else { return };
    let name = revision.spec.app.clone();
    let latest = context.state.app(&name).and_then(|app| app.latest);
    if latest == Some(id) {
        return;
    }
    context.state.revisions.remove(&id);
    context.effects.push(AppEffect::RevisionsChanged);
    if latest.is_none() && context.state.revisions.values().all(|other| other.spec.app != name) {
        context.state.apps.remove(&name);
    }
}
