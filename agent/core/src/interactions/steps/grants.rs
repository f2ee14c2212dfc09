//! Tracks which attached worker (a user's own process) has been allowed to run which attempt of a role's steps. These *grants* are stored
//! in the state machine too, so that a running step survives the loss of its connection or agent.
//!
//! Invariant: a worker is told to delete an attempt only once the end of its grant is durable. So a grant that a process lacks never ran.

use std::collections::{BTreeMap, VecDeque};

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::grants::{Delay, Destination, GrantChange, Stage, StepGrant, StepGrants, Work};
use rekindle_model::report::Record;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::CallInfo;

use crate::interactions::Instance;
use crate::interactions::instance::{Grant, Step};
use crate::journal::{Env, Reporter, Ticket};

/// A process whose attempts outlive its connections.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) process: String,
    /// 0 if a closed connection proves its death.
    pub(crate) lease_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// The process of the role's instance.
    pub(crate) holder: Option<Holder>,
    /// The instance has lost its connection. It gets no more answers, and only its attempts continue.
    pub(crate) is_suspended: bool,
    /// The instance's grants with their ids, by request.
    pub(crate) held: BTreeMap<u64, (String, StepGrant)>,
    /// The grants of earlier instances.
    pub(crate) earlier: StepGrants,
    /// The process and id of each grant whose end is not durable yet.
    ended: VecDeque<(Ticket, String, String)>,
    count: u64,
}

impl Grants {
    /// Returns the id of the new grant.
    pub(crate) fn give(&mut self, grant: StepGrant, env: &Env, reporter: &mut Reporter) -> String {
        self.count += 1;
        let epoch = if Mutant::GrantIdReused.is_injected() { 0 } else { reporter.epoch().0 };
        let id = format!("{}.{epoch}.{}.{}", env.generation.0, grant.role.0, self.count);
        record(&id, GrantChange::Give(Box::new(grant.clone())), env, reporter);
        self.held.insert(grant.request, (id.clone(), grant));
        id
    }

    /// Records the end of a grant that has been removed.
    pub(crate) fn end(
        &mut self,
        (id, grant): (String, StepGrant),
        change: GrantChange,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        record(&id, change, env, reporter);
        let ticket = if Mutant::RecordedEarly.is_injected() { Ticket::default() } else { reporter.last() };
        self.ended.push_back((ticket, grant.process, id));
    }

    /// Ends the grants of earlier instances that satisfy a condition.
    pub(crate) fn end_earlier(&mut self, is_over: impl Fn(&StepGrant) -> bool, env: &Env, reporter: &mut Reporter) {
        for entry in self.earlier.extract_if(.., |_, grant| is_over(grant)).collect::<Vec<_>>() {
            self.end(entry, GrantChange::End, env, reporter);
        }
    }

    /// Moves the grants of earlier instances that satisfy a condition forward to a stage.
    pub(crate) fn advance(
        &mut self,
        stage: Stage,
        applies: impl Fn(&StepGrant) -> bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        for (id, grant) in self.earlier.iter_mut().filter(|(_, grant)| grant.stage < stage && applies(grant)) {
            grant.stage = stage;
            record(id, GrantChange::Advance(stage), env, reporter);
        }
    }

    /// Protects the instance's lapsed attempts again, because their process has returned.
    pub(crate) fn renew(&mut self, env: &Env, reporter: &mut Reporter) {
        for (id, grant) in self.held.values_mut().filter(|(_, grant)| grant.stage == Stage::Lapsed) {
            grant.stage = Stage::Held;
            record(id, GrantChange::Advance(Stage::Held), env, reporter);
        }
    }

    /// Follows a cut or the end of a round, as the state machine does.
    pub(crate) fn redirect(&mut self, to: Destination) {
        for grant in self.held.values_mut().map(|(_, grant)| grant).chain(self.earlier.values_mut()) {
            grant.destination = grant.destination.max(to);
        }
    }

    /// The process and id of the next grant whose end has become durable.
    pub(crate) fn next_recorded(&mut self, reporter: &Reporter) -> Option<(String, String)> {
        self.ended.pop_front_if(|(ticket, ..)| reporter.is_durable(*ticket)).map(|(_, process, id)| (process, id))
    }

    /// Whether this process has an outcome that a crash of the agent would lose.
    pub(crate) fn is_recording(&self, process: &str) -> bool {
        self.ended.iter().any(|(_, holder, _)| holder == process)
    }

    /// Whether the instance is settling or compensating a leftover.
    pub(crate) fn has_duty(&self) -> bool {
        self.held.values().next().is_some_and(|(_, grant)| !matches!(grant.work, Work::Step { .. }))
    }
}

fn record(id: &str, change: GrantChange, env: &Env, reporter: &mut Reporter) {
    reporter.push_soon(Record::Grant { id: id.to_owned(), change }, env.now);
}

/// What a grant stores about a step, and how harmful it is to run the step twice at once.
pub(crate) fn classify(step: &Step, env: &Env) -> (Work, Delay) {
    let Step { begin, compensates, grace_ms, .. } = *step;
    let is_readonly = step.call.as_ref().is_some_and(|call| call.readonly);
    let is_idempotent = step.call.as_ref().is_some_and(|call| call.idempotent);
    let is_at_most_once = begin && !is_idempotent && compensates.is_none();
    let delay = if begin || compensates.is_some() || step.limited.is_some() || env.holds_key {
        Delay::Takeover
    } else if is_readonly {
        Delay::None
    } else {
        Delay::Lease
    };
    (Work::Step { is_at_most_once, begin, compensates, grace_ms }, delay)
}

/// Gives an instance the running step of a stored grant.
pub(crate) fn restore_step(instance: &mut Instance, grant: &StepGrant, call: Option<&Call>, env: &Env) {
    let Work::Step { begin, compensates, grace_ms, .. } = grant.work else { return };
    let info = |call: &Call| CallInfo {
        idempotent: call.is_idempotent(),
        compensable: call.has_compensation(),
        readonly: call.is_readonly(),
        ..CallInfo::default()
    };
    instance.steps.push(Step {
        request: grant.request,
        attempt: grant.attempt.clone(),
        position: call.map_or(u64::MAX, |call| call.position),
        assigned: None,
        begin,
        compensates,
        grace_ms,
        timeout_ms: None,
        sequel: <_>::default(),
        call: call.map(info).map(Box::new),
        shown: call.map_or_default(|call| call.shown.clone()),
        limited: None,
        post: None,
        granted: Some(Grant { unknown: grant.follows_doubt, time: env.now }),
        streamed: 0,
        started: None,
        is_straggling: false,
        queued_at: None,
        interest: <_>::default(),
        is_preempted: false,
        follows_abandoned: false,
        has_waited: false,
    });
}
