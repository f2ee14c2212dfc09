//! Defines what the agent keeps for each session that it hosts: which process runs each role's instance, and which versions may run it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::directive::ToLeader;
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::binding::Binding;
use rekindle_model::session::placement::Seat;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::declared_name;
use rekindle_wire::frames::{InstanceId, ToWorker};

use super::spread::Spread;
use super::voting::Voter;
use super::{Effect, ProcessId};
use crate::session::{Output, Session};

#[derive(Debug)]
pub(super) struct HostedSession {
    pub(super) session: Session,
    pub(super) epoch: Epoch,
    pub(super) revision: RevisionId,
    pub(super) spec: Arc<RevisionSpec>,
    pub(super) binding: Binding,
    pub(super) roles: Vec<Placement>,
    /// The copies of each replicated role, which take the place of its single instance.
    pub(super) copies: BTreeMap<RoleId, Copies>,
    pub(super) spread: Spread,
    pub(super) deadline: Option<EntryTime>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Placement {
    pub(super) instance: Option<InstanceId>,
    /// The number of crashes of the role's process since the role last made progress, and the role's highest position at that time.
    pub(super) deaths: (u32, u64),
    pub(super) isolation: Option<u64>,
    /// The isolation group of a role with `hosting = "process"`.
    pub(super) own: Option<u64>,
    /// The number of the last restart that an operator requested.
    pub(super) last_restart: u64,
    /// The role's next instance follows a requested restart, so it must not be placed in an existing process of the pool.
    pub(super) needs_new_process: bool,
    /// The isolation group of the instance that follows a requested restart.
    pub(super) new_process: Option<u64>,
}

#[derive(Debug)]
pub(super) struct PlacedInstance {
    pub(super) process: ProcessId,
    pub(super) session: Generation,
    pub(super) role: RoleId,
    /// The index of the copy, if the role is replicated.
    pub(super) seat: Option<usize>,
    /// Set once it is aborted.
    pub(super) abort_deadline: Option<EntryTime>,
}

impl PlacedInstance {
    pub(super) fn position(&self) -> Seat {
        Seat { role: self.role, copy: self.seat.and_then(|copy| u16::try_from(copy).ok()).unwrap_or(0) }
    }
}

/// The copies of a replicated role, which the session treats as a single instance.
#[derive(Debug)]
pub(super) struct Copies {
    pub(super) voter: Voter,
    pub(super) instances: Vec<Option<InstanceId>>,
}

impl Copies {
    pub(super) fn new(replicas: usize) -> Self {
        Copies { voter: Voter::new(replicas), instances: vec![None; replicas] }
    }
}

impl HostedSession {
    /// Whether an attached worker may run the role.
    pub(super) fn admits(&self, grant: &WorkerGrant, role: RoleId) -> bool {
        let name = declared_name(self.session.network().role_name(role));
        let version = self.binding.versions.get(name).filter(|_| self.spec.version_of(name).is_none());
        self.binding.admits(&grant.service, &self.spec, name) && version.is_none_or(|it| *it == grant.service.version)
    }

    /// Prepares a role for one of these workers. Outside the leading service, it keeps its version or takes the newest.
    pub(super) fn bind<'a>(&mut self, role: RoleId, grants: impl Iterator<Item = &'a WorkerGrant> + Clone) {
        let services = grants.map(|grant| &grant.service).filter(|service| service.app == self.spec.app);
        for service in services.clone() {
            self.session.declare_limits(&service.limits);
        }
        let name = declared_name(self.session.network().role_name(role));
        if !self.session.stores_workers() || self.binding.version_of(&self.spec, name).is_some() {
            return;
        }
        let bound = self.binding.versions.get(name);
        let able = services.filter(|service| self.binding.admits(service, &self.spec, name));
        let best = able.max_by_key(|service| (bound == Some(&service.version), service.rank));
        if let Some(best) = best.filter(|best| bound != Some(&best.version)) {
            self.binding.versions.insert(name.to_owned(), best.version.clone());
            self.session.store_version(role, best.version.clone());
        }
    }

    /// Drops the outputs that a trial must not have. Returns whether the session is a trial that has ended.
    pub(super) fn conclude_trial(
        &mut self,
        session: Generation,
        outputs: &mut Vec<Output>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !self.session.is_trial() {
            return false;
        }
        let Some(finding) = self.session.finding() else {
            outputs.retain(|output| {
                let runs_code = matches!(output, Output::Write(_, ToWorker::Run { supplied: None, .. }, _));
                !runs_code && !matches!(output, Output::Report(_) | Output::Stream(_))
            });
            return false;
        };
        outputs.retain(|output| matches!(output, Output::Ended(_)));
        if let Some(records) = self.spec.is_attached().then(|| self.session.waits()).flatten() {
            effects.push(Effect::SendToLeader(ToLeader::Waits { revision: self.revision, session, records }));
        }
        effects.push(Effect::SendToLeader(ToLeader::Finding {
            revision: self.revision,
            session,
            finding: Some(finding),
        }));
        true
    }
}
