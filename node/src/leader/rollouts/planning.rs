//! Sets which versions of an app or a service get new sessions: starts a canary with a share of them, finishes a release, or rolls one
//! back.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use rekindle_model::command::Command;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::limits::{self, VERSION_BYTES};
use rekindle_model::reply::Reply;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::rollout::{Canary, DEFAULT_VERSION, Rollout, VersionRelease, share_roles};
use rekindle_model::revision::{Revision, RevisionId, unknown_app, unknown_role};
use rekindle_model::session::binding::Choice;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_statemachine::views::choices;

use super::{promotion, releases};
use crate::leader::handle::ClusterHandle;

pub(crate) async fn release<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    request: &v1::ReleaseRequest,
    commit: impl FnOnce(Command) -> F,
) -> Result<(), RequestError> {
    if !(1..=VERSION_BYTES).contains(&request.version.len()) || request.version.chars().any(char::is_control) {
        return Err(RequestError::invalid(format!(
            "a version has 1 to {VERSION_BYTES} bytes, without control characters"
        )));
    }
    if request.share.is_some_and(|share| share > 100) {
        return Err(RequestError::invalid("a share is a percentage from 0 to 100"));
    }
    cluster.consensus.read_barrier().await?;
    let _turn = cluster.replica.notifications().rollouts.promotion.lock().await;
    let apps = cluster.replica.machine().state().apps().clone();
    let mut services = promotion::present(cluster);
    services.retain(|service| service.app == request.app && service.run.is_none());
    let release = Planner::new(&apps, request, services, cluster.replica.now())?.plan()?;
    commit(Command::Release(Box::new(release))).await.map(drop)
}

/// The versions in which a client's session starts. Only a start that `is_free` of a pin and an expected revision can join a canary.
pub(crate) async fn choose(
    cluster: &ClusterHandle,
    start: (&str, &SessionId),
    asked: HashMap<String, String>,
    is_free: bool,
) -> Result<Option<Box<Choice>>, RequestError> {
    if asked.len() > limits::LABELS {
        return Err(RequestError::invalid(format!("a start chooses at most {} versions", limits::LABELS)));
    }
    if !asked.is_empty() {
        cluster.consensus.read_barrier().await?;
    } else if !is_free {
        return Ok(None);
    }
    let services = || cluster.replica.notifications().services();
    Ok(choices::for_start(cluster.replica.machine().state().apps(), start, &asked.into_iter().collect(), services)?)
}

struct Planner<'a> {
    apps: &'a Apps,
    request: &'a v1::ReleaseRequest,
    latest: &'a Revision,
    /// Those of the app that have workers.
    services: Vec<Arc<Service>>,
    /// The roles of the service that is released; empty for the whole app.
    roles: BTreeSet<String>,
    /// Whether that service's version is the app's.
    is_leading: bool,
    rollout: Rollout,
    now: EntryTime,
}

impl<'a> Planner<'a> {
    fn new(
        apps: &'a Apps,
        request: &'a v1::ReleaseRequest,
        services: Vec<Arc<Service>>,
        now: EntryTime,
    ) -> Result<Self, RequestError> {
        let (_, latest) = apps.latest(&request.app).ok_or_else(|| unknown_app(&request.app))?;
        let rollout = apps.rollout(&request.app).cloned().unwrap_or_default();
        let role = &request.role;
        let known: Vec<&str> = releases::protocol_roles(&latest.spec).collect();
        if !role.is_empty() && known.is_empty() {
            return Err(RequestError::invalid("an app without a protocol is one service\nhint: omit `--role`"));
        }
        if !role.is_empty() && !known.contains(&role.as_str()) {
            return Err(unknown_role(role, &known).into());
        }
        let is_leading = role.is_empty() || latest.spec.leads_with(role);
        let roles = if is_leading {
            latest.spec.leading_roles()
        } else {
            let service = rollout.versions().iter().rfind(|version| version.roles.contains(role));
            service.map_or_else(|| BTreeSet::from([role.clone()]), |version| version.roles.clone())
        };
        Ok(Planner { apps, request, latest, services, roles, is_leading, rollout, now })
    }

    fn plan(mut self) -> Result<VersionRelease, RequestError> {
        let current = match self.request.share {
            Some(share) => self.start_canary(share)?,
            None => self.finish()?,
        };
        let latest = self.is_leading.then(|| self.complete_revision(&current)).transpose()?;
        Ok(VersionRelease { app: self.request.app.clone(), rollout: self.rollout, latest })
    }

