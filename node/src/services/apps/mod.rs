//! Implements the `Applications` gRPC service, with which clients deploy apps and run sessions. Its submodules have most of the handlers'
//! logic, the streams to agents, and the leader's scheduler.

mod archive;
mod batch;
mod cancellations;
pub(crate) mod directives;
pub(crate) mod erasure;
pub(crate) mod hosts;
mod inheritance;
pub(crate) mod offloading;
pub(crate) mod revisions;
pub(crate) mod scheduler;
mod schedules;
pub(crate) mod sessions;
mod stores;
mod values;
pub(crate) mod workers;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::apps::command::{Action, AppCommand, AppReply, Refusal, SignalRequest, Start};
use rekindle_statemachine::apps::flow::{Debounce, Flow};
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::saved::Restore;
use rekindle_statemachine::apps::session::Binding;
use rekindle_statemachine::apps::trace::TraceContext;
use rekindle_statemachine::command::{Command, Rejection, Reply};
use rekindle_statemachine::ids::{RequestId, SessionId};
use tonic::{Request, Response, Status, Streaming};

use self::cancellations::{Cancellations, is_cancellation};
use self::revisions::manifest::Coverage;
use self::revisions::{compatibility, listing, manifest, recovery_table, sizes, upgrades};
use self::scheduler::placement::Placement;
use self::sessions::{
    callbacks, exports, follow, imports, interface, lookup, repairs, resolutions, rewinds, same_input, search,
    signal_types, signals, snapshots, stored, waiting,
};
use self::workers::{acceptance, candidates, registration, runs, shares, standings, status};
use super::Answer;
use super::authorization::{Caller, Export};
use super::cluster::{ClusterService, accepted};
use crate::runtime::threads::run_blocking;

#[derive(Clone)]
pub(crate) struct AppsService {
    pub(crate) cluster: Arc<ClusterService>,
    pub(crate) cancellations: Arc<Cancellations>,
}

fn started(reply: AppReply) -> v1::AppStartReply {
    match reply {
        AppReply::Debounced { id } => v1::AppStartReply { created: false, debounced_id: id.0 },
        reply => v1::AppStartReply { created: reply == AppReply::Started { created: true }, ..<_>::default() },
    }
}

