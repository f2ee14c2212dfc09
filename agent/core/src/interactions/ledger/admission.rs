//! Records a call that a role requests in the ledger, the session's record of calls that outlives rollbacks: as a new call, or as the
//! repetition of a call from before a rollback, whose outcome it then reuses.

use std::collections::BTreeSet;

use rekindle_model::ids::SessionId;
use rekindle_model::interactions::effects::{Call, Consent, Detail, Displaced, Moment};
use rekindle_model::interactions::ledger::{Decision, Kind, LeftoverId, Precedence};
use rekindle_model::journal::{StepOutcome, Verdict};
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::call_log::{Admission, Choices};
use super::describe;
use super::index::rank;
use crate::interactions::CallLog;
use crate::interactions::claims::rules::{Contest, Contests, Item, Likeness, Request, Ruling, Turn, pool_of};
use crate::interactions::instance::Step;
use crate::interactions::requests::shortened;
use crate::journal::{Env, Reporter, Track};

impl CallLog {
    /// `acquire` returns whether the step has its permit. It is called only for a step that is about to run.
    pub(crate) fn admit_step(
        &mut self,
        (track, contests): (&Track, &mut Contests),
        step: &mut Step,
        env: &Env,
        reporter: &mut Reporter,
        acquire: impl FnOnce(&mut Step, &mut Reporter) -> bool,
    ) -> Admission {
        let (role, key) = (track.role, step.attempt.step());
        if let Some(cause) = step.compensates.and_then(|order| self.cause_to_skip(order)) {
            let text = format!("`{}` is skipped, because {cause}", step.attempt.name);
            reporter.log(role, "info", text, env);
            let (attempt, value, error) = (step.attempt.clone(), Payload::default(), String::new());
            return Admission::Answer(
                Box::new(StepOutcome { attempt, verdict: Verdict::Ok, value, error, order: 0, time: env.real_time() }),
                None,
            );
        }
        let is_first_attempt = step.attempt.number == 1;
        let run = |call: &Call, was_open| Admission::Run {
            execution: call.execution.clone(),
            key: call.origin.clone(),
            was_open: was_open || (is_first_attempt && call.awaits_lookup()),
        };
        let known = self.call(role, key);
        let is_recorded = step.begin
            || track.is_exposed
            || step.signature().is_some()
            || self.is_repairing()
            || self.is_concluding
            || step.call.as_ref().is_some_and(|it| it.readonly || it.unordered || !it.tokens.is_empty())
            || self.state.effects_of(role).is_some_and(|it| !it.displaced.is_empty() || !it.retries.is_empty());
        if known.is_some() || !is_recorded {
            if !acquire(step, reporter) {
                return Admission::Later;
            }
            return known.map_or_else(
                || Admission::Run { execution: self.execution(role), key: None, was_open: false },
                |call| run(call, false),
            );
        }
        let call = describe::step(track, step, self.execution(role));
        let Some((request, ruling)) = self.hear((track, contests), key, (call, step.has_waited), env) else {
            if let Some(Turn::Rank(turn)) = contests.get(key).and_then(|it| it.turn) {
                step.queued_at = Some(turn);
            }
            return Admission::Later;
        };
        let ruling = self.skip_taken_offer(ruling);
        if matches!(ruling, Ruling::New) && self.pause_for_spent_uuid(&request, env, reporter) {
            return Admission::Blocked;
        }
        let earlier = match &ruling {
            Ruling::Take(id) | Ruling::Resume(id) => self.state.leftover(id),
            _ => None,
        };
        let was_open = earlier.is_some_and(|it| it.open.is_some());
        if let (Ruling::Take(id), Some(outcome)) = (&ruling, earlier.and_then(|it| it.outcomes.last())) {
            let outcome = StepOutcome { attempt: step.attempt.clone(), ..outcome.clone() };
            if request.call.is_effect() && self.may_be_retried(id) {
                self.overtake(&request, env, reporter);
            }
            return Admission::Answer(
                Box::new(outcome),
                self.claim(request, id, true, env, reporter).map(Change::Ledger).map(Box::new),
            );
        }
        if !acquire(step, reporter) {
            step.has_waited = request.has_waited;
            return Admission::Later;
        }
        let mut request = if matches!(ruling, Ruling::New) { self.keep_key(request) } else { request };
        let has_new_key = request.call.origin.is_none() && request.call.execution == self.execution(role);
        if matches!(ruling, Ruling::New) && has_new_key && !self.take_offer(&mut request, step, env, reporter) {
            return Admission::Blocked;
        }
        self.enter(request, &ruling, env, reporter);
        self.call(role, step.attempt.step()).map_or(Admission::Later, |call| run(call, was_open))
    }

