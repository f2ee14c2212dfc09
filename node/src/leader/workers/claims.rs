//! Checks that the token of an attached worker permits the app and the roles that it asks to run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::directive::attachment::{Bearer, WorkerClaim, WorkerRefusal};
use rekindle_model::interactions::permits::Limit;
use rekindle_model::limits::{LABEL_BYTES, VERSION_BYTES};
use rekindle_model::printable::excerpt;
use rekindle_model::revision::Policy;
use rekindle_model::revision::attached::{CandidateId, RunId, Service};
use rekindle_net::secret::same;
use rekindle_statemachine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::access::authorization::serving_refusal;
use crate::state::workers::Worker;

/// What a worker carries from `RegisterWorker` to its agents. It is not signed: a forged one gets only roles that its token may serve.
#[derive(Serialize, Deserialize)]
pub(crate) struct Registration {
    #[serde(with = "RegisteredService")]
    pub(crate) service: Service,
    /// The number of the revision that it has registered, or 0.
    pub(crate) revision: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Service")]
struct RegisteredService {
    app: String,
    version: String,
    roles: BTreeSet<String>,
    manifest: u64,
    machines: BTreeMap<u64, Policy>,
    consents: BTreeSet<u64>,
    #[serde(default)]
    run: Option<RunId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    candidate: Option<CandidateId>,
    #[serde(default)]
    limits: BTreeMap<String, Limit>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    code: String,
    #[serde(skip)]
    rank: u64,
    #[serde(skip)]
    age: u64,
    #[serde(skip)]
    is_withdrawn: bool,
    #[serde(skip)]
    superseded: BTreeSet<u64>,
}

/// The service with what its app's rollout has decided about it.
pub(crate) fn granted(machine: &StateMachine, service: &Service) -> Service {
    let rollout = machine.state().apps().rollout(&service.app).filter(|_| service.run.is_none());
    rollout.map_or_else(|| service.clone(), |rollout| rollout.apply_to(service))
}

pub(crate) fn admit(state: &StateMachine, claim: WorkerClaim, now_ms: u64) -> Result<Worker, WorkerRefusal> {
    authorize(state, &claim.bearer, (claim.app.as_str(), &claim.roles), now_ms)?;
    let is_worker_token = |name| state.state().token(name).is_some_and(|token| token.access.worker.is_some());
    if claim.is_uncertified && !matches!(&claim.bearer, Bearer::Token(name, _) if is_worker_token(name)) {
        return Err(WorkerRefusal::Unauthenticated(
            "a worker without a client certificate needs a worker token".to_owned(),
        ));
    }
    let fits = |Registration { service, .. }: &Registration| {
        service.app == claim.app
            && service.roles == claim.roles
            && service.version.len().max(service.code.len()) <= VERSION_BYTES
            && service.check_limits().is_ok()
    };
    let Registration { service, revision } =
        serde_json::from_str(&claim.registration).ok().filter(fits).ok_or_else(|| {
            WorkerRefusal::Unregistered("the worker's registration is not one for its app and roles".to_owned())
        })?;
    // The app was deleted, or the cluster was restored from an earlier backup.
    if !claim.is_leaving && state.state().apps().app(&service.app).map_or(0, |app| app.deployed) < revision {
        return Err(WorkerRefusal::Unregistered("the cluster no longer has the worker's revision".to_owned()));
    }
    let name = excerpt(&claim.name, LABEL_BYTES);
    Ok(Worker { name, bearer: claim.bearer, service: Arc::new(granted(state, &service)), is_leaving: claim.is_leaving })
}

/// Checks a worker's token against the current state.
pub(crate) fn authorize(
    machine: &StateMachine,
    bearer: &Bearer,
    (app, roles): (&str, &BTreeSet<String>),
    now_ms: u64,
) -> Result<(), WorkerRefusal> {
    let Bearer::Token(name, digest) = bearer else { return Ok(()) };
    let Some(token) = machine.state().token(name).filter(|token| same(&token.digest.0, &digest.0)) else {
        return Err(WorkerRefusal::Unauthenticated("the worker's token is not known, or was revoked".to_owned()));
    };
    if token.access.has_expired(|| now_ms) {
        return Err(WorkerRefusal::Unauthenticated("the worker's token has expired".to_owned()));
    }
    serving_refusal(&token.access, app, roles).map_or(Ok(()), |message| Err(WorkerRefusal::Forbidden(message)))
}

/// A registration must fit into a worker's first frame.
pub(crate) const MAX_REGISTRATION_BYTES: usize = 32 << 10;
