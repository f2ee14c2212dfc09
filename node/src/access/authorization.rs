//! Authenticates the token of each client request, and checks that it has the permission that the request needs.
//!
//! Invariants
//! * no request is served without the required permission; a test checks every RPC;
//! * a token is checked against the current state, so revoking it also ends open streams;
//! * every requested change is written to the audit log, regardless of the caller;
//! * a caller that may only read gets no callback's URL;
//! * a token that cannot read values gets only what [`hiding`] lists.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::cluster::access::{Access, Permission, TokenDigest};
use rekindle_model::ids::{SessionId, TokenName};
use rekindle_model::limits::PREVIEW_BYTES;
use rekindle_model::printable;
use rekindle_model::session::summary::Summary;
use rekindle_model::session::timeline::{Operation, cut};
use rekindle_net::owner::{OTHER_USER, OWNER_ONLY};
use rekindle_net::relaying::origin;
use rekindle_net::secret::{CallCredential, Guard, NO_CERTIFICATE, is_uncertified, same};
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::history;
use tokio::time::Instant;
use tonic::codegen::http::HeaderMap;
use tonic::{Code, Request};

use super::audit::AuditEntry;
use super::hiding;
use super::redaction::Redactor;
use super::replies::{Obligation, ObligationSlot};
use crate::admission::rate_limit::RateLimiter;
use crate::raft::consensus::Consensus;
use crate::state::replica::Replica;

/// The most characters of client-supplied text that are logged.
const MAX_LOGGED_CHARS: usize = 100;
const HINT: &str = "hint: pass a token with --token-file (`rekindle cluster token create` creates one), or the cluster secret with \
     --secret-file";

/// A client request, with what is needed to authorize and audit it.
pub(crate) trait ClientRequest: Sync {
    /// The permission that it requires.
    fn permission(&self) -> Permission;
    /// Describes the change for the audit log; `None` for a read.
    fn change(&self) -> Option<&'static str>;
    fn resource(&self) -> Resource<'_>;
    /// For a change that the session's timeline records: its verb, and the reason that the client has given.
    fn operation(&self) -> Option<(&'static str, &str)> {
        None
    }
}

/// The resource that a request concerns.
pub(crate) enum Resource<'a> {
    /// An existing session.
    Session(&'a str),
    /// A new session, and the name of its app or workflow.
    AppStart(&'a str, &'a str),
    App(&'a str),
    /// The app of an attached worker. The handler checks access to it and to the roles.
    Worker(Cow<'a, str>),
    /// The app of a candidate. The handler checks access to it and to the roles.
    Candidate(Cow<'a, str>),
    /// The agents to which the workers of this app attach.
    Agents(&'a str),
    Other(Cow<'a, str>),
}

impl Resource<'_> {
    fn name(&self) -> &str {
        match self {
            Resource::Session(name) | Resource::AppStart(name, _) | Resource::App(name) | Resource::Agents(name) => {
                name
            }
            Resource::Other(name) | Resource::Worker(name) | Resource::Candidate(name) => name,
        }
    }
}

/// A request for a session's snapshot. That contains the seed from which the tokens of all its callbacks derive.
pub(crate) struct Export(pub(crate) v1::AppGetRequest);

impl ClientRequest for Export {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some("export a session")
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Session(&self.0.id)
    }
}

macro_rules! asked {
    ($($right:ident $request:ident $change:expr, |$asked:ident| $resource:expr;)*) => {
        $(
            impl ClientRequest for v1::$request {
                fn permission(&self) -> Permission {
                    Permission::$right
                }

                fn change(&self) -> Option<&'static str> {
                    $change
                }

                fn resource(&self) -> Resource<'_> {
                    let $asked = self;
                    $resource
                }
            }
        )*
    };
}

fn named(name: &str) -> Resource<'_> {
    Resource::Other(name.into())
}

/// The app in a manifest, for the audit log. The handler checks access to it, once the manifest has proved valid.
fn deployed(request: Option<&v1::DeployRequest>) -> Resource<'static> {
    #[derive(serde::Deserialize)]
    struct Manifest {
        name: String,
    }
    let manifest = request.and_then(|request| serde_json::from_str::<Manifest>(&request.manifest).ok());
    Resource::Other(manifest.map_or_default(|manifest| manifest.name).into())
}

