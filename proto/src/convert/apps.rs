//! Converts the state machine's app sessions, with their statuses, events and payloads, to the messages of the `Applications` service.

use rekindle_model::command::Action;
use rekindle_model::effect::{Kind, SessionEvent};
use rekindle_model::interactions::inbox::Wait;
use rekindle_model::interactions::resolutions::open_steps;
use rekindle_model::journal::{Question, Recovery, Verdict};
use rekindle_model::revision::workflows::qualified;
use rekindle_model::rollback::AffectedStep;
use rekindle_model::session::activity::BranchSummary;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::provenance::{PARENT_LABEL, Provenance, Starter, is_cluster_label, parent_id};
use rekindle_model::session::steps::StepSummary;
use rekindle_model::session::summary::{Details, RoleDetails, Summary};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use super::rollbacks;
use crate::status::RequestError;
use crate::v1;

impl From<Payload> for v1::Payload {
    fn from(Payload { content_type, data }: Payload) -> Self {
        v1::Payload { content_type, data }
    }
}

impl v1::AppSession {
    /// The name that the session was started with: the app, or `APP.WORKFLOW`.
    pub fn name(&self) -> String {
        qualified(&self.app, &self.workflow)
    }

    /// The open questions of all roles, each with the name of its role.
    pub fn questions(&self) -> impl Iterator<Item = (&str, &v1::AppQuestion)> {
        self.roles.iter().flat_map(|role| role.question.iter().chain(&role.waits).map(|it| (role.name.as_str(), it)))
    }
}

impl v1::AppListRequest {
    /// Whether a session's start and end are in the requested ranges. `ended_ms` is 0 if it is unfinished.
    pub fn covers_times(&self, started_ms: u64, ended_ms: u64) -> bool {
        let is_within = |time: u64, since: u64, until: u64| since <= time && (until == 0 || time < until);
        is_within(started_ms, self.since_ms, self.until_ms)
            && (!self.needs_end() || (ended_ms > 0 && is_within(ended_ms, self.ended_since_ms, self.ended_until_ms)))
    }

    /// Whether it filters by the time of the end.
    pub fn needs_end(&self) -> bool {
        self.ended_since_ms > 0 || self.ended_until_ms > 0
    }
}

pub fn payload(wire: Option<v1::Payload>) -> Payload {
    wire.map_or_default(|v1::Payload { content_type, data }| Payload { content_type, data })
}

pub fn action(number: i32) -> Result<Action, RequestError> {
    Ok(match v1::AppAction::try_from(number).unwrap_or_default() {
        v1::AppAction::Cancel => Action::Cancel,
        v1::AppAction::Terminate => Action::Terminate,
        v1::AppAction::Pause => Action::Pause,
        v1::AppAction::Resume | v1::AppAction::ResumeRepair => Action::Resume,
        v1::AppAction::Upgrade => Action::Upgrade,
        v1::AppAction::Delete => Action::Delete,
        v1::AppAction::Resize => return Err(RequestError::invalid("a resize needs at least one size".to_owned())),
        v1::AppAction::Unspecified => return Err(RequestError::invalid(format!("action {number} is not known"))),
    })
}

pub fn status(status: Status) -> v1::AppStatus {
    match status {
        Status::Delayed => v1::AppStatus::Delayed,
        Status::Queued => v1::AppStatus::Queued,
        Status::Running => v1::AppStatus::Running,
        Status::Waiting => v1::AppStatus::Waiting,
        Status::Paused => v1::AppStatus::Paused,
        Status::Completed => v1::AppStatus::Completed,
        Status::Failed => v1::AppStatus::Failed,
        Status::Cancelled => v1::AppStatus::Cancelled,
        Status::TimedOut => v1::AppStatus::TimedOut,
        Status::Terminated => v1::AppStatus::Terminated,
    }
}

pub fn event(event: &SessionEvent) -> v1::AppEvent {
    let (app, generation, at_ms) = (event.app.clone(), event.generation.0, event.at_ms);
    let of = |kind: v1::AppEventKind| v1::AppEvent { kind: kind.into(), app, generation, at_ms, ..<_>::default() };
    match event.kind.clone() {
        Kind::Started => of(v1::AppEventKind::Started),
        Kind::Running(agent) => v1::AppEvent { agent: agent.0, ..of(v1::AppEventKind::Running) },
        Kind::Waiting => of(v1::AppEventKind::Waiting),
        Kind::Recovery { cause, role } => {
            v1::AppEvent { reason: cause, role: role.unwrap_or_default(), ..of(v1::AppEventKind::Recovery) }
        }
        Kind::Paused { reason } => v1::AppEvent { reason, ..of(v1::AppEventKind::Paused) },
        Kind::Continued => of(v1::AppEventKind::Continued),
        Kind::Ended { status: outcome, reason } => {
            v1::AppEvent { reason, outcome: status(outcome).into(), ..of(v1::AppEventKind::Ended) }
        }
    }
}

fn provenance(recorded: Provenance) -> Option<v1::AppProvenance> {
    let (is_fork, schedule) = match recorded.starter {
        Starter::Unrecorded => return None,
        Starter::Client | Starter::Parent => (false, String::new()),
        Starter::Fork => (true, String::new()),
        Starter::Schedule(name) => (false, name),
    };
    let ancestors =
        recorded.ancestors.into_iter().map(|it| v1::AppAncestor { id: it.id.0, generation: it.generation.0 });
    Some(v1::AppProvenance { ancestors: ancestors.collect(), is_fork, schedule })
}

