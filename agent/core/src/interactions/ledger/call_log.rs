//! The agent's copy of a session's ledger, which records each call of its roles (steps, timers, waits and child sessions) and what a
//! rollback has done with it. Every change is also reported to the leader.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::Prognosis;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::{Call, Displaced, Form};
use rekindle_model::interactions::ledger::{Decision, DoubtNote, Kind, LeftoverId, ReplayNote, Standing, Withdrawn};
use rekindle_model::journal::StepOutcome;
use rekindle_model::report::Record;
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::rollback::{Change, Rollbacks};
use rekindle_protocol::image::RoleId;

use super::index::Index;
use super::similarity::Offers;
use crate::interactions::claims::rules::Item;
use crate::journal::{Env, Reporter, Track};

/// The decision on a requested attempt of a step.
pub(crate) enum Admission {
    /// Run the attempt. `was_open` is set if it began before a rollback and has no outcome.
    Run { execution: String, key: Option<String>, was_open: bool },
    /// The attempt already has an outcome. The change is recorded after the event, so that a large value is never left unreferenced.
    Answer(Box<StepOutcome>, Option<Box<Change>>),
    /// The session pauses.
    Blocked,
    /// The attempt waits, and is ruled on again.
    Later,
}

/// Whether the checkpoints that have led to the next effect are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Choices {
    #[default]
    Stored,
    /// A nondeterministic role has a new tentative checkpoint.
    New,
    /// An effect waits for its commit.
    Awaited,
}

/// The first call of each kind that the replays of an assignment have met, with its role. A trial reports them.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) changed: Option<(RoleId, String)>,
    pub(crate) unchecked: Option<(RoleId, String)>,
    pub(crate) decoding: Decoding,
    /// Set where the trial of a repair would pause or compensate.
    pub(crate) prognosis: Option<Prognosis>,
}

#[derive(Debug, Default)]
pub(crate) struct CallLog {
    pub(crate) findings: Findings,
    /// The state that the state machine will have once the queued records are applied, apart from outputs and checkpoints.
    pub(crate) state: Rollbacks,
    /// Why the session has to pause.
    pub(crate) pause: Option<String>,
    /// The keys of children that earlier assignments have requested.
    pub(crate) requested: BTreeSet<(RoleId, String)>,
    /// Built when it is needed, and dropped when the leftovers change.
    index: OnceCell<Index>,
    pub(crate) choices: Choices,
    /// Whether a role has made a callback, whose token the input of a child may contain.
    pub(crate) has_callbacks: bool,
    /// New effects wait for the compensations of an accepted discrepancy.
    pub(crate) is_accepting: bool,
    /// Those of a repair hold back reads too.
    pub(crate) is_concluding: bool,
    /// The roles whose instances may make the token of a withdrawn callback.
    pub(crate) stale_tokens: BTreeSet<RoleId>,
    /// The members of pools that were rolled back, and whose steps are still running.
    pub(crate) busy_members: BTreeSet<RoleId>,
    /// The roles of a stopping session that were rolled back after their end. Their effects so far make up the whole run.
    pub(crate) ended_roles: BTreeSet<RoleId>,
    /// The late successes that their own workers are compensating.
    pub(crate) held: BTreeSet<LeftoverId>,
    /// The steps in doubt that were found to have had no effect. A late success may still prove that wrong.
    pub(crate) refuted: BTreeSet<LeftoverId>,
    pub(crate) offers: Offers,
    /// The item that each member of a pool has last taken over.
    pub(crate) items: BTreeMap<RoleId, Item>,
    /// The number of claims in this assignment.
    pub(crate) claims: u64,
    /// The time of the last one, from which the waits for further claims count.
    pub(crate) claimed_at: EntryTime,
    /// The cut after which claims no longer wait for their turns.
    pub(crate) disordered_cut: Option<u64>,
    /// In a repair, the roles and ranks of the claims whose turns have come.
    pub(crate) due_turns: BTreeSet<(RoleId, u64)>,
    /// The number of step outcomes so far.
    outcomes: u64,
    /// The number of the last rewind that was requested.
    last_request: u64,
}

impl CallLog {
    pub(crate) fn new(state: Rollbacks, requested: BTreeSet<(RoleId, String)>, outcomes: u64) -> Self {
        let last_request = state.request.as_ref().map_or(0, |rewind| rewind.number);
        let has_callbacks = state.calls().any(|it| it.kind() == Kind::Callback);
        let last_calls = state.leftovers().filter(|(.., it)| it.is_final || it.call.compensates().is_some());
        let ended_roles = last_calls.map(|(role, ..)| role).collect();
        let offers = Offers::of(&state);
        CallLog { state, requested, has_callbacks, ended_roles, offers, outcomes, last_request, ..CallLog::default() }
    }