fn erased(request: &v1::EraseSessionsRequest) -> Resource<'static> {
    let ids: Vec<&str> = request.sessions.iter().map(|session| session.id.as_str()).collect();
    Resource::Other(ids.join(", ").into())
}

/// A schedule, for the audit log. The handler checks access to it, which depends on its owner.
pub(super) fn scheduled<'a>(app: &'a str, name: &str) -> Resource<'a> {
    if name.is_empty() { named(app) } else { Resource::Other(format!("{app}:{name}").into()) }
}

fn numbered(node: u64) -> Resource<'static> {
    Resource::Other(node.to_string().into())
}

asked! {
    Read ListSessionsRequest None, |_asked| named("sessions");
    Read GetStatusRequest None, |_asked| named("status");
    Read GetMetricsRequest None, |_asked| named("metrics");
    Read WatchSessionsRequest None, |_asked| named("sessions");
    Read GetAgentRequest None, |asked| named(&asked.agent);
    Read FindSessionRequest None, |asked| Resource::Session(&asked.session);
    Operate RestartRoleRequest Some("restart a role"), |asked| Resource::Session(&asked.session);
    Operate MoveRoleRequest Some("move a role"), |asked| Resource::Session(&asked.session);
    Operate SaveSessionRequest Some("checkpoint a session"), |asked| Resource::Session(&asked.session);
    Read ListAppsRequest None, |_asked| named("apps");
    Read AppListRequest None, |_asked| named("sessions");
    Read ListSchedulesRequest None, |_asked| named("schedules");
    Operate SetScheduleRequest Some("set a schedule"), |asked| scheduled(&asked.app, &asked.name);
    Read AppRecoveryTableRequest None, |asked| Resource::App(&asked.app);
    Read AppInterfaceRequest None, |asked| Resource::App(&asked.app);
    Read AppGetRequest None, |asked| Resource::Session(&asked.id);
    Read AppWaitRequest None, |asked| Resource::Session(&asked.id);
    Read AppOutputsRequest None, |asked| Resource::Session(&asked.id);
    Read AppStreamRequest None, |asked| Resource::Session(&asked.id);
    Read AppLogsRequest None, |asked| Resource::Session(&asked.id);
    Operate DeployRequest Some("deploy an app"), |asked| deployed(Some(asked));
    Operate RegisterWorkerRequest Some("register a worker"), |asked| Resource::Worker(deployed(asked.revision.as_ref()).name().to_owned().into());
    Operate CandidateRequest Some("check a service's new code"), |asked| Resource::Candidate(deployed(asked.revision.as_ref()).name().to_owned().into());
    Read LocateAgentsRequest None, |asked| Resource::Agents(&asked.app);
    Operate AttendRunRequest None, |asked| Resource::Session(&asked.id);
    Operate DeleteAppRequest Some("delete an app"), |asked| Resource::App(&asked.app);
    Operate SetLimitRequest Some("set a limit of an app"), |asked| Resource::App(&asked.app);
    Read ListLimitOverridesRequest None, |asked| Resource::App(&asked.app);
    Operate ReleaseRequest Some("release a version of an app"), |asked| Resource::App(&asked.app);
    Operate DeployCheckRequest Some("check an app's new code"), |asked| deployed(asked.revision.as_ref());
    Operate AppStartRequest Some("start a session"), |asked| Resource::AppStart(&asked.id, &asked.app);
    Operate AppRestoreRequest Some("start a session from a snapshot"), |asked| Resource::AppStart(&asked.id, &asked.app);
    Operate AppSignalRequest Some("signal a session"), |asked| Resource::Session(&asked.id);
    Operate AppSendRequest Some("signal a session"), |asked| Resource::Session(&asked.id);
    Operate AppCallbackRequest Some("use a callback"), |asked| Resource::Session(&asked.id);
    Read AppCallbackInfoRequest None, |asked| Resource::Session(&asked.id);
    Read AppQueryRequest None, |asked| Resource::Session(&asked.id);
    Admin LoseAgentRequest Some("declare an agent lost"), |asked| named(&asked.agent);
    Admin CreateTokenRequest Some("create a token"), |asked| named(&asked.name);
    Admin RevokeTokenRequest Some("revoke a token"), |asked| named(&asked.name);
    Admin ListTokensRequest None, |_asked| named("tokens");
    Admin AddNodeRequest Some("add a node"), |asked| named(&asked.endpoint);
    Admin JoinRequest Some("join as a node"), |asked| named(&asked.endpoint);
    Admin PromoteNodeRequest Some("promote a node"), |asked| numbered(asked.node);
    Admin RemoveNodeRequest Some("remove a node"), |asked| numbered(asked.node);
    Admin ReplaceNodeRequest Some("replace a node"), |asked| numbered(asked.node);
    Admin MoveNodeRequest Some("change a node's address"), |asked| numbered(asked.node);
    Admin TransferLeaderRequest Some("transfer leadership"), |asked| numbered(asked.node);
    Admin RaiseLevelRequest Some("raise the feature level"), |_asked| named("cluster");
    Admin EraseSessionsRequest Some("erase sessions"), |asked| erased(asked);
    Admin ConfirmErasureRequest None, |_asked| named("cluster");
    Admin SaveClusterRequest Some("back up the cluster"), |_asked| named("cluster");
}