    /// Why a role must not compensate the step whose outcome has this `order`.
    fn cause_to_skip(&self, order: u64) -> Option<&'static str> {
        if order <= self.state.inherited {
            return Some("the step is one of the fork's original");
        }
        self.state.has_undone_untaken(order).then_some("the step was compensated before")
    }

    /// Enters a callback. It claims a leftover only if the worker has made the same token.
    pub(crate) fn admit_callback(
        &mut self,
        track: &Track,
        (key, name, asks): (&str, &str, Option<RoleId>),
        env: &Env,
        reporter: &mut Reporter,
    ) {
        self.has_callbacks = true;
        let (role, position) = (track.role, track.progress.position);
        let call = Call {
            name: name.to_owned(),
            arguments: Some(0),
            position,
            execution: self.execution(role),
            ..Call::new(Detail::Callback { rejected: None, asks })
        };
        let request = Request { role, key: key.to_owned(), call, sent: track.progress.sent.sum(), has_waited: true };
        let ruling = self.rule(&request, env);
        self.enter(request, &ruling, env, reporter);
    }

    /// Rules on a request. Returns `None` while it has to wait.
    pub(crate) fn hear(
        &mut self,
        (track, contests): (&Track, &mut Contests),
        key: &str,
        (mut call, has_waited): (Call, bool),
        env: &Env,
    ) -> Option<(Request, Ruling)> {
        let earlier = contests.remove(key);
        let has_waited = has_waited || earlier.as_ref().is_some_and(|it| it.request.has_waited);
        let (sent, received) = (track.progress.sent.sum(), track.progress.received.sum());
        if call.is_effect() && track.is_exposed && !self.has_keyed_steps(track.role) {
            // A member of a pool gets its work in any order, so its messages give a call no place.
            let is_member = self.index().has_offers() && !pool_of(track.role, &env.network).is_empty();
            call.moment = Some(Moment { cuts: self.state.count, sent, received: if is_member { 0 } else { received } });
        }
        let request = Request { role: track.role, key: key.to_owned(), call, sent, has_waited };
        let ruling = self.rule(&request, env);
        let is_effect = request.call.is_effect();
        let awaits_choices =
            is_effect && track.is_exposed && self.choices != Choices::Stored && !Mutant::ChoiceNotStored.is_injected();
        if awaits_choices {
            self.choices = Choices::Awaited;
        }
        let turn = match &ruling {
            Ruling::Take(id) | Ruling::Resume(id) => {
                debug_assert!(self.state.leftover(id).is_some(), "a ruling names only a leftover that is unclaimed");
                self.state.leftover(id).and_then(|it| self.turn(&request, it, env))
            }
            Ruling::New | Ruling::Contested(_) => None,
        };
        if awaits_choices
            || turn.is_some()
            || matches!(ruling, Ruling::Contested(_))
            || (is_effect && (self.is_accepting || self.pause.is_some()))
            || (self.is_concluding && request.call.kind() == Kind::Step)
        {
            contests.insert(key.to_owned(), Contest { request, turn, since: earlier.map_or(env.now, |it| it.since) });
            return None;
        }
        Some((request, ruling))
    }

    /// Records a request that [`CallLog::hear`] has let through.
    pub(crate) fn enter(&mut self, mut request: Request, ruling: &Ruling, env: &Env, reporter: &mut Reporter) {
        let role = request.role;
        let id = match ruling {
            Ruling::Take(id) | Ruling::Resume(id) => Some(id),
            Ruling::New | Ruling::Contested(_) => None,
        };
        let is_taken = matches!(ruling, Ruling::Take(_));
        let has_happened =
            is_taken || id.and_then(|id| self.state.leftover(id)).is_some_and(|it| it.class().is_effect());
        if request.call.is_effect() && !has_happened {
            self.overtake(&request, env, reporter);
        }
        if !is_taken {
            self.vacate(&request, env, reporter);
        }
        if let Some(claim) = id.and_then(|id| self.claim(request.clone(), id, is_taken, env, reporter)) {
            return self.decide(claim, env, reporter);
        }
        if request.call.is_child()
            && self.state.effects_of(role).is_some_and(|it| it.child_ids.contains(&request.call.name))
        {
            request.call.name = shortened(format!("{}~r{}", request.call.name, self.execution(role))).0;
        }
        self.record(role, &request.key, request.call, reporter);
    }

    /// Records that a new effect outdates read-only leftovers, and comes before orphans that may yet be claimed.
    fn overtake(&mut self, request: &Request, env: &Env, reporter: &mut Reporter) {
        let (index, role) = (self.index(), request.role);
        let followers =
            index.followers(role, request.sent).map(|id| id.0).take_while(|_| !index.undisturbed.is_empty());
        let mut overtaken: BTreeSet<RoleId> =
            followers.chain([role]).filter(|it| index.undisturbed.contains(it)).collect();
        overtaken.extend((index.has_loose_reads || index.readers.contains(&role)).then_some(role));
        for role in overtaken {
            self.decide(Decision::Overtake(role), env, reporter);
        }
    }

    /// Clears what leftovers hold under the key of a request that is about to run: their streams, or a child that was rewound.
    fn vacate(&mut self, request: &Request, env: &Env, reporter: &mut Reporter) {
        let mut cancellations = Vec::new();
        for id in self.index().at_key(request.role, &request.key) {
            let Some(leftover) = self.state.leftover(id) else { continue };
            self.retract_stream(request.role, leftover, env, reporter);
            if leftover.call.is_child() && leftover.is_discarded {
                cancellations
                    .push(Decision::Cancel { leftover: id.clone(), child: SessionId(leftover.call.name.clone()) });
            }
        }
        for decision in cancellations {
            self.decide(decision, env, reporter);
        }
    }

    /// Returns the decision by which a request takes a leftover's place.
    fn claim(
        &mut self,
        request: Request,
        id: &LeftoverId,
        is_taken: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) -> Option<Decision> {
        let (leftover, index) = (self.state.leftover(id)?, self.index());
        debug_assert_eq!(request.call.is_child(), leftover.call.is_child(), "only a child claims a child");
        let is_effect = leftover.class().is_effect() && request.call.is_effect();
        let is_unverified = is_effect && request.compare(leftover) == Likeness::Unverified;
        if is_unverified {
            let text = format!(
                "{} runs again under its earlier idempotency key, and is reported: it has values that cannot be encoded, so it may \
                 differ from the call before the rollback\nhint: pass values that can be encoded, and keep connections in the process",
                request.call.describe()
            );
            reporter.log(request.role, "warning", text, env);
        }
        let hidden = request.call.step().zip(leftover.call.step()).and_then(|(own, its)| own.hidden.zip(its.hidden));
        let hides_difference = is_effect && hidden.is_some_and(|(own, its)| own != its);
        if hides_difference {
            let text = format!(
                "{} counts as the call before the rollback, and is reported: a client that it uses has other attributes \
                 now\nhint: pass the values that decide the effect as arguments, and keep clients in the process",
                request.call.describe()
            );
            reporter.log(request.role, "warning", text, env);
        }
        let overtaken =
            self.before(&index.orphans, leftover).take_while(|_| is_effect && !index.undisturbed.is_empty());
        let followers = self.newer_followers(&request, leftover);
        let overtaken = overtaken.chain(followers.map(|(id, _)| id));
        let overtaken: BTreeSet<RoleId> =
            overtaken.map(|id| id.0).filter(|role| index.undisturbed.contains(role)).collect();
        let has_happened = is_effect || (is_taken && !self.may_be_retried(id));
        // The operator may have undone it.
        let was_shown = leftover.consent == Consent::Given && !leftover.is_loose;
        let item = (id.0 != request.role).then(|| Item::of(&request, id.0, leftover)).flatten();
        let can_take_over = request.can_take_over(leftover);
        let keeps_report = is_unverified
            || was_shown
            || hides_difference
            || leftover.is_disturbed
            || self.is_overtaken(&request, leftover);
        self.due_turns.remove(&(request.role, rank(leftover)));
        let Request { role, key, call, .. } = request;
        let mut call = if role == id.0 {
            continuation(call, &key, leftover)
        } else if can_take_over {
            taken_over(call, env.network.role_name(id.0), leftover)
        } else {
            call
        };
        // A rewind has run the steps before a child again, so that child now follows the new ones.
        let is_rewound = leftover.call.is_child() && leftover.is_discarded && leftover.repair.is_none();
        if has_happened && !leftover.is_loose && !is_rewound {
            call.place = inherited_place(role, id.0, leftover);
        }
        call.is_reported = is_effect && (keeps_report || leftover.call.is_reported);
        if is_effect {
            call.moment = leftover.call.moment;
        }
        if is_taken && leftover.success().is_some() {
            call.close_settlement();
        }
        self.claimed_at = env.now;
        self.claims += 1;
        self.items.extend(item.map(|item| (role, item)));
        for role in overtaken {
            self.decide(Decision::Overtake(role), env, reporter);
        }
        Some(Decision::Claim { role, key, leftover: id.clone(), call: Box::new(call), is_unverified })
    }
}

