//! A session as clients see it, whether it is unfinished or in the history.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Trigger;
use serde::{Deserialize, Serialize};

use super::flow::Flow;
use super::inbox::Exchange;
use super::inbox::Wait;
use super::journal::{BACKOFF_KEY, DEADLINE_KEY, Event, Question, Recovery, StepOutcome, Verdict};
use super::payload::Payload;
use super::revision::Revision;
use super::rollback::AffectedStep;
use super::rollback::Rollback;
use super::session::{AppSession, Log, Outputs, Phase};
use super::timeline::Timeline;
use super::{limits, resources, spread};
use crate::ids::{AgentId, EntryTime, Generation, SessionId};

/// The maximum number of errors in a step's summary.
pub(super) const MAX_ERRORS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Delayed,
    Queued,
    Running,
    Waiting,
    Paused,
    Completed,
    Failed,
    Cancelled,
    TimedOut,
    Terminated,
}

/// A session's row in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub id: SessionId,
    pub generation: Generation,
    pub app: String,
    pub revision: u64,
    pub status: Status,
    pub reason: String,
    pub started: EntryTime,
    pub finished: Option<EntryTime>,
    pub labels: BTreeMap<String, String>,
    pub agent: Option<AgentId>,
    pub workflow: String,
    pub flow: Flow,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Details {
    pub input: Payload,
    pub result: Option<Payload>,
    pub result_role: RoleId,
    pub roles: Vec<RoleDetails>,
    pub steps: Vec<StepSummary>,
    pub branches: Vec<BranchSummary>,
    pub recoveries: Vec<Recovery>,
    pub log: Log,
    pub rollbacks: Vec<Rollback>,
    /// Steps that a rollback has displaced, and that no role has requested again.
    pub orphaned: Vec<AffectedStep>,
    pub published: BTreeMap<RoleId, Payload>,
    /// The open questions of roles with code.
    pub waits: Vec<Wait>,
    /// The last requests and replies of a finished session.
    pub exchanges: Vec<Exchange>,
    /// Set only in the history; an unfinished session holds its timeline itself.
    pub timeline: Timeline,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleDetails {
    pub name: String,
    pub external: bool,
    pub question: Option<Box<Question>>,
    /// When the runtime takes the role's `after` branch.
    #[serde(skip)]
    pub deadline: Option<EntryTime>,
    pub outputs: Outputs,
    /// The agents that run the role if its session is spread, one for each voting copy.
    #[serde(skip)]
    pub agents: Vec<AgentId>,
}

/// A step with all its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepSummary {
    pub role: RoleId,
    pub name: String,
    pub attempts: u32,
    /// The verdict of the last attempt; `None` while it runs.
    pub verdict: Option<Verdict>,
    pub errors: Vec<String>,
    pub time: EntryTime,
    /// The last attempt failed, and another follows.
    #[serde(skip)]
    pub retrying: bool,
}

/// A branch that the runtime took for a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BranchSummary {
    pub time: EntryTime,
    pub role: RoleId,
    pub trigger: Trigger,
    /// The number of the question that it closed.
    pub question: Option<u64>,
}

/// The failed attempts, by role and key, whose backoff is running or has passed.
fn retried(session: &AppSession) -> BTreeSet<(RoleId, &str)> {
    let mut timers: Vec<_> = session.timers.iter().map(|timer| (timer.role, timer.key.as_str())).collect();
    for (id, role) in (0..).map(RoleId).zip(&session.roles) {
        // A cancellation or a runtime-taken branch abandons the steps before it.
        let events = role.journal.events.iter().rev();
        for event in events.take_while(|event| !matches!(event, Event::Cancelled | Event::Taken(_))) {
            if let Event::Fired(timer) = event {
                timers.push((id, timer.key.as_str()));
            }
        }
    }
    timers.into_iter().filter_map(|(role, key)| Some((role, key.strip_suffix(BACKOFF_KEY)?))).collect()
}

/// Adds an attempt to the summary of its step, after the `deleted` errors of its earlier runs.
pub(super) fn fold(
    steps: &mut Vec<StepSummary>,
    role: RoleId,
    (name, attempts): (&str, u32),
    deleted: impl Iterator<Item = String>,
    outcome: Option<&StepOutcome>,
) {
    let is_earlier_attempt = |step: &StepSummary| {
        step.role == role && step.name == name && step.attempts < attempts && step.verdict != Some(Verdict::Ok)
    };
    let earlier = steps.iter().rposition(is_earlier_attempt).map(|at| steps.remove(at));
    let mut errors = earlier.map(|step| step.errors).unwrap_or_default();
    errors.extend(deleted);
    errors.extend(outcome.filter(|outcome| outcome.verdict != Verdict::Ok).map(|outcome| outcome.error.clone()));
    errors.drain(..errors.len().saturating_sub(MAX_ERRORS));
    if steps.len() >= limits::SUMMARY_ENTRIES {
        steps.remove(0);
    }
    let (verdict, time) = (outcome.map(|outcome| outcome.verdict), outcome.map(|outcome| outcome.time));
    let name = name.to_owned();
    steps.push(StepSummary { role, name, attempts, verdict, errors, time: time.unwrap_or_default(), retrying: false });
}

