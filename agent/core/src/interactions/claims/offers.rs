//! Lets a role retry a step that has ended in doubt, for example with a loop around a timeout: the equal call runs under the step's
//! idempotency key, and its outcome stands for both.

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, Doubt, DoubtNote, Guard, KeyOffer, LeftoverId, OfferState};
use rekindle_model::printable::{shell_word, with_flags};
use rekindle_protocol::image::RoleId;
use rekindle_wire::outcomes::Cause;

use super::rules::{Likeness, Request, Ruling};
use crate::interactions::CallLog;
use crate::interactions::instance::{Interest, Step};
use crate::interactions::ledger::describe;
use crate::interactions::steps::grades::Graded;
use crate::interactions::steps::verdicts::keeps_unsent_key;
use crate::journal::{Env, Reporter};

/// Under one key, a provider answers another request with the first one's result. So unlike in a replay, every value counts.
fn compare((own, own_identity): (&Call, Option<u64>), (its, its_identity): (&Call, Option<u64>)) -> Likeness {
    let verdict = |is_same: bool, is_complete: bool| match (is_same, is_complete) {
        (false, _) => Likeness::Different,
        (true, false) => Likeness::Unverified,
        (true, true) => Likeness::Equal,
    };
    let signatures = own.signature.as_deref().zip(its.signature.as_deref());
    if let Some((one, other)) = own_identity.zip(its_identity) {
        return verdict(one == other, true);
    }
    if let Some((one, other)) = own.request.zip(its.request) {
        let hides_all = signatures.is_some_and(|(signature, _)| signature.varies.iter().any(|name| name == "*"));
        return verdict(one == other, !(own.is_opaque() || its.is_opaque() || hides_all));
    }
    // A worker that sends neither digests nor signatures cannot run a step under another key.
    let Some((one, other)) = signatures else { return Likeness::Different };
    let is_same = one.code == other.code
        && own.arguments.zip(its.arguments).is_none_or(|(first, second)| first == second)
        && one.differences(other).is_some_and(|differences| differences.is_empty());
    verdict(is_same, [one, other].iter().all(|signature| !signature.opaque && signature.varies.is_empty()))
}

/// Whether the two differ only in captured counters that have moved by one. A retry loop makes such calls, and so does a loop over
/// consecutive numbers.
fn differs_by_counter(own: &Call, step: &Step, its: &Call) -> bool {
    let Some(info) = &step.call else { return false };
    let Some((one, other)) = own.signature.as_deref().zip(its.signature.as_deref()) else { return false };
    let differences = other.differences(one).unwrap_or_default();
    one.code == other.code
        && !differences.is_empty()
        && differences.iter().all(|argument| info.adjacent.contains(&argument.1))
}

/// The terms on which an equal call continues a step whose attempt has just failed.
fn offer_after(call: &Call, step: &Step, miss: Graded, env: &Env) -> Option<KeyOffer> {
    let state = if miss.retry && step.interest == Interest::Awaited { OfferState::Held } else { OfferState::Open };
    let has_crashed = env.rules.grades && step.granted.is_some_and(|grant| grant.unknown);
    let guard = match guard_of(call, miss).filter(|_| call.is_unknown()) {
        Some(Guard::Unknown) if has_crashed => Guard::Crash,
        Some(guard) => guard,
        None => keeps_unsent_key(step, miss).then_some(Guard::Idempotence)?,
    };
    Some(KeyOffer { state, guard, identity: describe::identity(step) })
}

/// `None` if the step has shown no use for its key.
fn guard_of(call: &Call, miss: Graded) -> Option<Guard> {
    if miss.lookup.is_some() && !call.is_idempotent() {
        Some(Guard::Lookup)
    } else if miss.keyed || call.offer.is_some_and(|offer| offer.guard == Guard::Key) {
        Some(Guard::Key)
    } else if call.is_idempotent() {
        Some(Guard::Idempotence)
    } else {
        (miss.cause == Cause::Interrupted).then_some(Guard::Unknown)
    }
}

impl CallLog {
    /// Records the terms on which an equal call continues a step whose attempt has just failed.
    pub(crate) fn assess_offer(&mut self, role: RoleId, step: &Step, miss: Graded, env: &Env, reporter: &mut Reporter) {
        let key = step.attempt.step();
        let Some(call) = self.call(role, key) else { return };
        let offer = offer_after(call, step, miss, env);
        if offer != call.offer {
            self.decide(Decision::Offer { role, key: key.to_owned(), offer }, env, reporter);
        }
    }

    /// Likewise for an attempt that a cut has passed while it ran. The call that claims its failure inherits the offer.
    pub(crate) fn assess_offer_of_leftover(
        &mut self,
        id: LeftoverId,
        step: &Step,
        miss: Graded,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let Some(leftover) = self.state.leftover(&id) else { return };
        let offer = offer_after(&leftover.call, step, miss, env);
        if offer != leftover.call.offer {
            let (role, id) = id;
            self.decide(Decision::Assess { role, note: DoubtNote::Offer { id, offer } }, env, reporter);
        }
    }

    /// Changes the state of a step's offer, if it has one that no call has taken.
    pub(crate) fn set_offer(&mut self, role: RoleId, key: &str, state: OfferState, env: &Env, reporter: &mut Reporter) {
        let offer = self.call(role, key).filter(|call| !call.has_passed_key_on()).and_then(|call| call.offer);
        if let Some(offer) = offer.filter(|offer| offer.state != state) {
            let offer = Some(KeyOffer { state, ..offer });
            self.decide(Decision::Offer { role, key: key.to_owned(), offer }, env, reporter);
        }
    }

