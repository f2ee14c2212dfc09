//! Implements the `Applications` gRPC service, with which clients deploy apps and run sessions: admits each request, and passes it to its
//! handler.

mod limits;
mod listing;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use rekindle_model::command::{Action, Command, Restore, SignalRequest};
use rekindle_model::ids::{RequestId, SessionId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use tonic::{Request, Response, Status, Streaming};

use super::sessions::cancellations::{Cancellations, is_cancellation};
use super::sessions::rewinds::{self, repairs, resolutions};
use super::sessions::signals::{self, callbacks, signal_types};
use super::sessions::starts::{self, batch};
use super::sessions::{exports, follow, imports, interface, snapshots};
use super::workers::{acceptance, candidates, registration};
use super::{Answer, schedules};
use crate::access::authorization::{Admission, Caller, Export};
use crate::leader::blobs::values;
use crate::leader::erasure;
use crate::leader::handle::{ClusterHandle, accepted};
use crate::leader::queries::{lookup, search, stored, waiting};
use crate::leader::revisions::manifest::{self, Coverage};
use crate::leader::revisions::{compatibility, recovery_table, sizes, upgrades};
use crate::leader::rollouts::{planning, standings};
use crate::leader::schedules::times;
use crate::leader::workers::{runs, status};
use crate::runtime::threads::run_blocking;

#[derive(Clone)]
pub(crate) struct AppsService {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) cancellations: Arc<Cancellations>,
}

impl AppsService {
    /// Serves `Wait`, but leaves references to the blob store in the session.
    pub(super) async fn wait_without_blobs(
        &self,
        request: Request<v1::AppWaitRequest>,
    ) -> Result<v1::AppSession, RequestError> {
        let (caller, request) = self.admission.admit(request).await?;
        follow::wait(Arc::clone(&self.cluster), caller, request).await
    }

    pub(super) async fn commit(
        &self,
        caller: &Caller,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<Reply, RequestError> {
        if let Some(reply) = erasure::intercept(&self.cluster, &command).await? {
            return Ok(reply);
        }
        let rollouts = &self.cluster.replica.notifications().rollouts;
        match &command {
            Command::Send { id, .. } | Command::Callback { id, .. } => rollouts.announce(id),
            Command::Signal(signal) => rollouts.announce(&signal.id),
            Command::Control { id, action, .. } => {
                if let Some(stored) = stored::find(&self.cluster, id)? {
                    let reply = self.cluster.submit(caller, request, stored.control(*action)?).await?;
                    return accepted(reply).map(|_| Reply::Done);
                }
            }
            _ => {}
        }
        // The commands that only prepare a change have no request id.
        let command = match caller.operation().filter(|_| request.is_some()) {
            Some(operation) => Command::Operate(Box::new(operation.clone()), Box::new(command)),
            None => command,
        };
        self.submit(caller, request, EntryCommand::Engine(command)).await
    }

    pub(super) async fn submit(
        &self,
        caller: &Caller,
        request: Option<RequestId>,
        command: EntryCommand,
    ) -> Result<Reply, RequestError> {
        let reply = if matches!(&command, EntryCommand::Engine(command) if is_cancellation(command)) {
            Box::pin(self.cancellations.submit(&self.cluster, caller, request, command)).await
        } else {
            self.cluster.submit(caller, request, command).await
        };
        match reply? {
            EntryReply::Engine(reply) => Ok(reply),
            EntryReply::Rejected(Rejection::Refused(Refusal::UnknownSession(id))) => {
                let stored = stored::find(&self.cluster, &id)?;
                Err(stored.map_or_else(|| Refusal::UnknownSession(id).into(), |stored| stored.refusal()))
            }
            EntryReply::Rejected(rejection) => Err(rejection.into()),
            _ => Err(RequestError::invalid("the request id was used for another request")),
        }
    }
}

impl v1::applications_server::Applications for AppsService {
    type BatchStream = BoxStream<'static, Result<v1::AppAnswers, Status>>;
    type WatchStream = BoxStream<'static, Result<v1::AppSession, Status>>;
    type OutputsStream = BoxStream<'static, Result<v1::AppOutput, Status>>;
    type StreamStream = BoxStream<'static, Result<v1::AppStreamEvent, Status>>;
    type LogsStream = BoxStream<'static, Result<v1::AppLogLine, Status>>;

