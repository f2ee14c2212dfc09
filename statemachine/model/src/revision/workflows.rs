//! Adds and looks up the workflows of a revision that has several. Each has a [`RevisionSpec`] of its own, which its sessions follow.
//!
//! The revision's own spec then has the code, the schedules and, in place of roles, the process pools that the workflows share. Its
//! protocol is empty. If the app also has a protocol of its own, that is the workflow with the empty name.

use std::sync::Arc;

use crate::limits;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::revision::roles::RoleSettings;
use crate::revision::{RevisionSpec, Workflow};

/// The pool of the workflows without a protocol.
const SHARED_POOL: &str = "workflows";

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

    /// The workflow of this name. Without a name, the app's own protocol or its only workflow.
    pub fn choose(&self, name: &str) -> Result<&Arc<RevisionSpec>, Refusal> {
        let workflows = &self.workflows;
        let is_own = |name: &String| self.attached.as_ref().is_none_or(|attached| !attached.borrowed.contains(name));
        let mut own = workflows.iter().filter(|(name, _)| is_own(name)).map(|(_, workflow)| workflow);
        let only = || own.next().filter(|_| name.is_empty() && own.next().is_none());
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
}

/// The name by which clients start a workflow: `shop.etl`, or `shop` for the app's own protocol.
pub fn qualified(app: &str, workflow: &str) -> String {
    if workflow.is_empty() { app.to_owned() } else { format!("{app}.{workflow}") }
}