    /// A leftover that has passed its key on has none under which a request could run. The request may retry a later step instead.
    pub(crate) fn skip_taken_offer(&self, ruling: Ruling) -> Ruling {
        match &ruling {
            Ruling::Resume(id) if self.state.leftover(id).is_some_and(|it| it.call.has_passed_key_on()) => Ruling::New,
            _ => ruling,
        }
    }

    /// Gives a new request the identity of the oldest equal step in doubt. Returns false if the session has to pause instead, because
    /// the request may or may not be a retry.
    pub(crate) fn take_offer(
        &mut self,
        request: &mut Request,
        step: &Step,
        env: &Env,
        reporter: &mut Reporter,
    ) -> bool {
        let role = request.role;
        let effects = self.state.effects_of(role).filter(|_| request.call.is_effect());
        let Some(effects) = effects else { return true };
        let keys = self.offers.similar_to(role, &request.call).into_iter().flatten();
        let offered = keys.filter_map(|key| effects.offered(key).map(|(call, offer)| (key, call, offer)));
        let (mut equal, mut unverified) = (Vec::new(), Vec::new());
        for (key, call, offer) in offered {
            let likeness = match compare((&request.call, describe::identity(step)), (call, offer.identity)) {
                Likeness::Different if differs_by_counter(&request.call, step, call) => Likeness::Unverified,
                likeness => likeness,
            };
            match likeness {
                Likeness::Equal => equal.push((key, call, offer)),
                Likeness::Unverified if matches!(offer.guard, Guard::Key | Guard::Lookup) => {
                    unverified.push((key.clone(), offer));
                }
                Likeness::Unverified | Likeness::Different => {}
            }
        }
        if let Some((key, earlier, offer)) = equal.into_iter().min_by_key(|(_, call, _)| call.position) {
            if offer.guard == Guard::Crash && env.stop.is_none() {
                let (key, offer) = (key.clone(), Some(KeyOffer { state: OfferState::Disputed, ..offer }));
                self.pause = Some(describe_repeat(request, &key, env));
                self.decide(Decision::Offer { role, key, offer }, env, reporter);
                return false;
            }
            let guard = if offer.guard == Guard::Crash { Guard::Unknown } else { offer.guard };
            let call = &mut request.call;
            call.origin = Some(earlier.origin.clone().unwrap_or_else(|| key.clone()));
            call.execution.clone_from(&earlier.execution);
            call.offer = Some(KeyOffer { state: OfferState::Held, guard, ..offer });
            if earlier.keeps_unsent_key() {
                call.doubt = Some(Doubt::Failed(1));
            } else if guard != Guard::Unknown {
                call.doubt = Some(Doubt::Unknown(1));
                let text = format!(
                    "{} keeps the idempotency key of an equal call whose outcome is unknown, so the two have one effect\n\
                     hint: if it is no retry, pass an argument that tells the calls apart, such as a number",
                    call.describe()
                );
                reporter.log(role, "warning", text, env);
            }
            return true;
        }
        // The step or its role may have changed an argument since, for example to count the attempts.
        if let Some(key) = step.call.as_ref().and_then(|info| info.reuses.as_ref())
            && let Some((_, offer)) = effects.offered(key)
            && matches!(offer.guard, Guard::Key | Guard::Lookup)
            && unverified.iter().all(|(its, _)| its != key)
        {
            unverified.push((key.clone(), offer));
        }
        let Some((earlier, _)) = unverified.first().filter(|_| env.stop.is_none()) else { return true };
        self.pause = Some(describe_dispute(request, earlier, env));
        for (key, offer) in unverified {
            let offer = Some(KeyOffer { state: OfferState::Disputed, ..offer });
            self.decide(Decision::Offer { role, key, offer }, env, reporter);
        }
        false
    }
}

/// The arguments of `session repair` that give the step with this key its result.
fn repair_arguments(request: &Request, key: &str, env: &Env) -> String {
    let (role, key) = (shell_word(env.network.role_name(request.role)), shell_word(key));
    with_flags(&env.id_for_shell(), &format!("--role {role} --step {key} --result JSON"))
}

fn describe_repeat(request: &Request, earlier: &str, env: &Env) -> String {
    let (id, role, repair) =
        (env.id_for_shell(), env.network.role_name(request.role), repair_arguments(request, earlier, env));
    format!(
        "role `{role}` calls {} again after a crash has interrupted it, so its effect could happen twice\n\
         hint: ask your provider about the earlier call. `rekindle session resume {id}` runs the step again, and \
         `rekindle session repair {repair}` gives the earlier call its result instead; to avoid this, declare the step \
         idempotent or read-only, or give it a lookup",
        request.call.describe()
    )
}

fn describe_dispute(request: &Request, earlier: &str, env: &Env) -> String {
    let (id, role, repair) =
        (env.id_for_shell(), env.network.role_name(request.role), repair_arguments(request, earlier, env));
    format!(
        "role `{role}` calls {} after an earlier call has failed but may have taken effect, and the two cannot be compared; a retry \
         needs that call's idempotency key, and any other call needs a new one\n\
         hint: ask your provider about the earlier call. `rekindle session resume {id}` makes the new call under a new key, and \
         `rekindle session repair {repair}` gives the earlier one its result instead; to avoid this, \
         pass everything that the step uses as arguments that can be encoded, and keep the number of a retry out of it",
        request.call.describe()
    )
}