impl Status {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Status::Delayed => "delayed",
            Status::Queued => "queued",
            Status::Running => "running",
            Status::Waiting => "waiting",
            Status::Paused => "paused",
            Status::Completed => "completed",
            Status::Failed => "failed",
            Status::Cancelled => "cancelled",
            Status::TimedOut => "timed_out",
            Status::Terminated => "terminated",
        }
    }

    pub fn of(phase: &Phase) -> Self {
        match phase {
            Phase::Delayed => Status::Delayed,
            Phase::Queued | Phase::Ready => Status::Queued,
            Phase::Running(_) => Status::Running,
            Phase::Waiting => Status::Waiting,
            Phase::Paused => Status::Paused,
        }
    }
}

impl Summary {
    pub fn of(session: &AppSession, revision: &Revision) -> Self {
        let reason = match (&session.pause, &session.stop, &session.phase) {
            (Some(pause), Some(_), _) => {
                format!("{}; its cleanup is unfinished: upgrade and resume it, or terminate it", pause.reason)
            }
            (Some(pause), None, _) => pause.reason.clone(),
            (_, Some(stop), _) => format!("stopping: {}", stop.reason),
            (_, _, Phase::Queued) => session.queued_reason(&revision.spec),
            (_, _, Phase::Ready) if session.awaits_delegates() => {
                "its agent was lost: waiting for its other agents to stop its workers".to_owned()
            }
            (_, _, Phase::Ready) => resources::waiting_reason(&revision.spec, session.network(&revision.spec)),
            _ if session.unplaced().next().is_some() => "some of its roles are waiting for an agent".to_owned(),
            (_, _, Phase::Running(_)) if session.destinations().next().is_some() => {
                "moving: waiting for its roles' running steps and checkpoints".to_owned()
            }
            _ if session.full_queue().is_some() => {
                format!(
                    "a child session waits for space in the queue of app `{}`",
                    session.full_queue().unwrap_or_default()
                )
            }
            _ if session.reshape.is_some() => {
                "resizing or upgrading: waiting for every role to call `ctx.checkpoint` at the head of its loop"
                    .to_owned()
            }
            _ => session.awaited_limit().map(|name| format!("a step waits for limit `{name}`")).unwrap_or_default(),
        };
        Summary {
            id: session.id.clone(),
            generation: session.generation,
            app: revision.spec.app.clone(),
            revision: revision.number,
            status: Status::of(&session.phase),
            reason,
            started: session.started,
            finished: None,
            labels: session.labels.clone(),
            agent: session.host().map(|host| host.agent.clone()),
            workflow: session.workflow.clone(),
            flow: session.flow(),
        }
    }
}

impl Details {
    pub fn of(session: &AppSession, revision: &Revision) -> Self {
        let spec = &revision.spec;
        let network = session.network(spec);
        let roles = || network.role_ids().zip(&session.roles);
        let mut outcomes: Vec<(RoleId, &StepOutcome)> = Vec::new();
        for (id, role) in roles() {
            outcomes.extend(role.journal.events.iter().filter_map(|event| match event {
                Event::Step(outcome) => Some((id, &**outcome)),
                _ => None,
            }));
        }
        outcomes.sort_by_key(|(_, outcome)| outcome.order);
        let mut steps = session.past_steps.clone();
        let retried = retried(session);
        for (role, outcome) in outcomes {
            session.reruns.fold(&mut steps, role, &outcome.attempt, Some(outcome));
            if let Some(step) = steps.last_mut() {
                step.retrying = outcome.verdict != Verdict::Ok && retried.contains(&(role, &outcome.attempt.key));
            }
        }
        for (id, role) in roles() {
            role.journal.begun.iter().for_each(|attempt| session.reruns.fold(&mut steps, id, attempt, None));
        }
        let mut agents = vec![Vec::new(); network.roles.len()];
        for (seat, _) in spec.spread.iter().flat_map(|_| spread::seats(spec, network)) {
            agents[seat.role.index()].extend(session.host_of(seat).map(|host| host.agent.clone()));
        }
        let deadlines = session.timers.iter().filter(|timer| timer.key.starts_with(DEADLINE_KEY));
        let deadlines: BTreeMap<_, _> = deadlines.map(|timer| (timer.role, timer.due)).collect();
        let details = roles().map(|(id, role)| RoleDetails {
            name: network.role_name(id).to_owned(),
            external: spec.is_external(network.role_name(id)),
            question: role.question.clone(),
            deadline: deadlines.get(&id).copied(),
            outputs: role.outputs.clone(),
            agents: std::mem::take(&mut agents[id.index()]),
        });
        Details {
            input: session.input.clone(),
            result: None,
            result_role: spec.result_role_in(network),
            roles: details.collect(),
            steps,
            branches: session.branches.clone(),
            recoveries: session.recoveries.clone(),
            log: session.log.clone(),
            rollbacks: session.rollbacks.as_ref().map(|it| it.history.clone()).unwrap_or_default(),
            orphaned: session.rollbacks.iter().flat_map(|it| it.orphaned()).collect(),
            published: session.inbox().map(|inbox| inbox.published.clone()).unwrap_or_default(),
            waits: session.open_waits().into_iter().cloned().collect(),
            exchanges: Vec::new(),
            timeline: Timeline::default(),
        }
    }
}