pub fn summary(summary: Summary) -> v1::AppSession {
    let labels = summary.labels.iter();
    let own = labels.filter(|(name, value)| is_cluster_label(&summary.id, summary.provenance.as_deref(), name, value));
    let cluster_labels = own.map(|(name, _)| name.clone()).collect();
    let parent = parent_id(&summary.id, summary.provenance.as_deref(), summary.labels.get(PARENT_LABEL));
    v1::AppSession {
        parent: parent.unwrap_or_default().to_owned(),
        has_children: summary.has_children,
        fair_key: summary.flow.fair_key,
        cluster_labels,
        generation: summary.generation.0,
        provenance: summary.provenance.and_then(|recorded| provenance(*recorded)),
        id: summary.id.0,
        app: summary.app,
        workflow: summary.workflow,
        revision: summary.revision,
        status: status(summary.status).into(),
        reason: summary.reason,
        started_ms: summary.started.0,
        finished_ms: summary.finished.unwrap_or_default().0,
        labels: summary.labels.into_iter().collect(),
        agent: summary.agent.unwrap_or_default().0,
        key: summary.flow.key,
        priority: summary.flow.priority,
        orphaned_step_count: summary.orphans,
        version: summary.versions.get("").cloned().unwrap_or_default(),
        ..v1::AppSession::default()
    }
}

/// The summary with the result and the orphaned steps.
pub fn outcome(brief: Summary, details: Details) -> v1::AppSession {
    let names: Vec<_> = details.roles.iter().map(|role| (role.name.as_str(), role.external)).collect();
    let listed = with_listed_steps(brief, details.orphaned, &names);
    v1::AppSession { result: details.result.map(Into::into), ..listed }
}

fn with_listed_steps(brief: Summary, listed: Vec<AffectedStep>, names: &rollbacks::Roles<'_>) -> v1::AppSession {
    let open = open_steps(listed, &brief.resolutions);
    let resolved = brief.resolutions.iter().map(|it| v1::AppResolution {
        step: Some(rollbacks::step(&it.step, names)),
        time_ms: it.time.0,
        who: it.who.clone(),
        reason: it.reason.clone(),
    });
    let resolved_steps = resolved.collect();
    v1::AppSession {
        orphaned_steps: open.iter().map(|step| rollbacks::step(step, names)).collect(),
        orphaned_step_count: open.len() as u64,
        resolved_steps,
        ..summary(brief)
    }
}

pub fn session(brief: Summary, details: Details) -> v1::AppSession {
    let roles = &details.roles;
    let name = |role: RoleId| roles.get(role.index()).map_or_default(|role| role.name.clone());
    let question = |role: &RoleDetails, question: &Question| v1::AppQuestion {
        number: question.number,
        sender: name(question.from),
        label: question.label.clone(),
        payload: Some(question.payload.clone().into()),
        answers: question.answers.clone(),
        expires_ms: role.deadline.unwrap_or_default().0,
        ..v1::AppQuestion::default()
    };
    let wait = |Wait { number, role, listener, due }: &Wait| v1::AppQuestion {
        number: *number,
        sender: name(*role),
        label: listener.label().to_owned(),
        payload: listener.about.clone().map(Into::into),
        answers: vec![listener.label().to_owned()],
        expires_ms: due.unwrap_or_default().0,
        type_name: listener.type_name.clone(),
        exclusive: listener.about.is_some(),
        ..v1::AppQuestion::default()
    };
    let role = |(id, role): (RoleId, &RoleDetails)| v1::AppRole {
        waits: details.waits.iter().filter(|it| it.role == id).map(wait).collect(),
        published: details.published.get(&id).cloned().map(Into::into),
        name: role.name.clone(),
        external: role.external,
        outputs: role.outputs.count,
        agents: role.agents.iter().map(|agent| agent.0.clone()).collect(),
        question: role.question.as_deref().map(|it| question(role, it)),
    };
    let step = |step: StepSummary| v1::AppStep {
        role: name(step.role),
        name: step.name,
        attempts: step.attempts,
        succeeded: step.verdict == Some(Verdict::Ok),
        running: step.verdict.is_none(),
        errors: step.errors,
        time_ms: step.time.0,
        retrying: step.retrying,
    };
    let branch = |branch: BranchSummary| v1::AppBranch {
        time_ms: branch.time.0,
        role: name(branch.role),
        trigger: branch.trigger.source(),
        question: branch.question.unwrap_or(0),
    };
    let recovery = |recovery: Recovery| {
        let with_code = (0..).map(RoleId).zip(roles).filter(|(_, role)| !role.external).map(|(id, _)| id);
        let with_code = with_code.filter(|id| !recovery.leaves_down(*id));
        let cuts = || details.rollbacks.iter().filter(|it| it.time == recovery.time).flat_map(|it| &it.cuts);
        let is_restarted = |id: &RoleId| recovery.concerns(*id) || cuts().any(|cut| cut.role == *id);
        let (restarted, unaffected): (Vec<_>, Vec<_>) = with_code.partition(is_restarted);
        let [restarted, unaffected] = [restarted, unaffected].map(|ids| ids.into_iter().map(name).collect());
        v1::AppRecovery { time_ms: recovery.time.0, cause: recovery.cause, restarted, unaffected }
    };
    let names: Vec<_> = roles.iter().map(|role| (role.name.as_str(), role.external)).collect();
    v1::AppSession {
        patches_off: details.patches_off,
        rollbacks: details.rollbacks.iter().map(|it| rollbacks::rollback(it, &names)).collect(),
        result: details.result.map(Into::into),
        input: Some(details.input.into()),
        roles: (0..).map(RoleId).zip(roles).map(role).collect(),
        steps: details.steps.into_iter().map(step).collect(),
        branches: details.branches.into_iter().map(branch).collect(),
        recoveries: details.recoveries.into_iter().map(recovery).collect(),
        ..with_listed_steps(brief, details.orphaned, &names)
    }
}
