//! Records what happens in one run of a tested session: its roles' frames, its steps and its results.

use std::collections::BTreeSet;

use rekindle_model::report::Record;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::attempts::Attempts;
use super::branches::Trails;
use super::cast::{self, Cast};
use super::faults::Fault;
use super::link::Link;
use super::parts::Script;
use super::plan::Plan;
use super::players::Players;
use super::transcript::Transcript;
use crate::simulated::{Notice, Observer};

/// What has happened in a run.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) players: Players,
    pub(super) attempts: Attempts,
    pub(super) transcript: Transcript,
    pub(super) trails: Trails,
    pub(super) cast: Cast,
    /// Those that the played roles have made.
    pub(super) choices: Script,
    /// Precedes the seed of each role, from which its random values and idempotency keys derive.
    pub(super) seed: String,
    /// Families that may never be seen to block, such as one with a heartbeat task. Their turns end without a wait.
    pub(super) restless: BTreeSet<String>,
    pub(super) elapsed_ms: u64,
    pub(super) has_crashed: bool,
    /// The crash interrupted a step that declares no way to recover.
    pub(super) is_inconclusive: bool,
    /// Describes the point at which the search has cancelled the session.
    pub(super) cancelled_while: Option<String>,
}

impl Outcome {
    /// Lets the test check a finished run, before the next one has any effect.
    pub(super) fn submit(&self, plan: &Plan, link: &mut Link) {
        for (id, _) in plan.played() {
            cast::send_received(plan, link, &self.trails, id);
        }
        self.transcript.submit(link, self.cancelled_while.as_deref(), &self.choices, &plan.target.result_role);
    }
}

/// Adds what the cluster does to the outcome.
pub(super) struct Recorder<'a> {
    pub(super) plan: &'a Plan,
    pub(super) link: &'a mut Link,
    pub(super) outcome: &'a mut Outcome,
    /// The first one.
    pub(super) fault: Option<Fault>,
}

impl Observer for Recorder<'_> {
    fn frame(&mut self, mut frame: Frame<ToWorker>) {
        if let ToWorker::Run { early, .. } = &mut frame.header {
            // An early result would end a step outside the order of turns.
            *early = None;
        }
        match frame.header {
            ToWorker::Stopping { .. } | ToWorker::Undo { .. } => self.link.send(&frame),
            _ => self.outcome.players.queue_incoming(frame, self.plan, self.link),
        }
    }

    fn value(&mut self, notice: &Notice<'_>, value: &Payload) {
        match *notice {
            Notice::Launched { instance, app } => self.outcome.players.launch(InstanceId(instance), app),
            Notice::Recovered { cause } if self.fault.is_none() && !self.outcome.players.may_roll_back() => {
                self.fault = Fault::violation(cause);
            }
            Notice::Paused { session, reason } if self.fault.is_none() => {
                self.fault = Some(Fault::pause(reason, (session != self.plan.options.session).then_some(session)));
            }
            _ => self.outcome.transcript.note(notice, value, self.plan),
        }
    }

    fn records(&mut self, session: &str, records: &[Record]) {
        if session == self.plan.options.session {
            for record in records {
                self.outcome.trails.follow(&self.plan.target.network, record);
            }
        }
    }
}