    async fn deploy(&self, request: Request<v1::DeployRequest>) -> Answer<v1::DeployReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let schemas = request.schemas.clone();
        let version = manifest::version(&request);
        let mut spec = manifest::revision(&self.cluster, &caller, request, Coverage::Whole).await?;
        interface::attach(&mut spec, schemas)?;
        spec.version.clone_from(&version);
        for workflow in spec.protocols_mut() {
            workflow.version.clone_from(&version);
        }
        let app = spec.app.clone();
        let mut warnings: Vec<_> = spec.schedules.iter().filter_map(times::warning).collect();
        // Validate before proposing: a rejected entry stays in the log, and an invalid environment may contain a secret's value.
        let commit = |spec: RevisionSpec| async {
            spec.check()?;
            let spec = recovery_table::attach(&self.cluster, spec);
            self.commit(&caller, None, Command::Deploy(Arc::new(spec))).await
        };
        match values::commit_revision(&self.cluster, spec, commit).await? {
            Reply::Deployed { revision, created } => {
                warnings.extend(standings::held_upload(self.cluster.replica.machine().state().apps(), &app, &version));
                Ok(Response::new(v1::DeployReply { app, revision, created, warnings, version }))
            }
            other => Err(Status::internal(format!("unexpected reply to a deployment: {other:?}"))),
        }
    }

