//! A revision with several workflows: each has a [`RevisionSpec`] of its own, which its sessions follow.
//!
//! The revision's own spec then has the code, the schedules and, in place of roles, the process pools that the workflows share. Its
//! protocol is empty. If the app also has a protocol of its own, that is the workflow with the empty name.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::command::Refusal;
use super::payload::{read_bytes, write_bytes};
use super::revision::{Revision, RevisionId, RevisionSpec, unknown_app};
use super::roles::RoleSettings;
use super::session::AppSession;
use super::{Apps, limits};
use crate::bytes;
use crate::printable::excerpt;

/// The pool of the workflows without a protocol.
const SHARED_POOL: &str = "workflows";

/// The spec of one workflow. It keeps its postcard encoding inside an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workflow(pub Arc<RevisionSpec>);

impl Serialize for Workflow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        write_bytes(&bytes::encode(&*self.0).into(), to)
    }
}

impl<'de> Deserialize<'de> for Workflow {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        bytes::decode(&read_bytes(from)?).map(|spec| Workflow(Arc::new(spec))).map_err(de::Error::custom)
    }
}

/// The name by which clients start a workflow: `shop.etl`, or `shop` for the app's own protocol.
pub fn qualified(app: &str, workflow: &str) -> String {
    if workflow.is_empty() { app.to_owned() } else { format!("{app}.{workflow}") }
}

impl RevisionSpec {
    /// The name by which clients start its sessions.
    pub fn name(&self) -> String {
        qualified(&self.app, &self.workflow)
    }

    /// The spec that the sessions of a workflow follow. The empty name stands for the app's own protocol.
    pub fn workflow<'a>(self: &'a Arc<Self>, name: &str) -> Option<&'a Arc<Self>> {
        if self.workflows.is_empty() {
            return name.is_empty().then_some(self);
        }
        self.workflows.get(name).map(|workflow| &workflow.0)
    }

    /// The index among the revision's roles of the pool in which the role with this index runs.
    pub fn pool_of(&self, role: usize) -> usize {
        self.pools.get(role).copied().unwrap_or(role)
    }

    /// Adds a workflow. Its roles share pools with roles of the same name and settings.
    pub fn add_workflow(&mut self, name: String, mut spec: RevisionSpec) {
        for role in &spec.roles {
            // A standby preloads one role, which it identifies by the pool's name.
            let name = if spec.is_plain && role.standby == 0 { SHARED_POOL } else { &role.name };
            let pool = RoleSettings {
                name: name.to_owned(),
                checkpoint_interval_ms: None,
                relies_on: Vec::new(),
                ..role.clone()
            };
            let at = self.roles.iter().position(|other| *other == pool).unwrap_or(self.roles.len());
            self.roles.extend((at == self.roles.len()).then_some(pool));
            spec.pools.push(at);
        }
        spec.workflow.clone_from(&name);
        self.workflows.insert(name, Workflow(Arc::new(spec)));
    }

    pub(super) fn check_workflows(&self) -> Result<(), Refusal> {
        if self.workflows.len() > limits::WORKFLOWS {
            return Err(Refusal::Limit(format!("an app has at most {} workflows", limits::WORKFLOWS)));
        }
        for (name, Workflow(spec)) in &self.workflows {
            if name.len() > limits::NAME_BYTES
                || !name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
            {
                let (name, limit) = (excerpt(name, limits::NAME_BYTES), limits::NAME_BYTES);
                return Err(Refusal::Invalid(format!(
                    "`{name}` cannot name a workflow: use 1 to {limit} letters, digits, `-` or `_`"
                )));
            }
            let has_pools = spec.pools.len() == spec.roles.len() && spec.pools.iter().all(|at| *at < self.roles.len());
            if spec.app != self.app || spec.workflow != *name || !spec.workflows.is_empty() || !has_pools {
                return Err(Refusal::Invalid(format!("workflow `{name}` does not belong to the revision")));
            }
            spec.check()?;
        }
        for schedule in &self.schedules {
            self.choose(self.scheduled.get(&schedule.name).map_or("", String::as_str))?;
        }
        Ok(())
    }

    /// The workflow of this name. Without a name, the app's own protocol or its only workflow.
    fn choose(&self, name: &str) -> Result<&Arc<RevisionSpec>, Refusal> {
        let workflows = &self.workflows;
        let only = || workflows.values().next().filter(|_| name.is_empty() && workflows.len() == 1);
        workflows.get(name).or_else(only).map(|workflow| &workflow.0).ok_or_else(|| self.unknown_workflow(name))
    }

    fn unknown_workflow(&self, name: &str) -> Refusal {
        let known: Vec<_> = self.workflows.values().map(|it| format!("`{}`", it.0.name())).collect();
        let (app, known) = (&self.app, excerpt(&known.join(", "), limits::TEXT_BYTES));
        Refusal::UnknownWorkflow(if name.is_empty() {
            format!("app `{app}` has several workflows\nhint: name one of {known}")
        } else {
            format!("app `{app}` has no workflow `{}`\nhint: it has {known}", excerpt(name, limits::NAME_BYTES))
        })
    }

    /// The spec to which a session moves when it is upgraded to this revision.
    pub fn successor<'a>(self: &'a Arc<Self>, session: &AppSession) -> Result<&'a Arc<Self>, Refusal> {
        let name = &session.workflow;
        self.workflow(name).ok_or_else(|| {
            let lacks = if name.is_empty() { "protocol of its own".to_owned() } else { format!("workflow `{name}`") };
            Refusal::Invalid(format!(
                "session `{}` cannot move to a revision of app `{}` that has no {lacks}\nhint: let it finish on its revision",
                session.id, self.app
            ))
        })
    }
}

impl Revision {
    /// This revision with the spec of a session's workflow.
    pub fn seen_by(&self, session: &AppSession) -> Option<Revision> {
        let spec = Arc::clone(self.spec.workflow(&session.workflow)?);
        Some(Revision { spec, ..self.clone() })
    }
}

impl Apps {
    /// Splits a name such as `shop.etl` into an app and a workflow. An app's own name, which may have dots, takes precedence.
    pub fn split_name<'a>(&self, name: &'a str) -> (&'a str, &'a str) {
        let has_workflows = |app: &str| self.latest(app).is_some_and(|(_, latest)| !latest.spec.workflows.is_empty());
        let parts = name.rsplit_once('.').filter(|(app, _)| self.latest(name).is_none() && has_workflows(app));
        parts.unwrap_or((name, ""))
    }

    /// The latest revision of the app that a start names, and the spec that the session follows.
    pub fn resolve(&self, name: &str) -> Result<(RevisionId, &Arc<RevisionSpec>), Refusal> {
        let (app, workflow) = self.split_name(name);
        let (id, Revision { spec, .. }) = self.latest(app).ok_or_else(|| unknown_app(name))?;
        Ok((id, if spec.workflows.is_empty() { spec } else { spec.choose(workflow)? }))
    }
}