/// Authenticates and authorizes client requests.
pub(crate) struct Admission {
    pub(crate) guard: Guard,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) rate_limiter: RateLimiter,
}

/// An authenticated caller.
#[derive(Clone)]
pub(crate) struct Caller {
    admission: Arc<Admission>,
    who: Principal,
    /// The caller's remote address, which identifies its connection.
    from: Arc<str>,
    /// It uses TLS without a client certificate.
    is_uncertified: bool,
    /// The change that it has requested, if a timeline records that.
    operation: Option<Arc<Operation>>,
}

#[derive(Clone, Debug)]
enum Principal {
    /// The cluster does not require authentication.
    Anonymous,
    /// Authenticated with the cluster secret.
    SecretHolder,
    Bearer(TokenName, TokenDigest),
}

impl Admission {
    /// Admits a request if its caller has the permission for it.
    pub(crate) async fn admit<T: ClientRequest>(
        self: &Arc<Self>,
        request: Request<T>,
    ) -> Result<(Caller, T), RequestError> {
        let (metadata, extensions, asked) = request.into_parts();
        let caller = self.admit_parts(Request::from_parts(metadata, extensions, ()), &asked).await?;
        Ok((caller, asked))
    }

    async fn admit_parts(
        self: &Arc<Self>,
        request: Request<()>,
        asked: &dyn ClientRequest,
    ) -> Result<Caller, RequestError> {
        let caller = self.look(&request)?;
        let mut caller = caller.known().await?;
        caller.count()?;
        caller.operation = asked.operation().map(|(verb, reason)| {
            Arc::new(Operation { verb: verb.to_owned(), who: caller.to_string(), reason: cut(reason, PREVIEW_BYTES) })
        });
        let slot = request.extensions().get::<ObligationSlot>().cloned().unwrap_or_default();
        let needs_app = matches!(asked.resource(), Resource::Session(_)) && !caller.access()?.apps.is_empty();
        if needs_app || (asked.change().is_some() && matches!(caller.who, Principal::Bearer(..))) {
            // A new leader may not yet have applied the token's revocation, or the start of the session.
            self.consensus.read_barrier().await?;
        }
        if let Some(entry) = caller.audit_entry(asked) {
            slot.set(Obligation::Audit(entry));
        } else if caller.access()?.permission == Permission::Read {
            let session =
                if let Resource::Session(id) = asked.resource() { Some(SessionId(id.to_owned())) } else { None };
            slot.set(Obligation::Redact(Redactor { replica: Arc::clone(&self.replica), session }));
        }
        let reveals_values = caller.access()?.hides_values && !hiding::allows(slot.hide_values());
        caller.check_permission(asked)?;
        if reveals_values {
            caller.require_values()?;
        }
        Ok(caller)
    }