    async fn check_deploy(&self, request: Request<v1::DeployCheckRequest>) -> Answer<v1::DeployCheckReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let spec = manifest::for_check(&self.cluster, &caller, request.revision.unwrap_or_default()).await?;
        let check =
            |spec| compatibility::check_revision(&self.cluster, &caller, recovery_table::attach(&self.cluster, spec));
        Ok(Response::new(values::commit_revision(&self.cluster, spec, check).await?))
    }

    async fn register_worker(&self, request: Request<v1::RegisterWorkerRequest>) -> Answer<v1::RegisterWorkerReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let commit = |command| self.commit(&caller, None, command);
        Ok(Response::new(registration::register(&self.cluster, &caller, request, commit).await?))
    }

    async fn register_candidate(&self, request: Request<v1::CandidateRequest>) -> Answer<v1::RegisterCandidateReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(candidates::register(&self.cluster, &caller, request).await?))
    }

    async fn check_candidate(&self, request: Request<v1::CandidateRequest>) -> Answer<v1::DeployCheckReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(candidates::check(&self.cluster, &caller, request).await?))
    }

    async fn locate_agents(&self, request: Request<v1::LocateAgentsRequest>) -> Answer<v1::LocateAgentsReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(registration::agents(&self.cluster, &caller.access()?, &request.app)))
    }

    async fn attend_run(&self, request: Request<v1::AttendRunRequest>) -> Answer<v1::AttendRunReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(runs::attend(&self.cluster, &caller, request).await?))
    }

    async fn control_schedule(&self, request: Request<v1::AppScheduleRequest>) -> Answer<v1::AppScheduleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, id, command);
        Ok(Response::new(schedules::control::control(&self.cluster, &caller, request, commit).await?))
    }

    async fn set_schedule(&self, request: Request<v1::SetScheduleRequest>) -> Answer<v1::SetScheduleReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, Some(id), command);
        Ok(Response::new(schedules::setting::set(&self.cluster, &caller, request, commit).await?))
    }

    async fn list_schedules(&self, request: Request<v1::ListSchedulesRequest>) -> Answer<v1::ListSchedulesReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(run_blocking(|| schedules::listing::page(&self.cluster.replica, &caller, request))?))
    }

    async fn list_apps(&self, request: Request<v1::ListAppsRequest>) -> Answer<v1::ListAppsReply> {
        let (caller, _) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(listing::apps(&self.cluster.replica, &caller.access()?)))
    }

    async fn interface(&self, request: Request<v1::AppInterfaceRequest>) -> Answer<v1::AppInterface> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(interface::of_app(&self.cluster, &caller.access()?, &request)?))
    }

    async fn recovery_table(&self, request: Request<v1::AppRecoveryTableRequest>) -> Answer<v1::AppRecoveryTable> {
        let (_, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(recovery_table::read(&self.cluster, &request)?))
    }

    async fn allowed(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppAllowed> {
        let (_, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let found = lookup::find(&self.cluster, &SessionId(request.id), None).await?;
        Ok(Response::new(run_blocking(|| interface::allowed(&self.cluster, &found))))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Answer<v1::ReleaseReply> {
        let (caller, request) = self.admission.admit(request).await?;
        planning::release(&self.cluster, &request, |command| self.commit(&caller, None, command)).await?;
        Ok(Response::new(v1::ReleaseReply {}))
    }

    async fn set_limit(&self, request: Request<v1::SetLimitRequest>) -> Answer<v1::SetLimitReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.commit(&caller, None, limits::command(request)?).await?;
        Ok(Response::new(v1::SetLimitReply {}))
    }

    async fn list_limit_overrides(
        &self,
        request: Request<v1::ListLimitOverridesRequest>,
    ) -> Answer<v1::ListLimitOverridesReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let access = caller.access()?;
        Ok(Response::new(limits::overrides(&self.cluster.replica.machine(), &access, &request)?))
    }

    async fn delete_app(&self, request: Request<v1::DeleteAppRequest>) -> Answer<v1::DeleteAppReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.commit(&caller, None, Command::DeleteApp { app: request.app }).await?;
        Ok(Response::new(v1::DeleteAppReply {}))
    }

    async fn start(&self, request: Request<v1::AppStartRequest>) -> Answer<v1::AppStartReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(starts::admit(self, caller, request).await?))
    }

    async fn get(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSession> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let found = lookup::find(&self.cluster, &SessionId(request.id), None).await?;
        let mut session = convert::session(found.summary(), found.into_details());
        status::explain(&self.cluster.replica, &mut session);
        waiting::describe(&self.cluster.replica, &caller.access()?, &mut session);
        // Ignore errors, so that a large value does not make the status depend on the blob store.
        drop(values::resolve(&self.cluster, session.result.as_mut()).await);
        drop(values::resolve(&self.cluster, session.input.as_mut()).await);
        Ok(Response::new(session))
    }

    async fn wait(&self, request: Request<v1::AppWaitRequest>) -> Answer<v1::AppSession> {
        let mut session = self.wait_without_blobs(request).await?;
        values::resolve(&self.cluster, session.result.as_mut()).await?;
        drop(values::resolve(&self.cluster, session.input.as_mut()).await);
        Ok(Response::new(session))
    }

    async fn batch(&self, request: Request<Streaming<v1::AppCalls>>) -> Answer<Self::BatchStream> {
        let caller = self.admission.look(&request)?;
        caller.known().await?.require_values()?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(batch::serve(self.clone(), request)))
    }

    async fn watch(&self, request: Request<v1::AppGetRequest>) -> Answer<Self::WatchStream> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(follow::changes(Arc::clone(&self.cluster), caller, request).await?))
    }

    async fn timeline(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppTimeline> {
        let (_, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let found = lookup::find(&self.cluster, &SessionId(request.id), None).await?;
        Ok(Response::new(found.timeline(&self.cluster).await?))
    }

    async fn list(&self, request: Request<v1::AppListRequest>) -> Answer<v1::AppListReply> {
        let (caller, request) = self.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(search::sessions(&self.cluster, caller.access()?, request).await?))
    }

    async fn signal(&self, request: Request<v1::AppSignalRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let (request_id, payload) = (request::request_id(&request.request_id)?, convert::payload(request.payload));
        let id = SessionId(request.id);
        erasure::intercept_signal(&self.cluster, &id).await?;
        let question = match request.question {
            0 => signals::implied_question(&self.cluster, (&id, request_id), &request.role, &request.label).await?,
            number => Some(number),
        };
        let candidate =
            signal_types::Candidate { role: &request.role, name: &request.label, question, payload: &payload };
        signal_types::check(&self.cluster, (&id, Some(request_id)), candidate).await?;
        let signal =
            |payload| SignalRequest { id: id.clone(), role: request.role, label: request.label, payload, question };
        let commit = |payload| self.commit(&caller, Some(request_id), Command::Signal(Box::new(signal(payload))));
        let reply = values::commit_with(&self.cluster, (&id, "the signal"), payload, commit).await?;
        Ok(Response::new(v1::AppSignalReply { buffered: reply == Reply::Buffered, duplicate: false }))
    }

    async fn send(&self, request: Request<v1::AppSendRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(signals::send(self, &caller, request).await?))
    }

    async fn ask(&self, request: Request<v1::AppSendRequest>) -> Answer<v1::Payload> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(signals::ask(self, caller, request).await?))
    }

    async fn query(&self, request: Request<v1::AppQueryRequest>) -> Answer<v1::AppQueryReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(signals::query(self, caller, request).await?))
    }

    async fn callback(&self, request: Request<v1::AppCallbackRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, Some(id), command);
        Ok(Response::new(callbacks::deliver(&self.cluster, &caller, request, commit).await?))
    }

    async fn inspect_callback(&self, request: Request<v1::AppCallbackInfoRequest>) -> Answer<v1::AppCallbackInfo> {
        let (_, request) = self.admission.admit(request).await?;
        Ok(Response::new(callbacks::inspect(&self.cluster, &SessionId(request.id), &request.token).await?))
    }

    async fn control(&self, request: Request<v1::AppControlRequest>) -> Answer<v1::AppControlReply> {
        let (caller, request) = self.admission.admit(request).await?;
        let (request_id, action) = (request::request_id(&request.request_id)?, request.action());
        let mut reply = v1::AppControlReply::default();
        let has_choices =
            [&request.keep, &request.undo, &request.ask_again, &request.confirm].iter().any(|it| !it.is_empty());
        if action == v1::AppAction::ResumeRepair || has_choices {
            self.commit(&caller, Some(request_id), repairs::resume(request)?).await?;
            return Ok(Response::new(reply));
        }
        let id = SessionId(request.id);
        let command = if !request.undone.is_empty() {
            if action != v1::AppAction::Resume || request.rollback || request.accept_changes {
                let text = "`undone` applies only to `resume`, without `accept_changes` or `rollback`";
                return Err(RequestError::invalid(text).into());
            }
            Command::ResumeUndone { id, undone: request.undone }
        } else if action == v1::AppAction::Upgrade {
            let (command, verdict) = upgrades::prepare(&self.cluster, id, &request.sizes, request.force).await?;
            reply = verdict;
            command
        } else if action == v1::AppAction::Resize && !request.sizes.is_empty() {
            sizes::reshape(&self.cluster, id, &request.sizes, false).await?
        } else if request.accept_changes && action == v1::AppAction::Resume {
            if request.rollback {
                return Err(RequestError::invalid("`accept_changes` and `rollback` exclude each other").into());
            }
            if !acceptance::prepare(&self.cluster, &id, |command| self.commit(&caller, None, command)).await? {
                return Ok(Response::new(v1::AppControlReply::default()));
            }
            Command::Control { id, action: Action::ResumeWithChanges, reason: request.reason }
        } else if request.rollback && action == v1::AppAction::Resume {
            Command::Control { id, action: Action::ResumeWithRollback, reason: request.reason }
        } else {
            Command::Control { id, action: convert::action(request.action)?, reason: request.reason }
        };
        self.commit(&caller, Some(request_id), command).await?;
        Ok(Response::new(reply))
    }

    async fn rewind(&self, request: Request<v1::AppRewindRequest>) -> Answer<v1::AppRewindReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(rewinds::rewind(self, &caller, request).await?))
    }

    async fn repair(&self, request: Request<v1::AppRepairRequest>) -> Answer<v1::AppRewindReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(repairs::repair(self, &caller, request).await?))
    }

    async fn resolve(&self, request: Request<v1::AppResolveRequest>) -> Answer<v1::AppResolveReply> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(resolutions::resolve(self, &caller, request).await?))
    }

    async fn erase(&self, request: Request<v1::AppEraseRequest>) -> Answer<v1::AppErasure> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(Box::pin(erasure::procedure::run(&self.cluster, &caller, request)).await?))
    }

    async fn snapshot(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSnapshot> {
        let (_, Export(request)) = self.admission.admit(request.map(Export)).await?;
        Ok(Response::new(snapshots::take(&self.cluster, &SessionId(request.id)).await?))
    }

    async fn export(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSnapshot> {
        let (_, Export(request)) = self.admission.admit(request.map(Export)).await?;
        Ok(Response::new(exports::take(&self.cluster, &SessionId(request.id)).await?))
    }

    async fn restore(&self, request: Request<v1::AppRestoreRequest>) -> Answer<v1::AppStartReply> {
        let (caller, request) = self.admission.admit(request).await?;
        // Agents trust journals as they trust code, so this takes the permission to deploy the app.
        caller.check_app_access(&request.app)?;
        caller.refuse_worker("start a session from a snapshot")?;
        self.cluster.check_capacity(&request.id)?;
        if imports::is_import(&request) {
            caller.check_session_access(&request.id)?;
            return Ok(Response::new(starts::started(imports::import(self, &caller, request).await?)));
        }
        let prefixes = (caller.access()?.apps, caller.access()?.sessions);
        let commit = |mut restore: Restore| {
            (restore.saved.apps, restore.saved.sessions) = prefixes;
            self.commit(&caller, None, Command::Restore(Box::new(restore)))
        };
        let reply = snapshots::restore(&self.cluster, request, commit).await?;
        Ok(Response::new(starts::started(reply)))
    }

    async fn outputs(&self, request: Request<v1::AppOutputsRequest>) -> Answer<Self::OutputsStream> {
        let (caller, request) = self.admission.admit(request).await?;
        let cluster = Arc::clone(&self.cluster);
        let outputs = follow::outputs(Arc::clone(&cluster), caller, request).await?.and_then(move |mut output| {
            let cluster = Arc::clone(&cluster);
            async move { Ok(values::resolve(&cluster, output.payload.as_mut()).await.map(|()| output)?) }
        });
        Ok(Response::new(outputs.boxed()))
    }

    async fn stream(&self, request: Request<v1::AppStreamRequest>) -> Answer<Self::StreamStream> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(follow::provisional(Arc::clone(&self.cluster), caller, request).await?))
    }

    async fn logs(&self, request: Request<v1::AppLogsRequest>) -> Answer<Self::LogsStream> {
        let (caller, request) = self.admission.admit(request).await?;
        Ok(Response::new(follow::logs(Arc::clone(&self.cluster), caller, request).await?))
    }
}