impl AppsService {
    /// Serves `Wait`, but leaves references to the blob store in the session.
    async fn wait_without_blobs(&self, request: Request<v1::AppWaitRequest>) -> Result<v1::AppSession, RequestError> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        follow::wait(Arc::clone(&self.cluster), caller, request).await
    }

    async fn commit(
        &self,
        caller: &Caller,
        request: Option<RequestId>,
        command: AppCommand,
    ) -> Result<AppReply, RequestError> {
        if let Some(reply) = erasure::intercept(&self.cluster, &command).await? {
            return Ok(reply);
        }
        let rollouts = &self.cluster.replica.apps().rollouts;
        match &command {
            AppCommand::Send { id, .. } | AppCommand::Callback { id, .. } => rollouts.announce(id),
            AppCommand::Signal(signal) => rollouts.announce(&signal.id),
            AppCommand::Control { id, action, .. } => {
                if let Some(stored) = stored::find(&self.cluster, id)? {
                    let reply = self.cluster.submit(caller, request, stored.control(*action)?).await?;
                    return accepted(reply).map(|_| AppReply::Done);
                }
            }
            _ => {}
        }
        // The commands that only prepare a change have no request id.
        let command = match caller.operation().filter(|_| request.is_some()) {
            Some(operation) => AppCommand::Operate(Box::new(operation.clone()), Box::new(command)),
            None => command,
        };
        self.submit(caller, request, Command::App(command)).await
    }

    async fn submit(
        &self,
        caller: &Caller,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<AppReply, RequestError> {
        let reply = if matches!(&command, Command::App(command) if is_cancellation(command)) {
            Box::pin(self.cancellations.submit(&self.cluster, caller, request, command)).await
        } else {
            self.cluster.submit(caller, request, command).await
        };
        match reply? {
            Reply::App(reply) => Ok(reply),
            Reply::Rejected(Rejection::App(Refusal::UnknownSession(id))) => {
                let stored = stored::find(&self.cluster, &id)?;
                Err(stored.map_or_else(|| Refusal::UnknownSession(id).into(), |stored| stored.refusal()))
            }
            Reply::Rejected(rejection) => Err(rejection.into()),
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
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let schemas = request.schemas.clone();
        let version = manifest::version(&self.cluster, &request);
        let mut spec = manifest::revision(&self.cluster, &caller, request, Coverage::Whole).await?;
        interface::attach(&mut spec, schemas)?;
        spec.version.clone_from(&version);
        for workflow in spec.protocols_mut() {
            workflow.version.clone_from(&version);
        }
        let app = spec.app.clone();
        let mut warnings: Vec<_> = spec.schedules.iter().filter_map(schedules::times::warning).collect();
        // Validate before proposing: a rejected entry stays in the log, and an invalid environment may contain a secret's value.
        let commit = |spec: RevisionSpec| async {
            spec.check()?;
            let spec = recovery_table::attach(&self.cluster, spec);
            self.commit(&caller, None, AppCommand::Deploy(Arc::new(spec))).await
        };
        match values::commit_revision(&self.cluster, spec, commit).await? {
            AppReply::Deployed { revision, created } => {
                warnings.extend(standings::held_upload(self.cluster.replica.state().apps(), &app, &version));
                Ok(Response::new(v1::DeployReply { app, revision, created, warnings, version }))
            }
            other => Err(Status::internal(format!("unexpected reply to a deployment: {other:?}"))),
        }
    }

    async fn check_deploy(&self, request: Request<v1::DeployCheckRequest>) -> Answer<v1::DeployCheckReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let spec = manifest::for_check(&self.cluster, &caller, request.revision.unwrap_or_default()).await?;
        let check =
            |spec| compatibility::check_revision(&self.cluster, &caller, recovery_table::attach(&self.cluster, spec));
        Ok(Response::new(values::commit_revision(&self.cluster, spec, check).await?))
    }

    async fn register_worker(&self, request: Request<v1::RegisterWorkerRequest>) -> Answer<v1::RegisterWorkerReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        let commit = |command| self.commit(&caller, None, command);
        Ok(Response::new(registration::register(&self.cluster, &caller, request, commit).await?))
    }

    async fn register_candidate(&self, request: Request<v1::CandidateRequest>) -> Answer<v1::RegisterCandidateReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(candidates::register(&self.cluster, &caller, request).await?))
    }

    async fn check_candidate(&self, request: Request<v1::CandidateRequest>) -> Answer<v1::DeployCheckReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(candidates::check(&self.cluster, &caller, request).await?))
    }

    async fn locate_agents(&self, request: Request<v1::LocateAgentsRequest>) -> Answer<v1::LocateAgentsReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(registration::agents(&self.cluster, &caller.access()?, &request.app)))
    }

    async fn attend_run(&self, request: Request<v1::AttendRunRequest>) -> Answer<v1::AttendRunReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(runs::attend(&self.cluster, &caller, request).await?))
    }

    async fn control_schedule(&self, request: Request<v1::AppScheduleRequest>) -> Answer<v1::AppScheduleReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, id, command);
        Ok(Response::new(schedules::control::control(&self.cluster, &caller, request, commit).await?))
    }

    async fn set_schedule(&self, request: Request<v1::SetScheduleRequest>) -> Answer<v1::SetScheduleReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, Some(id), command);
        Ok(Response::new(schedules::setting::set(&self.cluster, &caller, request, commit).await?))
    }

    async fn list_schedules(&self, request: Request<v1::ListSchedulesRequest>) -> Answer<v1::ListSchedulesReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(run_blocking(|| schedules::listing::page(&self.cluster.replica, &caller, request))?))
    }

    async fn list_apps(&self, request: Request<v1::ListAppsRequest>) -> Answer<v1::ListAppsReply> {
        let (caller, _) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(listing::apps(&self.cluster.replica, &caller.access()?)))
    }

    async fn interface(&self, request: Request<v1::AppInterfaceRequest>) -> Answer<v1::AppInterface> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(interface::of_app(&self.cluster, &caller.access()?, &request)?))
    }

    async fn recovery_table(&self, request: Request<v1::AppRecoveryTableRequest>) -> Answer<v1::AppRecoveryTable> {
        let (_, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(recovery_table::read(&self.cluster, &request)?))
    }

    async fn allowed(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppAllowed> {
        let (_, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let found = lookup::find(&self.cluster, &SessionId(request.id), None).await?;
        Ok(Response::new(run_blocking(|| interface::allowed(&self.cluster, &found))))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Answer<v1::ReleaseReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        shares::release(&self.cluster, &request, |command| self.commit(&caller, None, command)).await?;
        Ok(Response::new(v1::ReleaseReply {}))
    }

    async fn set_limit(&self, request: Request<v1::SetLimitRequest>) -> Answer<v1::SetLimitReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.commit(&caller, None, revisions::limits::command(request)?).await?;
        Ok(Response::new(v1::SetLimitReply {}))
    }

    async fn list_limit_overrides(
        &self,
        request: Request<v1::ListLimitOverridesRequest>,
    ) -> Answer<v1::ListLimitOverridesReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let access = caller.access()?;
        Ok(Response::new(revisions::limits::overrides(&self.cluster.replica.state(), &access, &request)?))
    }

    async fn delete_app(&self, request: Request<v1::DeleteAppRequest>) -> Answer<v1::DeleteAppReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.commit(&caller, None, AppCommand::DeleteApp { app: request.app }).await?;
        Ok(Response::new(v1::DeleteAppReply {}))
    }

    async fn start(&self, request: Request<v1::AppStartRequest>) -> Answer<v1::AppStartReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let (request_id, signal) = signals::for_start(&request, &caller)?;
        let (id, input) = (SessionId(request.id), convert::payload(request.input));
        self.cluster.check_capacity(&id.0)?;
        let run = Some(&request.run_registration).filter(|registration| !registration.is_empty());
        let pin = run.map(|run| runs::pin(&self.cluster, &caller, run, &id)).transpose()?;
        let is_free = pin.is_none() && request.revision == 0;
        let choice = shares::choose(&self.cluster, (&request.app, &id), request.versions, is_free).await?;
        let versions = choice.as_ref().map_or_default(|choice| choice.versions.clone());
        let binding = Binding { pin, versions, ..Binding::default() };
        let preferred = (binding.holder(), choice.as_deref());
        let network =
            sizes::for_start(&self.cluster, (&request.app, request.revision), preferred, &request.sizes).await?;
        let host = {
            let outages = self.cluster.replica.apps().outages();
            let (hosts, state) = (self.cluster.replica.apps().hosts(), self.cluster.replica.state());
            state
                .apps()
                .resolve_for(&request.app, binding.holder(), choice.as_deref())
                .ok()
                .and_then(|(_, spec)| Placement::new(&state, hosts).despite(outages).choose(&id, spec, &binding))
        };
        let trace = TraceContext::parse(&request.traceparent, &request.tracestate);
        let flow = Flow { key: request.key, priority: request.priority, ..Flow::default() };
        let debounce = match request.debounce_ms {
            0 => None,
            quiet_ms => Some(Debounce { quiet_ms, scope: caller.access()?.sessions }),
        };
        let start = Start {
            app: request.app,
            id: id.clone(),
            input: Payload::default(),
            timeout_ms: Some(request.timeout_ms).filter(|ms| *ms > 0),
            delay_ms: request.delay_ms,
            labels: request.labels.into_iter().collect(),
            seed: rand::random(),
            host,
            network,
            signal,
            reuses_finished: request.reuse_finished,
            trace,
            flow,
            debounce,
            apps: caller.access()?.apps,
            pin: binding.pin,
            scheduled_at: None,
            choice,
            sessions: caller.access()?.sessions,
        };
        if let Some(reply) = erasure::intercept_upload(&self.cluster, &start, &input).await? {
            return Ok(Response::new(started(reply)));
        }
        let compares_input = !request.reuse_existing && start.signal.is_none();
        signals::check_start(self, &caller, (&start, &input, request_id), request.reuse_existing).await?;
        let commit = |input| self.commit(&caller, request_id, AppCommand::Start(Box::new(Start { input, ..start })));
        let reply = values::commit_with(&self.cluster, (&id, "the input"), input.clone(), commit).await?;
        if compares_input && reply == (AppReply::Started { created: false }) {
            same_input::check(&self.cluster, &caller, &id, &input).await?;
        }
        if let AppReply::Late { session, signal } = reply {
            signals::confirm(self, caller, (id, session), signal).await?;
        }
        Ok(Response::new(started(reply)))
    }

    async fn get(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSession> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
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
        let caller = self.cluster.admission.look(&request)?;
        caller.known().await?.require_values()?;
        self.cluster.consensus.leading()?;
        Ok(Response::new(batch::serve(self.clone(), request)))
    }

    async fn watch(&self, request: Request<v1::AppGetRequest>) -> Answer<Self::WatchStream> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(follow::changes(Arc::clone(&self.cluster), caller, request).await?))
    }

    async fn timeline(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppTimeline> {
        let (_, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        let found = lookup::find(&self.cluster, &SessionId(request.id), None).await?;
        Ok(Response::new(found.timeline(&self.cluster).await?))
    }

    async fn list(&self, request: Request<v1::AppListRequest>) -> Answer<v1::AppListReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        self.cluster.consensus.read_barrier().await?;
        Ok(Response::new(search::sessions(&self.cluster, caller.access()?, request).await?))
    }

    async fn signal(&self, request: Request<v1::AppSignalRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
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
        let commit = |payload| self.commit(&caller, Some(request_id), AppCommand::Signal(Box::new(signal(payload))));
        let reply = values::commit_with(&self.cluster, (&id, "the signal"), payload, commit).await?;
        Ok(Response::new(v1::AppSignalReply { buffered: reply == AppReply::Buffered, duplicate: false }))
    }

    async fn send(&self, request: Request<v1::AppSendRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(signals::send(self, &caller, request).await?))
    }

    async fn ask(&self, request: Request<v1::AppSendRequest>) -> Answer<v1::Payload> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(signals::ask(self, caller, request).await?))
    }

    async fn query(&self, request: Request<v1::AppQueryRequest>) -> Answer<v1::AppQueryReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(signals::query(self, caller, request).await?))
    }

    async fn callback(&self, request: Request<v1::AppCallbackRequest>) -> Answer<v1::AppSignalReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let commit = |id, command| self.commit(&caller, Some(id), command);
        Ok(Response::new(callbacks::deliver(&self.cluster, &caller, request, commit).await?))
    }

    async fn inspect_callback(&self, request: Request<v1::AppCallbackInfoRequest>) -> Answer<v1::AppCallbackInfo> {
        let (_, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(callbacks::inspect(&self.cluster, &SessionId(request.id), &request.token).await?))
    }

    async fn control(&self, request: Request<v1::AppControlRequest>) -> Answer<v1::AppControlReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let (request_id, action) = (request::request_id(&request.request_id)?, request.action());
        let mut reply = v1::AppControlReply::default();
        let has_choices = [&request.keep, &request.ask_again, &request.confirm].iter().any(|it| !it.is_empty());
        if action == v1::AppAction::ResumeRepair || has_choices {
            self.commit(&caller, Some(request_id), repairs::resume(&self.cluster, request)?).await?;
            return Ok(Response::new(reply));
        }
        let id = SessionId(request.id);
        let command = if !request.undone.is_empty() {
            if action != v1::AppAction::Resume || request.rollback || request.accept_changes {
                let text = "`undone` applies only to `resume`, without `accept_changes` or `rollback`";
                return Err(RequestError::invalid(text).into());
            }
            AppCommand::ResumeUndone { id, undone: request.undone }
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
            AppCommand::Control { id, action: Action::ResumeWithChanges, reason: request.reason }
        } else if request.rollback && action == v1::AppAction::Resume {
            AppCommand::Control { id, action: Action::ResumeWithRollback, reason: request.reason }
        } else {
            AppCommand::Control { id, action: convert::action(request.action)?, reason: request.reason }
        };
        self.commit(&caller, Some(request_id), command).await?;
        Ok(Response::new(reply))
    }

    async fn rewind(&self, request: Request<v1::AppRewindRequest>) -> Answer<v1::AppRewindReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(rewinds::rewind(self, &caller, request).await?))
    }

    async fn repair(&self, request: Request<v1::AppRepairRequest>) -> Answer<v1::AppRewindReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(repairs::repair(self, &caller, request).await?))
    }

    async fn resolve(&self, request: Request<v1::AppResolveRequest>) -> Answer<v1::AppResolveReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(resolutions::resolve(self, &caller, request).await?))
    }

    async fn erase(&self, request: Request<v1::AppEraseRequest>) -> Answer<v1::AppErasure> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(Box::pin(erasure::procedure::run(&self.cluster, &caller, request)).await?))
    }

    async fn snapshot(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSnapshot> {
        let (_, Export(request)) = self.cluster.admission.admit(request.map(Export)).await?;
        Ok(Response::new(snapshots::take(&self.cluster, &SessionId(request.id)).await?))
    }

    async fn export(&self, request: Request<v1::AppGetRequest>) -> Answer<v1::AppSnapshot> {
        let (_, Export(request)) = self.cluster.admission.admit(request.map(Export)).await?;
        Ok(Response::new(exports::take(&self.cluster, &SessionId(request.id)).await?))
    }

    async fn restore(&self, request: Request<v1::AppRestoreRequest>) -> Answer<v1::AppStartReply> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        // Agents trust journals as they trust code, so this takes the permission to deploy the app.
        caller.check_app_access(&request.app)?;
        caller.refuse_worker("start a session from a snapshot")?;
        self.cluster.check_capacity(&request.id)?;
        if imports::is_import(&request) {
            caller.check_session_access(&request.id)?;
            return Ok(Response::new(started(imports::import(self, &caller, request).await?)));
        }
        let prefixes = (caller.access()?.apps, caller.access()?.sessions);
        let commit = |mut restore: Restore| {
            (restore.saved.apps, restore.saved.sessions) = prefixes;
            self.commit(&caller, None, AppCommand::Restore(Box::new(restore)))
        };
        let reply = snapshots::restore(&self.cluster, request, commit).await?;
        Ok(Response::new(started(reply)))
    }

    async fn outputs(&self, request: Request<v1::AppOutputsRequest>) -> Answer<Self::OutputsStream> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        let cluster = Arc::clone(&self.cluster);
        let outputs = follow::outputs(Arc::clone(&cluster), caller, request).await?.and_then(move |mut output| {
            let cluster = Arc::clone(&cluster);
            async move { Ok(values::resolve(&cluster, output.payload.as_mut()).await.map(|()| output)?) }
        });
        Ok(Response::new(outputs.boxed()))
    }

    async fn stream(&self, request: Request<v1::AppStreamRequest>) -> Answer<Self::StreamStream> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(follow::provisional(Arc::clone(&self.cluster), caller, request).await?))
    }

    async fn logs(&self, request: Request<v1::AppLogsRequest>) -> Answer<Self::LogsStream> {
        let (caller, request) = self.cluster.admission.admit(request).await?;
        Ok(Response::new(follow::logs(Arc::clone(&self.cluster), caller, request).await?))
    }
}