    /// Takes the pending rewind from a repeated assignment.
    pub(crate) fn request(&mut self, rewind: Rewind) {
        if rewind.number > self.last_request {
            (self.last_request, self.state.request) = (rewind.number, Some(rewind));
        }
    }

    /// Whether the session has to leave this agent before its rewind.
    pub(crate) fn awaits_release(&self) -> bool {
        self.state.request.as_ref().is_some_and(Rewind::needs_release)
    }

    /// The number of an external role's current question, if it has one. Withdrawn questions count too.
    pub(crate) fn question_number(&self, track: &Track) -> u64 {
        track.progress.received.sum() + self.state.effects_of(track.role).map_or(0, |it| it.withdrawn_questions)
    }

    /// Applies a change, and queues its record.
    pub(crate) fn change(&mut self, change: Change, reporter: &mut Reporter) -> Vec<Withdrawn> {
        match &change {
            Change::Ledger(Decision::Claim { leftover: id, .. }) => {
                debug_assert!(self.state.leftover(id).is_some(), "a leftover is claimed at most once");
                if let Some((index, leftover)) = self.index.get_mut().zip(self.state.leftover(id)) {
                    index.note_claim(id, leftover);
                }
            }
            Change::Call { call: Call { form: Form::Full, .. }, .. }
            | Change::Ledger(
                Decision::Replay { note: ReplayNote::Memo { .. } | ReplayNote::Replace { .. }, .. }
                | Decision::Assess { note: DoubtNote::Call { .. }, .. }
                | Decision::Draw { .. }
                | Decision::Receipt { .. }
                | Decision::Offer { .. }
                | Decision::Unclear { .. }
                | Decision::Unkeyed { is_leftover: false, .. },
            )
            | Change::Stage
            | Change::Commit
            | Change::Stable(_) => {}
            _ => _ = self.index.take(),
        }
        let withdrawn = self.state.apply(&change);
        if let Change::Call { role, key, .. } | Change::Ledger(Decision::Claim { role, key, .. }) = &change {
            debug_assert!(self.call(*role, key).is_some(), "a recorded or claimed call is in its role's journal");
        }
        if let Change::Ledger(Decision::Offer { role, key, .. } | Decision::Claim { role, key, .. }) = &change
            && let Some(call) = self.state.effects_of(*role).and_then(|it| it.call(key))
        {
            self.offers.note(*role, key, call);
        }
        reporter.push(Record::Rollback(Box::new(change)));
        withdrawn
    }

    /// Counts a step outcome, and returns its `order`.
    pub(crate) fn next_order(&mut self) -> u64 {
        self.outcomes += 1;
        self.outcomes
    }

    /// Notes a new tentative checkpoint of a nondeterministic role.
    pub(crate) fn note_choice(&mut self) {
        if self.choices == Choices::Stored {
            self.choices = Choices::New;
        }
    }

    pub(crate) fn index(&self) -> &Index {
        self.index.get_or_init(|| Index::of(&self.state))
    }

    /// The state, for a change whose record the caller queues.
    pub(crate) fn rewrite(&mut self) -> &mut Rollbacks {
        self.index.take();
        &mut self.state
    }

    /// Applies a decision, and queues its record.
    pub(crate) fn decide(&mut self, decision: Decision, env: &Env, reporter: &mut Reporter) {
        self.withdraw_by(decision, env, reporter);
    }

    /// Like [`CallLog::decide`], and returns the leftovers that the decision withdraws.
    pub(crate) fn withdraw_by(&mut self, decision: Decision, env: &Env, reporter: &mut Reporter) -> Vec<Withdrawn> {
        let withdrawn = self.change(Change::Ledger(decision), reporter);
        for Withdrawn { role, leftover, .. } in &withdrawn {
            self.retract_stream(*role, leftover, env, reporter);
            if leftover.call.kind() == Kind::Callback {
                self.stale_tokens.insert(*role);
                reporter.mark_choice();
                reporter.flush();
            }
        }
        withdrawn
    }