    /// Returns the version that gets the other sessions.
    fn start_canary(&mut self, share: u32) -> Result<String, RequestError> {
        let v1::ReleaseRequest { app, version, .. } = self.request;
        if version == DEFAULT_VERSION || self.rollout.builds().iter().any(|build| build.name == *version) {
            return Err(RequestError::invalid(
                "a canary needs a named version\nhint: start its workers with `--version`, or `app.serve(version=...)`",
            ));
        }
        let beside = self.rollout.canary(&self.roles).map(|(_, canary)| canary.current.clone());
        let latest = self.is_leading.then(|| self.latest.version().into_owned());
        let mut candidates = beside.into_iter().chain(latest).chain(self.available());
        let Some(current) = candidates.find(|other| other != version) else {
            return Err(RequestError::invalid(format!(
                "app `{app}` has no other version than `{version}` for the remaining sessions\nhint: start or deploy one first"
            )));
        };
        self.rollout.start_canary(version, &self.roles, Canary { share, current: current.clone() }, self.now);
        if self.is_leading && self.has_workers(version) {
            self.complete_revision(version)?;
        }
        Ok(current)
    }

    /// Returns the version that gets all sessions.
    fn finish(&mut self) -> Result<String, RequestError> {
        let v1::ReleaseRequest { app, version, .. } = self.request;
        let is_uploaded = self.uploaded().any(|other| other == *version);
        if !is_uploaded && !self.has_workers(version) {
            let mut others = self.services.iter().filter(|service| service.name() == version);
            if let Some(role) = others.find_map(|service| service.roles.first()) {
                return Err(RequestError::invalid(format!(
                    "version `{version}` belongs to another service of app `{app}`\nhint: add `--role {role}`"
                )));
            }
            return Err(RequestError::invalid(format!(
                "version `{version}` of app `{app}` has no workers, and is not deployed\n\
                 hint: start its workers first; `rekindle app workers {app}` lists the versions"
            )));
        }
        let is_build = version != DEFAULT_VERSION && self.rollout.release_build(version, &self.roles);
        let current = if is_build { DEFAULT_VERSION } else { version };
        let newer: Vec<_> = self.uploaded().take_while(|other| is_uploaded && other != version).collect();
        for other in newer {
            self.rollout.withdraw(&other, self.now);
        }
        self.rollout.release(current, &self.roles);
        self.rollout.observe_builds(&self.services, self.now);
        Ok(current.to_owned())
    }

    fn has_workers(&self, version: &str) -> bool {
        let is_its = |service: &Service| service.version == version || service.name() == version;
        self.services.iter().any(|service| is_its(service) && share_roles(&service.roles, &self.roles))
    }

    /// The versions of the app's uploaded code, newest first.
    fn uploaded(&self) -> impl Iterator<Item = String> + use<> {
        let own = self.apps.revisions_of(&self.request.app).filter(|(_, it)| self.is_leading && !it.spec.is_attached());
        own.map(|(_, revision)| revision.version().into_owned()).collect::<Vec<_>>().into_iter().rev()
    }

    /// The service's versions that can run sessions and are not withdrawn, newest first.
    fn available(&self) -> Vec<String> {
        let versions = self.rollout.versions().iter().rev().map(|version| version.name.clone());
        let served = versions.filter(|version| self.has_workers(version));
        served.chain(self.uploaded()).filter(|version| !self.rollout.is_withdrawn(version, &self.roles)).collect()
    }

    /// The revision of a version. Refuses one whose protocol the workers of another service lack.
    fn complete_revision(&self, version: &str) -> Result<RevisionId, RequestError> {
        let app = &self.request.app;
        let services: Vec<_> = self.services.iter().map(|service| Arc::new(self.rollout.apply_to(service))).collect();
        let id = choices::revision_of(self.apps, app, version, &services).ok_or_else(|| {
            RequestError::invalid(format!("the cluster no longer has version `{version}` of app `{app}`"))
        })?;
        let specs = self.apps.revision(id).into_iter().flat_map(|revision| revision.spec.protocols());
        let mut outdated = specs.flat_map(|spec| releases::outdated(spec, &services));
        match outdated
            .find(|service| !service.roles.iter().all(|role| self.roles.is_empty() || self.roles.contains(role)))
        {
            Some(service) => Err(RequestError::invalid(format!(
                "service `{}` lacks the protocol of version `{version}`\nhint: start workers of that service which have it",
                releases::name(&service)
            ))),
            None => Ok(id),
        }
    }
}
