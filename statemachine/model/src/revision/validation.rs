//! Validates an app's definition when it is deployed, such as its roles, protocol, schedules and limits, and rejects one that cannot run.

use std::collections::BTreeSet;

use rekindle_protocol::network::{Network, Participant, declared_name};

use super::{confinement, replication};
use crate::cluster::labels;
use crate::interactions::permits::{Limit, Rate};
use crate::limits;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::revision::attached::Service;
use crate::revision::resources::check_amount;
use crate::revision::roles::{Hosting, RoleSettings, check_size};
use crate::revision::{Code, Policy, RevisionSpec, Schedule, Workflow, unknown_role};

impl RevisionSpec {
    pub fn check(&self) -> Result<(), Refusal> {
        check_name("an app", &self.app)?;
        let invalid = |message: &str| Err(Refusal::Invalid(message.to_owned()));
        let has_workflows = !self.workflows.is_empty();
        check_attached(self)?;
        if has_workflows {
            self.check_workflows()?;
        } else if !self.scheduled.is_empty() {
            return invalid("a schedule names a workflow, but the app has none");
        } else {
            check_roles(&self.roles, &self.network)?;
            self.roles.iter().try_for_each(check_resources)?;
            confinement::check(self)?;
            replication::check(&self.roles)?;
            self.check_policies()?;
        }
        check_flow_limits(self)?;
        if self.spread.as_ref().is_some_and(|label| label.contains('=') || labels::check(label).is_err()) {
            return invalid("`spread` must be \"host\" or the name of a label, such as \"zone\"");
        }
        if !has_workflows && self.settings(&self.result_role).is_none() {
            return Err(unknown_role(&self.result_role, &self.network.declared()));
        }
        if self.command.is_empty() && !self.is_attached() {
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
            check_schedule(schedule)?;
            if !names.insert(&schedule.name) {
                return Err(Refusal::Invalid(format!("two schedules are named `{}`", schedule.name)));
            }
        }
        Ok(())
    }

    pub(crate) fn check_policies(&self) -> Result<(), Refusal> {
        for (name, policy) in &self.policies {
            let problem = match self.settings(name) {
                None => "is not in the protocol",
                Some(role) if role.hosting == Hosting::External => "is external, so it has no code to recover",
                Some(role) if role.replicas.is_some() && *policy == Policy::Checkpoint => {
                    "is not deterministic, so its `replicas` could not agree"
                }
                Some(_) => continue,
            };
            return Err(Refusal::Invalid(format!("role `{name}` {problem}")));
        }
        Ok(())
    }