    /// Whether these headers carry a credential that this node currently accepts.
    pub(crate) fn is_authenticated(&self, headers: &HeaderMap) -> bool {
        match self.guard.inspect_headers(headers) {
            CallCredential::NotRequired | CallCredential::Secret => true,
            CallCredential::Token(token) => self
                .access_of(&TokenName(token.name.clone()), &TokenDigest(token.digest()))
                .is_some_and(|access| access.worker.is_some() || !is_uncertified(headers)),
            CallCredential::Invalid(_) => false,
        }
    }

    fn access_of(&self, name: &TokenName, digest: &TokenDigest) -> Option<Access> {
        let machine = self.replica.machine();
        let token = machine.state().token(name).filter(|token| same(&token.digest.0, &digest.0));
        let now_ms = || self.replica.clock().now().0;
        token.filter(|token| !token.access.has_expired(now_ms)).map(|token| token.access.clone())
    }

    /// The error for a token that grants nothing.
    fn refusal_of(&self, name: &TokenName, digest: &TokenDigest) -> RequestError {
        let is_known = self.replica.machine().state().token(name).is_some_and(|token| same(&token.digest.0, &digest.0));
        unauthenticated(if is_known { "a token that has expired" } else { UNKNOWN_TOKEN })
    }

    /// Whether the session exists and lies outside the apps that `access` is limited to.
    fn is_of_another_app(&self, id: &SessionId, access: &Access) -> bool {
        let generation = {
            let machine = self.replica.machine();
            if let Some(session) = machine.state().apps().find(id) {
                return !access
                    .covers_app_session((&machine.state().apps().spec_of(session).app, &session.workflow), &id.0);
            }
            match self.consensus.history().find(machine.state().apps(), id) {
                Ok(Some(finished)) if finished.kind.is_of_app() => finished.generation,
                Ok(finished) => {
                    return (finished.is_some() || machine.state().deployments.session(id).is_some())
                        && !access.covers(&id.0);
                }
                Err(_) => return true,
            }
        };
        // The index has only a hash of a finished session's app.
        let record = self.consensus.history().get(&history::summary_key(generation)).ok().flatten();
        let summary = record.and_then(|record| history::decode::<Summary>(&record).ok());
        summary.is_none_or(|summary| !access.covers_app_session((&summary.app, &summary.workflow), &id.0))
    }

    /// Rejects a call with a missing or invalid credential before waiting for its message.
    pub(crate) fn screen(self: &Arc<Self>, request: Request<()>) -> Result<Request<()>, RequestError> {
        if matches!(self.guard.inspect(&request), CallCredential::Invalid(_)) {
            self.look(&request)?;
        }
        Ok(request)
    }

    /// Identifies the caller from the request's credential.
    pub(crate) fn look<T>(self: &Arc<Self>, request: &Request<T>) -> Result<Caller, RequestError> {
        let from: Arc<str> = origin(request).into();
        let who = match self.guard.inspect(request) {
            CallCredential::NotRequired => Principal::Anonymous,
            CallCredential::Secret => Principal::SecretHolder,
            CallCredential::Token(token) => {
                Principal::Bearer(TokenName(token.name.clone()), TokenDigest(token.digest()))
            }
            CallCredential::Invalid(shown) => {
                self.guard.log_rejection(&from, shown);
                return Err(unauthenticated(shown));
            }
        };
        Ok(Caller {
            admission: Arc::clone(self),
            who,
            from,
            is_uncertified: is_uncertified(request.metadata().as_ref()),
            operation: None,
        })
    }
}

const UNKNOWN_TOKEN: &str = "a token that is not known, or was revoked";

fn unauthenticated(shown: &str) -> RequestError {
    if shown == OTHER_USER {
        return RequestError::Unauthenticated { message: OWNER_ONLY.to_owned() };
    }
    let message = format!("this cluster requires authentication, and the call carries {shown}\n{HINT}");
    RequestError::Unauthenticated { message }
}

