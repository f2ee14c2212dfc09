//! Defines and builds a session's `Summary`, its row in a listing, and its `Details`. The history keeps these records of a finished
//! session, and clients see an unfinished one in the same form.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use crate::ids::{AgentId, EntryTime, Generation, SessionId};
use crate::interactions::inbox::{Exchange, RequestKey, Wait};
use crate::interactions::ledger::split_id;
use crate::journal::{BACKOFF_KEY, DEADLINE_KEY, Event, LogLine, Question, Recovery, StepOutcome, Verdict};
use crate::limits;
use crate::revision::resources::demand;
use crate::revision::{Revision, RevisionSpec};
use crate::rollback::{AffectedStep, Resolution, Rollback};
use crate::session::activity::{BranchSummary, Log};
use crate::session::flow::Flow;
use crate::session::lifecycle::{Phase, Status};
use crate::session::placement::seats;
use crate::session::provenance::Provenance;
use crate::session::steps::{MAX_ERRORS, StepSummary};
use crate::session::timeline::Timeline;
use crate::session::{Outputs, Session, SessionHead};
use crate::values::payload::Payload;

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
    /// See [`Session::inherited_labels`].
    pub inherited_labels: BTreeSet<String>,
    /// It has started a child, at feature level 12 or later.
    pub has_children: bool,
    pub agent: Option<AgentId>,
    pub workflow: String,
    pub flow: Flow,
    /// The number of [`Details::orphaned`] without a resolution. The history has it from level 7 on.
    pub orphans: u64,
    /// They are here, and not in the details, because the history can rewrite a summary after it has archived those.
    pub resolutions: Vec<Resolution>,
    pub provenance: Option<Box<Provenance>>,
    /// In a tombstone: the paths of the session's blobs in the directories of earlier clusters, and the cluster's own directory if it
    /// had any blob. The leader writes it at any feature level: every release stores a tombstone's bytes as its entry has them.
    pub erased_blobs: Vec<String>,
    /// In a tombstone: the index of the log at which the leader read `erased_blobs`. It is 0 if an earlier release recorded none.
    pub erased_at: u64,
    /// Its named versions: the app's under the empty key, and those of other services by role. The history has them from level 12 on.
    pub versions: BTreeMap<String, String>,
}

impl Summary {
    pub fn of(session: &SessionHead, revision: &Revision) -> Self {
        let reason = match (session.lifecycle.pause_reason(), &session.lifecycle.stop, &session.lifecycle.phase) {
            (Some(pause), Some(_), _) => {
                let remedy = "fix the cause and resume it, which retries a failed compensation, or terminate it";
                format!("{pause}; its cleanup is unfinished: {remedy}")
            }
            (Some(pause), None, _) => pause,
            (_, Some(stop), _) => match session.children.first_awaited().filter(|_| session.placement.rules().stops) {
                Some(child) => format!("stopping: {}; waiting for its child `{child}`", stop.reason),
                None => format!("stopping: {}", stop.reason),
            },
            (_, _, Phase::Queued) => queued_reason(session, &revision.spec),
            (_, _, Phase::Ready) if session.placement.awaits_delegates() => {
                "its agent was lost: waiting for its other agents to stop its workers".to_owned()
            }
            (_, _, Phase::Ready) => waiting_reason(&revision.spec, session.network(&revision.spec)),
            _ if session.placement.unplaced().next().is_some() => {
                "some of its roles are waiting for an agent".to_owned()
            }
            (_, _, Phase::Running(_)) if session.placement.destinations().next().is_some() => {
                "moving: waiting for its roles' running steps and checkpoints".to_owned()
            }
            _ if session.children.full_queue().is_some() => {
                format!(
                    "a child session waits for space in the queue of app `{}`",
                    session.children.full_queue().unwrap_or_default()
                )
            }
            _ if session.reshape.is_some() => {
                "resizing or upgrading: waiting for every role to call `ctx.checkpoint` at the head of its loop"
                    .to_owned()
            }
            _ => session.flow.awaited_limit().map_or_default(|name| format!("a step waits for limit `{name}`")),
        };
        Summary {
            id: session.id.clone(),
            generation: session.generation,
            app: revision.spec.app.clone(),
            revision: revision.number,
            status: Status::of(&session.lifecycle.phase),
            reason,
            started: session.lifecycle.started,
            finished: None,
            labels: session.labels.clone(),
            inherited_labels: session.inherited_labels().clone(),
            has_children: session.children.has_started,
            agent: session.host().map(|host| host.agent.clone()),
            workflow: session.workflow.clone(),
            flow: session.flow.options(),
            orphans: session.past.open_step_count(),
            resolutions: session.past.resolutions().to_vec(),
            provenance: session.provenance.clone(),
            erased_blobs: Vec::new(),
            erased_at: 0,
            versions: session.binding.named_versions(&revision.spec),
        }
    }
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
    /// The effects that may stay in the outside world although the run does not account for them.
    pub orphaned: Vec<AffectedStep>,
    pub published: BTreeMap<RoleId, Payload>,
    /// The open questions of roles with code.
    pub waits: Vec<Wait>,
    /// The last requests and replies of a finished session.
    pub exchanges: Vec<Exchange>,
    /// Set only in the history; an unfinished session holds its timeline itself.
    pub timeline: Timeline,
    /// The numbers of the signals that a finished session did not receive.
    pub unread: Vec<u64>,
    /// The names of the web callbacks that a finished session has used.
    pub used_callbacks: Vec<String>,
    /// Those of its last withdrawn callbacks and links. From feature level 11 on.
    pub withdrawn_callbacks: Vec<String>,
    pub patches_off: Vec<String>,
}