    /// Retracts the items that a leftover has streamed, unless a new step streams under its key.
    pub(crate) fn retract_stream(&self, role: RoleId, leftover: &Displaced, env: &Env, reporter: &mut Reporter) {
        if let Some(outcome) = leftover.success().filter(|_| self.call(role, &leftover.key).is_none()) {
            let scope = if leftover.key.is_empty() {
                outcome.attempt.key.clone()
            } else {
                format!("{}/{}", leftover.key, outcome.attempt.number)
            };
            reporter.stream(role, &scope, 0, None, env);
        }
    }

    /// The call with this key in the role's journal.
    pub(crate) fn call(&self, role: RoleId, key: &str) -> Option<&Call> {
        self.state.effects_of(role)?.call(key)
    }

    pub(crate) fn record(&mut self, role: RoleId, key: &str, call: Call, reporter: &mut Reporter) {
        self.change(Change::Call { role, key: key.to_owned(), attempt: String::new(), call }, reporter);
    }

    /// The execution of the role's new steps.
    pub(crate) fn execution(&self, role: RoleId) -> String {
        self.state.effects_of(role).map_or_default(|it| it.execution.clone())
    }

    /// Whether an operator has accepted that the role makes its calls in another order.
    pub(crate) fn may_reorder(&self, role: RoleId) -> bool {
        self.state.replays_of(role).is_some_and(|it| it.may_reorder)
    }

    pub(crate) fn was_cut(&self, role: RoleId) -> bool {
        self.state.effects_of(role).is_some_and(|it| it.was_cut)
    }

    /// Whether a journal has the callback of this name.
    pub(crate) fn has_callback(&self, name: &str) -> bool {
        self.state.calls().any(|it| it.kind() == Kind::Callback && it.name == name)
    }

    /// The newest leftover that had this key in the role's journal, with its id.
    pub(crate) fn last_displaced(&self, role: RoleId, key: &str) -> Option<(&String, &Displaced)> {
        let own = self.state.effects_of(role)?.displaced.iter().filter(|(_, it)| it.standing != Standing::Detached);
        own.filter(|(id, it)| it.key == key || (it.key.is_empty() && *id == key)).max_by_key(|(_, it)| it.cut)
    }

    /// Records the outcome of a leftover that had none.
    pub(crate) fn complete(&mut self, role: RoleId, id: &str, mut outcome: StepOutcome, reporter: &mut Reporter) {
        debug_assert!(self.state.leftover(&(role, id.to_owned())).is_some(), "a late outcome belongs to a leftover");
        // The record names the leftover by its attempt's key.
        if outcome.attempt.step() != id {
            outcome.attempt.key = format!("{id}/{}", outcome.attempt.number);
        }
        self.change(Change::Late { role, outcome }, reporter);
        reporter.flush();
    }

    /// Gives a step a new idempotency key once its late success is compensated. If it ran again under the old one, after `resume` or a
    /// rollback, the external system would answer with the effect that no longer exists.
    pub(crate) fn note_undone(&mut self, role: RoleId, key: &str, reporter: &mut Reporter) {
        let Some(effects) = self.state.effects_of(role) else { return };
        let change = match effects.call(key) {
            Some(call) => {
                let call = Call { execution: format!("{}+", call.execution), doubt: None, ..call.clone() };
                Change::Call { role, key: key.to_owned(), attempt: String::new(), call }
            }
            None => match self.last_displaced(role, key) {
                Some((id, _)) => Change::Forget { role, key: id.clone() },
                None => return,
            },
        };
        self.change(change, reporter);
        reporter.flush();
    }

    /// Lists a step that has just succeeded, or a new child, if it stays and its role had ended before.
    pub(crate) fn list_if_surplus(&mut self, role: RoleId, key: &str, env: &Env, reporter: &mut Reporter) {
        let has_ended = env.stop.is_some() && self.ended_roles.contains(&role);
        if has_ended && self.call(role, key).is_some_and(|it| it.is_effect() && !it.has_compensation()) {
            self.decide(Decision::Skip { role, key: key.to_owned() }, env, reporter);
        }
    }

    /// Whether the role has requested a step or a child since this position.
    pub(crate) fn has_unsaved_calls(&self, role: RoleId, since: u64) -> bool {
        let is_unsaved = |call: &Call| call.position >= since && matches!(call.kind(), Kind::Step | Kind::Child);
        self.state.calls_of(role).any(|(_, call)| is_unsaved(call))
    }
}

/// How far a worker has got with the last supplied result. A trial reports it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Decoding {
    #[default]
    NotBegun,
    Running,
    Done,
    Failed(String),
}