/// Gives a call the identity of the leftover that it claims.
pub(crate) fn continuation(mut call: Call, key: &str, leftover: &Displaced) -> Call {
    let earlier = leftover.call.clone();
    call.origin = Some(earlier.origin.unwrap_or_else(|| leftover.key.clone())).filter(|origin| origin != key);
    call.execution = earlier.execution;
    if !(leftover.is_loose && leftover.call.kind() == Kind::Timer) {
        call.name = earlier.name;
    }
    call
}

/// The place in the causal order of a role's call that claims the leftover of `owner`.
fn inherited_place(role: RoleId, owner: RoleId, leftover: &Displaced) -> Precedence {
    let place = leftover.call.place.clone();
    let first_order = place.first_order.or(leftover.success().map(|outcome| outcome.order));
    let ranked_as = place.rank.map(|_| place.ranked_as.unwrap_or(owner)).filter(|first| *first != role);
    Precedence { ranked_as, first_order, ..place }
}

/// Gives a call the identity of the leftover of another `member`.
fn taken_over(call: Call, member: &str, leftover: &Displaced) -> Call {
    let earlier = &leftover.call;
    let key = earlier.origin.as_ref().unwrap_or(&leftover.key);
    let joined = earlier.joined.filter(|it| *it > 0).map_or_default(|it| format!("{it:016x}"));
    let origin = if key.starts_with('@') { key.clone() } else { format!("@{member}@{joined}@{key}") };
    Call { name: earlier.name.clone(), origin: Some(origin), execution: earlier.execution.clone(), ..call }
}
