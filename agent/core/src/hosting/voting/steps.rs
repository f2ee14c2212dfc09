//! Tracks the pending steps of a replicated role, so that only one copy runs each, and another takes it over after a crash. The others
//! receive its result as they would on replay.

use std::collections::BTreeMap;

use bytes::Bytes;
use rekindle_model::journal::Verdict;
use rekindle_wire::frames::{FromWorker, ToWorker};

use super::replica::Replica;

/// The steps that a majority has asked for and that have no result yet, by the session's request number.
#[derive(Debug, Default)]
pub(super) struct Steps(BTreeMap<u64, Step>);

/// The `execution`, `key`, `reruns`, `assigned`, `supplied` and `remaining_ms` of a `run` frame.
type Identity = (String, Option<String>, u32, Option<String>, Option<String>, Option<u64>);

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Step {
    /// Whether an interruption has to be reported as `unknown`.
    begin: bool,
    is_idempotent: bool,
    /// As in its `run`.
    lookup: bool,
    is_compensation: bool,
    identity: Identity,
    /// For the copy that takes the step over.
    heartbeat: Option<String>,
    state: State,
}

#[derive(Debug)]
enum State {
    Requested,
    Granted {
        unknown: bool,
    },
    /// `own` is the copy's number for the request.
    Running {
        seat: usize,
        own: u64,
        unknown: bool,
        has_streamed: bool,
    },
    /// The step has completed. Holds the error if it is a compensation that failed.
    Completed(Option<String>),
}

impl Steps {
    pub(super) fn request(&mut self, request: u64, (begin, is_idempotent): (bool, bool), is_compensation: bool) {
        let (identity, state) = (<_>::default(), State::Requested);
        self.0.insert(
            request,
            Step { begin, is_idempotent, lookup: false, is_compensation, identity, heartbeat: None, state },
        );
    }

    pub(super) fn grant(&mut self, mut run: ToWorker) {
        let heartbeat = if let ToWorker::Run { heartbeat, .. } = &mut run { heartbeat.take() } else { None };
        if let ToWorker::Run {
            request, unknown, lookup, execution, key, reruns, assigned, supplied, remaining_ms, ..
        } = run
            && let Some(step) = self.0.get_mut(&request)
        {
            step.identity = (execution, key, reruns, assigned, supplied, remaining_ms);
            (step.state, step.heartbeat, step.lookup) = (State::Granted { unknown }, heartbeat, lookup);
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn any_runs(&self) -> bool {
        self.0.values().any(|step| matches!(step.state, State::Running { .. }))
    }

    pub(super) fn runs_in(&self, copy: usize) -> bool {
        self.0.values().any(|step| matches!(step.state, State::Running { seat, .. } if seat == copy))
    }

    /// Lets this copy run the granted steps.
    pub(super) fn dispatch(&mut self, seat: usize, replica: &mut Replica) {
        for (request, step) in &mut self.0 {
            if let (&State::Granted { unknown }, Some(&own)) = (&step.state, replica.requests.get(request)) {
                step.state = State::Running { seat, own, unknown, has_streamed: false };
                let (execution, key, reruns, assigned, supplied, remaining_ms) = step.identity.clone();
                replica.write(
                    ToWorker::Run {
                        request: own,
                        unknown,
                        lookup: step.lookup || (unknown && !step.is_idempotent),
                        timed_out: supplied.is_some(),
                        reruns,
                        execution,
                        key,
                        assigned,
                        supplied,
                        tenure: None,
                        early: None,
                        remaining_ms,
                        heartbeat: step.heartbeat.clone(),
                    },
                    Bytes::new(),
                );
            }
        }
    }

    /// Rewrites the frame of a running step to use the session's request number. Returns false if the copy does not run that step.
    pub(super) fn accept(&mut self, copy: usize, header: &mut FromWorker) -> bool {
        let mut heartbeat = None;
        let (request, failure) = match header {
            FromWorker::Complete { request, outcome, error, .. } => {
                (request, Some((*outcome != Verdict::Ok).then(|| error.clone().unwrap_or_default())))
            }
            FromWorker::Stream { step: Some(request), .. } => (request, None),
            FromWorker::Heartbeat { request, json } => {
                heartbeat = Some(json.clone());
                (request, None)
            }
            _ => return false,
        };
        let is_it =
            |step: &Step| matches!(step.state, State::Running { seat, own, .. } if (seat, own) == (copy, *request));
        let Some((number, step)) = self.0.iter_mut().find(|(_, step)| is_it(step)) else { return false };
        *request = *number;
        match (failure, &mut step.state) {
            (Some(error), state) => *state = State::Completed(error.filter(|_| step.is_compensation)),
            _ if heartbeat.is_some() => step.heartbeat = heartbeat,
            (None, State::Running { has_streamed, .. }) => *has_streamed = true,
            (None, _) => {}
        }
        true
    }

    /// Removes a step that has its result. Returns the error of a compensation that has just failed, which only the copy that ran it would
    /// report.
    pub(super) fn conclude(&mut self, request: u64) -> Option<String> {
        if let State::Completed(error) = self.0.remove(&request)?.state { error } else { None }
    }

    /// Another copy takes over the steps of one that has crashed. Returns false if streamed items have to be retracted first.
    pub(super) fn interrupt(&mut self, copy: usize) -> bool {
        let mut can_continue = true;
        for step in self.0.values_mut() {
            if let State::Running { seat, unknown, has_streamed, .. } = step.state
                && seat == copy
            {
                step.state = State::Granted { unknown: unknown || step.begin };
                can_continue &= !has_streamed;
            }
        }
        can_continue
    }
}