    pub(crate) fn check_workflows(&self) -> Result<(), Refusal> {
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
}

impl Service {
    pub fn check_limits(&self) -> Result<(), Refusal> {
        check_flow_limits(&RevisionSpec { limits: self.limits.clone(), ..RevisionSpec::default() })
    }
}

/// Rejects an invalid version, and for attached workers the options that only an agent's keeper can provide.
fn check_attached(revision: &RevisionSpec) -> Result<(), Refusal> {
    let version = revision.attached.as_ref().map_or(&revision.version, |attached| &attached.version);
    if version.len() > limits::VERSION_BYTES || version.chars().any(char::is_control) {
        return Err(Refusal::Invalid(format!(
            "a version has at most {} bytes, without control characters",
            limits::VERSION_BYTES
        )));
    }
    if !revision.is_attached() {
        return Ok(());
    }
    for (spec, role) in revision.protocols().flat_map(|spec| spec.roles.iter().map(move |role| (spec, role))) {
        let options = [
            ("resources", !role.resources.is_empty()),
            ("hosting=\"process\"", role.hosting == Hosting::Process && role.resources.is_empty()),
            ("memory", role.limits.memory_bytes.is_some()),
            ("cpu", role.limits.cpu_thousandths.is_some()),
            ("max_processes", role.limits.processes.is_some()),
            ("open_files", role.limits.open_files.is_some()),
            ("image", role.image.is_some()),
            ("command", !role.command.is_empty()),
            ("standby", role.standby > 0),
            ("replicas", role.replicas.is_some()),
            ("restart_every", role.restart_every_ms.or(role.restart_every_sessions).is_some()),
            ("restart_above", role.restart_above_bytes.is_some()),
            ("secrets", !role.secrets.is_empty()),
            ("labels", !role.labels.is_empty()),
            ("spread", spec.spread.is_some()),
        ];
        let used: Vec<_> = options.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
        if !used.is_empty() {
            return Err(Refusal::Invalid(format!(
                "`{}` cannot run in an attached worker with `{}`: that needs a process which an agent has started\n\
                 hint: remove the option, or upload the app with `rekindle deploy`",
                role.name,
                used.join("`, `")
            )));
        }
    }
    Ok(())
}

pub fn check_schedule(schedule: &Schedule) -> Result<(), Refusal> {
    check_name("a schedule", &schedule.name)?;
    // Even a punctual tick takes some time to reach an agent.
    if schedule.max_late_ms.is_some_and(|ms| ms < 1_000) {
        return Err(Refusal::Invalid(format!("schedule `{}`: `max_late` must be at least 1 second", schedule.name)));
    }
    schedule.input.check_inline("a schedule's input")
}

fn check_name(of: &str, name: &str) -> Result<(), Refusal> {
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if (1..=limits::NAME_BYTES).contains(&name.len()) && name.chars().all(allowed) {
        return Ok(());
    }
    let (name, limit) = (excerpt(name, limits::NAME_BYTES), limits::NAME_BYTES);
    Err(Refusal::Invalid(format!("`{name}` cannot name {of}: use 1 to {limit} letters, digits, `-`, `_` or `.`")))
}

fn check_flow_limits(spec: &RevisionSpec) -> Result<(), Refusal> {
    if spec.max_concurrent_per_key == Some(0) {
        return Err(Refusal::Invalid("`max_concurrent_per_key` must be at least 1".to_owned()));
    }
    if spec.limits.len() > limits::STEP_LIMITS {
        return Err(Refusal::Limit(format!("an app has at most {} limits", limits::STEP_LIMITS)));
    }
    for (name, limit) in &spec.limits {
        check_name("a limit", name)?;
        check_limit(name, limit)?;
    }
    Ok(())
}

pub fn check_limit(name: &str, limit: &Limit) -> Result<(), Refusal> {
    let has_zero = |rate: Rate| rate.count == 0 || rate.period_ms == 0 || rate.burst == Some(0);
    if *limit == Limit::default() || limit.concurrent == Some(0) || limit.rate.is_some_and(has_zero) {
        return Err(Refusal::Invalid(format!("limit `{name}` needs `rate`, `concurrent` or both, above 0")));
    }
    Ok(())
}

fn check_resources(role: &RoleSettings) -> Result<(), Refusal> {
    role.resources.iter().try_for_each(|(name, count)| check_amount(name, *count)).map_err(Refusal::Invalid)?;
    if let Some(error) = role.labels.iter().find_map(|label| labels::check(label).err()) {
        return Err(Refusal::Invalid(format!("role `{}` has an invalid label: {error}", role.name)));
    }
    if !role.resources.is_empty() && (role.hosting != Hosting::Process || role.standby > 0) {
        return Err(Refusal::Invalid(format!(
            "role `{}` requests resources, so each instance needs a process of its own\nhint: do not combine `resources` with `standby` \
             or an external role",
            role.name
        )));
    }
    Ok(())
}

/// Verifies that roles with these settings can run a network.
pub fn check_roles(roles: &[RoleSettings], network: &Network) -> Result<(), Refusal> {
    let (names, declared) = (|| roles.iter().map(|role| role.name.as_str()), network.declared());
    // A network lacks the roles that only its other patches have.
    let is_listed = |name: &&str| network.patches.is_empty() || declared.contains(name);
    if !names().filter(is_listed).eq(declared.iter().copied()) {
        return Err(unlisted_roles());
    }
    check_machines(roles, network)
}

/// Like [`check_roles`], for the network of a session that may have moved. Its roles keep their order, and dropped ones stay.
pub fn check_saved_roles(roles: &[RoleSettings], network: &Network) -> Result<(), Refusal> {
    let is_listed = |role: &Participant| roles.iter().any(|settings| settings.name == declared_name(&role.name));
    let is_dropped = |role: &Participant| role.is_retired() && network.roles.len() > 1;
    if !network.roles.iter().all(|role| is_listed(role) || is_dropped(role)) {
        return Err(unlisted_roles());
    }
    check_machines(roles, network)
}

fn unlisted_roles() -> Refusal {
    Refusal::Invalid("the manifest must list exactly the roles of the protocol".to_owned())
}

fn check_machines(roles: &[RoleSettings], network: &Network) -> Result<(), Refusal> {
    check_size(network)?;
    let is_external = |role: &Participant| {
        let declared = declared_name(&role.name);
        roles.iter().any(|settings| settings.name == declared && settings.hosting == Hosting::External)
    };
    network.roles.iter().filter(|role| !is_external(role)).try_for_each(check_fallbacks)
}

fn check_fallbacks(role: &Participant) -> Result<(), Refusal> {
    let choices = (0..).map(rekindle_protocol::image::StateId).zip(&role.nodes);
    for (choice, fallback) in choices.flat_map(|(id, node)| node.fallbacks.iter().map(move |it| (id, it))) {
        if !role.code_can_continue(choice, fallback) {
            let label = fallback.sends.first().map_or("", |send| &send.label);
            return Err(Refusal::Invalid(format!(
                "role `{}` has code, which cannot continue after the runtime has sent `{label}` for it\n\
                 hint: let that branch end the role or `continue` its loop, or make the role external",
                role.name
            )));
        }
    }
    Ok(())
}