/// A step leaves the summaries once that many others have followed its last attempt, and keeps only its last errors. So no attempt
/// matters that lies more than this number of steps back.
const SHOWN_STEP_HORIZON: usize = (MAX_ERRORS + 1) * limits::SUMMARY_ENTRIES;

/// The end of a journal, from which the summaries of its steps follow.
fn shown_events(events: &[Event]) -> &[Event] {
    let is_first_attempt = |event: &Event| matches!(event, Event::Step(outcome) if outcome.attempt.number <= 1);
    let mut steps = events.iter().enumerate().rev().filter(|(_, event)| is_first_attempt(event));
    &events[steps.nth(SHOWN_STEP_HORIZON).map_or(0, |(at, _)| at)..]
}

impl Details {
    /// For the history, whose records must have the same bytes in every release.
    pub fn of(session: &Session, revision: &Revision) -> Self {
        Details::of_events(session, revision, |events| events)
    }

    /// For a client. It reads only the end of each journal.
    pub fn shown(session: &Session, revision: &Revision) -> Self {
        Details::of_events(session, revision, shown_events)
    }

    fn of_events(session: &Session, revision: &Revision, part: fn(&[Event]) -> &[Event]) -> Self {
        let spec = &revision.spec;
        let network = session.network(spec);
        let roles = || network.role_ids().zip(&session.past.roles);
        let mut outcomes: Vec<(RoleId, &StepOutcome)> = Vec::new();
        for (id, role) in roles() {
            outcomes.extend(part(&role.journal.events).iter().filter_map(|event| match event {
                Event::Step(outcome) => Some((id, &**outcome)),
                _ => None,
            }));
        }
        outcomes.sort_by_key(|(_, outcome)| outcome.order);
        let mut steps = session.past.activity.past_steps.clone();
        let has_failures = outcomes.iter().any(|(_, outcome)| outcome.verdict != Verdict::Ok);
        let retried = if has_failures { retried(session, part) } else { BTreeSet::new() };
        for (role, outcome) in outcomes {
            session.past.activity.reruns.fold(&mut steps, role, &outcome.attempt, Some(outcome));
            if let Some(step) = steps.last_mut() {
                step.retrying = outcome.verdict != Verdict::Ok && retried.contains(&(role, &outcome.attempt.key));
            }
        }
        for (id, role) in roles() {
            role.journal
                .begun
                .iter()
                .for_each(|attempt| session.past.activity.reruns.fold(&mut steps, id, attempt, None));
        }
        let mut agents = vec![Vec::new(); network.roles.len()];
        for (seat, _) in spec.spread.iter().flat_map(|_| seats(spec, network)) {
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
        let ledger = session.peek_rollbacks();
        Details {
            input: session.past.input.clone(),
            result: None,
            result_role: spec.result_role_in(network),
            roles: details.collect(),
            steps,
            branches: session.past.activity.branches.clone(),
            recoveries: session.past.activity.recoveries.clone(),
            log: session.past.activity.log.clone(),
            rollbacks: ledger.as_ref().map_or_default(|it| it.history.clone()),
            orphaned: ledger.iter().flat_map(|it| it.orphaned()).collect(),
            published: session.signals.inbox().map_or_default(|inbox| inbox.published.clone()),
            waits: session.open_waits().into_iter().cloned().collect(),
            exchanges: Vec::new(),
            timeline: Timeline::default(),
            unread: Vec::new(),
            used_callbacks: Vec::new(),
            withdrawn_callbacks: Vec::new(),
            patches_off: network.patches_off().into_iter().collect(),
        }
    }

    /// A request that a finished session has received.
    pub fn exchange(&self, key: &RequestKey) -> Option<&Exchange> {
        self.exchanges.iter().find(|it| it.key == *key)
    }

    /// Keeps the replies of a finishing session for clients to read, and logs a warning if it has unreceived signals.
    pub fn close_inbox(&mut self, session: &Session, now: EntryTime) {
        let Some(inbox) = session.signals.inbox() else { return };
        self.waits.clear();
        self.withdrawn_callbacks.clone_from(&inbox.withdrawn);
        self.used_callbacks = inbox.expectations.used();
        self.used_callbacks.extend(inbox.links.iter().filter(|link| link.is_answered).map(|link| link.name.clone()));
        self.exchanges = inbox.exchanges.iter().filter(|it| it.reply.is_some()).cloned().collect();
        if let Some(first) = session.signals.buffered.first() {
            let (count, name) = (session.signals.buffered.len(), first.name());
            let text = format!("the session finished before it received {count} of its signals, the first `{name}`");
            self.log.push(LogLine { time: now, role: first.role, level: "warning".to_owned(), text });
        }
    }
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

/// The failed attempts, by role and key, whose backoff is running or has passed.
fn retried(session: &Session, part: fn(&[Event]) -> &[Event]) -> BTreeSet<(RoleId, &str)> {
    let mut timers: Vec<_> = session.timers.iter().map(|timer| (timer.role, timer.key.as_str())).collect();
    for (id, role) in (0..).map(RoleId).zip(&session.past.roles) {
        // A cancellation or a runtime-taken branch abandons the steps before it.
        let events = part(&role.journal.events).iter().rev();
        for event in events.take_while(|event| !matches!(event, Event::Cancelled | Event::Taken(_))) {
            if let Event::Fired(timer) = event {
                timers.push((id, timer.key.as_str()));
            }
        }
    }
    timers.into_iter().filter_map(|(role, key)| Some((role, split_id(key).1.strip_suffix(BACKOFF_KEY)?))).collect()
}

/// Why it is in [`Phase::Queued`].
fn queued_reason(session: &SessionHead, spec: &RevisionSpec) -> String {
    if session.flow.max_concurrent_per_key().is_some() {
        format!("key `{}` waits for its turn under `max_concurrent_per_key` or `max_concurrent`", session.flow.key())
    } else if !session.workflow.is_empty() && spec.max_concurrent.is_some() {
        "the workflow or its app has reached `max_concurrent`".to_owned()
    } else {
        "the app has reached `max_concurrent`".to_owned()
    }
}

/// Why a session has no agent yet.
fn waiting_reason(spec: &RevisionSpec, network: &Network) -> String {
    let amounts: Vec<_> = demand(&spec.roles, network).iter().map(|(name, count)| format!("{name}={count}")).collect();
    let labels: BTreeSet<&str> = spec.roles.iter().flat_map(|role| &role.labels).map(String::as_str).collect();
    let (agents, labels) = (if spec.spread.is_some() { "agents" } else { "one agent" }, Vec::from_iter(labels));
    let (amounts, labels) = (amounts.join(" and "), labels.join(", "));
    match (amounts.is_empty(), labels.is_empty()) {
        (true, true) => "waiting for an agent with free capacity".to_owned(),
        (true, false) => format!("waiting for {agents} labelled {labels}; agents declare labels with `--label`"),
        (false, true) => {
            format!("waiting for {agents} with {amounts} free; agents declare resources with `--resource`")
        }
        (false, false) => format!("waiting for {agents} labelled {labels}, with {amounts} free"),
    }
}