impl Caller {
    /// Returns the caller if the cluster knows its credential.
    pub(crate) async fn known(self) -> Result<Self, RequestError> {
        if self.access().is_ok() {
            return Ok(self);
        }
        // The token may be so new that this node has not applied it yet.
        self.admission.consensus.read_barrier().await?;
        if let Err(error) = self.access() {
            self.admission.guard.log_rejection(&self.from, UNKNOWN_TOKEN);
            return Err(error);
        }
        Ok(self)
    }

    /// The caller's current permissions.
    pub(crate) fn access(&self) -> Result<Access, RequestError> {
        match &self.who {
            Principal::Anonymous | Principal::SecretHolder => Ok(Access::unlimited(Permission::Admin)),
            Principal::Bearer(name, digest) => {
                let access =
                    self.admission.access_of(name, digest).ok_or_else(|| self.admission.refusal_of(name, digest))?;
                if self.is_uncertified && access.worker.is_none() {
                    return Err(unauthenticated(NO_CERTIFICATE));
                }
                Ok(access)
            }
        }
    }

    /// The key under which its commands wait in the admission queue. A token has one key, however many connections use
    /// it.
    pub(crate) fn queue_key(&self) -> Arc<str> {
        match &self.who {
            Principal::Anonymous | Principal::SecretHolder => Arc::clone(&self.from),
            Principal::Bearer(..) => self.to_string().into(),
        }
    }

    pub(crate) fn operation(&self) -> Option<&Operation> {
        self.operation.as_deref()
    }

    /// Whether the caller's access can end during a call.
    pub(crate) fn has_token(&self) -> bool {
        matches!(self.who, Principal::Bearer(..))
    }

    /// Whether the cluster requires no authentication.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.who, Principal::Anonymous)
    }

    /// `None` for a read, and on a node that cannot make the change.
    fn audit_entry(&self, asked: &dyn ClientRequest) -> Option<AuditEntry> {
        let change = asked.change().filter(|_| self.admission.consensus.leading().is_ok())?;
        let what = printable::excerpt(asked.resource().name(), MAX_LOGGED_CHARS);
        let reason =
            self.operation().filter(|it| !it.reason.is_empty()).map(|it| printable::excerpt(&it.reason, PREVIEW_BYTES));
        Some(AuditEntry {
            change,
            who: self.to_string(),
            from: Arc::clone(&self.from),
            what,
            reason,
            code: Code::Unknown,
        })
    }

    /// Applies the token's rate limit.
    fn count(&self) -> Result<(), RequestError> {
        let Principal::Bearer(name, _) = &self.who else { return Ok(()) };
        self.admission.rate_limiter.admit(name, Instant::now())
    }

    fn check_permission(&self, asked: &dyn ClientRequest) -> Result<(), RequestError> {
        let access = self.access()?;
        if access.only_serves && !matches!(asked.resource(), Resource::Worker(_) | Resource::Agents(_)) {
            let (scope, what) = (scope(&access), asked.change().unwrap_or("read from the cluster"));
            let message = format!(
                "{self} can only serve {scope}, and may not {what}\n\
                 hint: give the client its own token; one that is created with `--worker {}` also controls the app's sessions",
                access.apps
            );
            return Err(RequestError::Forbidden { message });
        }
        if let Some(change) = asked.change()
            && !matches!(
                asked.resource(),
                Resource::Session(_) | Resource::AppStart(..) | Resource::Worker(_) | Resource::Candidate(_)
            )
        {
            self.refuse_worker(change)?;
        }
        if access.permission < asked.permission() {
            let (has, takes) = (access.permission.word(), asked.permission().word());
            let what = asked.change().map_or_else(String::new, |change| format!(" to {change}"));
            let message = format!("{self} has the permission `{has}`, but{what} it needs `{takes}`\n{HINT}");
            return Err(RequestError::Forbidden { message });
        }
        match asked.resource() {
            Resource::Session(session) => self.check_session_access(session),
            Resource::AppStart(session, app) => {
                self.require(&access, session.starts_with(&access.sessions), session)?;
                let name = self.admission.replica.machine().state().apps().split_name(app);
                self.require(&access, access.covers_app_session(name, session), app)
            }
            Resource::App(app) | Resource::Agents(app) => self.check_app_access(app),
            Resource::Worker(_) | Resource::Candidate(_) | Resource::Other(_) => Ok(()),
        }
    }

    /// Checks that the caller may access a session at this moment.
    pub(crate) fn check_session_access(&self, session: &str) -> Result<(), RequestError> {
        let (access, id) = (self.access()?, SessionId(session.to_owned()));
        let is_foreign = || !access.apps.is_empty() && self.admission.is_of_another_app(&id, &access);
        self.require(&access, session.starts_with(&access.sessions) && !is_foreign(), session)
    }

    /// Checks that the caller may deploy an app.
    pub(crate) fn check_app_access(&self, app: &str) -> Result<(), RequestError> {
        let access = self.access()?;
        self.require(&access, access.manages(app), app)
    }

    /// Checks that the caller may start the sessions of a workflow whose ids begin with `prefix`.
    pub(crate) fn check_series_access(&self, workflow: (&str, &str), prefix: &str) -> Result<(), RequestError> {
        let access = self.access()?;
        self.require(&access, access.covers_app_session(workflow, prefix), prefix)
    }

    /// Fails if the caller's token cannot read values.
    pub(crate) fn require_values(&self) -> Result<(), RequestError> {
        if !self.access()?.hides_values {
            return Ok(());
        }
        let message = format!(
            "{self} cannot read values, and this call could reveal them\nhint: use a token without --no-values"
        );
        Err(RequestError::Forbidden { message })
    }

    /// Fails if the caller has a worker token.
    pub(crate) fn refuse_worker(&self, change: &str) -> Result<(), RequestError> {
        if self.access()?.worker.is_none() {
            return Ok(());
        }
        Err(RequestError::Forbidden { message: format!("{self} is a worker token, and may not {change}\n{HINT}") })
    }

    /// Fails unless `is_covered`. `name` identifies the session or app in the error.
    fn require(&self, access: &Access, is_covered: bool, name: &str) -> Result<(), RequestError> {
        if is_covered {
            return Ok(());
        }
        let (scope, name) = (scope(access), printable::excerpt(name, MAX_LOGGED_CHARS));
        Err(RequestError::Forbidden { message: format!("{self} is for {scope}, and not for `{name}`\n{HINT}") })
    }
}

/// The error message if a token may not attach a worker for these roles of an app.
pub(crate) fn serving_refusal(access: &Access, app: &str, roles: &BTreeSet<String>) -> Option<String> {
    (!access.may_serve(app, roles)).then(|| {
        let wanted = printable::excerpt(&worker_scope(app, roles), 2 * MAX_LOGGED_CHARS);
        let own = if access.is_limited() { scope(access) } else { "reading".to_owned() };
        format!(
            "the token is for {own}, and may not serve {wanted}\n\
             hint: `rekindle cluster token create NAME FILE --serve APP [--role ROLE]` creates a worker token"
        )
    })
}

fn worker_scope(app: &str, roles: &BTreeSet<String>) -> String {
    let names: Vec<_> = roles.iter().map(String::as_str).collect();
    if names.is_empty() { format!("all of app `{app}`") } else { format!("`{}` of app `{app}`", names.join("`, `")) }
}

fn scope(access: &Access) -> String {
    if let Some(roles) = &access.worker {
        return worker_scope(&access.apps, roles);
    }
    let prefixes = [("sessions", &access.sessions), ("apps", &access.apps)];
    let limited = prefixes.iter().filter(|(_, prefix)| !prefix.is_empty());
    limited.map(|(kind, prefix)| format!("{kind} whose names begin with `{prefix}`")).collect::<Vec<_>>().join(", of ")
}

impl std::fmt::Display for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.who {
            Principal::Anonymous => f.write_str("anybody"),
            Principal::SecretHolder => f.write_str("the cluster secret"),
            Principal::Bearer(name, _) => write!(f, "token `{name}`"),
        }
    }
}
