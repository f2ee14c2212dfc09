//! Decides which calls keep their earlier outcomes during `session repair`: a call does if it equals the earlier one and the same effects
//! precede it as before. Every other call waits until no role can reuse any more outcomes.
//!
//! A journal does not tell which task has made a call. The claims therefore follow the order of their first outcomes, and each waits until
//! its role has made the calls that it had made by then. A call that comes only after a claim, although it did not before, is outdated.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::interactions::effects::{Call, Displaced};
use rekindle_model::interactions::ledger::{Class, Decision, Kind, LeftoverId, Standing, UrlState, Validity};
use rekindle_model::interactions::signature::Signature;
use rekindle_model::journal::{BACKOFF_KEY, Signal};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::rules::{Contests, Likeness, Request, Ruling, Turn};
use crate::interactions::CallLog;
use crate::interactions::ledger::index::{ByRole, Ranked, rank};
use crate::interactions::ledger::similarity::{Similarity, similarity};
use crate::journal::{Env, Reporter};

/// The leftovers of a repair that may still be claimed.
#[derive(Debug, Default)]
pub(crate) struct Claimable {
    by_call: BTreeMap<Similarity, Ranked>,
    /// Those with an outcome, by their ranks.
    by_rank: ByRole,
    /// The same, by the last outcome of their role that had preceded their requests.
    by_start: ByRole,
    /// The same, by the sender and the number of each rolled-back message that had preceded their requests.
    by_message: ByRole,
}

impl Claimable {
    pub(crate) fn insert(&mut self, id: &LeftoverId, leftover: &Displaced) {
        self.by_call.entry(similarity(id.0, &leftover.call)).or_default().insert((rank(leftover), id.clone()));
        self.visit(id, leftover, |set, entry| _ = set.insert(entry));
    }

    pub(crate) fn remove(&mut self, id: &LeftoverId, leftover: &Displaced) {
        if let Some(equal) = self.by_call.get_mut(&similarity(id.0, &leftover.call)) {
            equal.remove(&(rank(leftover), id.clone()));
        }
        self.visit(id, leftover, |set, entry| _ = set.remove(&entry));
    }

    fn visit(&mut self, id: &LeftoverId, leftover: &Displaced, change: impl Fn(&mut Ranked, (u64, LeftoverId))) {
        let Call { place, name, .. } = &leftover.call;
        // A claim answers the first attempt of a step, so its role does not wait between attempts again.
        let is_backoff = leftover.call.kind() == Kind::Timer && name.ends_with(BACKOFF_KEY);
        let Some((rank, after)) = place.rank.zip(place.after.as_deref()).filter(|_| !is_backoff) else { return };
        change(self.by_rank.entry(id.0).or_default(), (rank, id.clone()));
        change(self.by_start.entry(id.0).or_default(), (after.rank_of(id.0), id.clone()));
        for (sender, number) in &after.sends {
            change(self.by_message.entry(*sender).or_default(), (*number, id.clone()));
        }
    }
}

/// Whether the ledger has a digest of everything that a call passes. The repaired value may be in any argument, also in one that a replay
/// exempts.
pub(crate) fn is_comparable(call: &Call) -> bool {
    let signature = call.signature.as_deref();
    if call.kind() != Kind::Step || call.request.is_some() {
        !call.is_opaque()
    } else if call.arguments.is_some() {
        signature.is_none_or(|it| !it.opaque)
    } else {
        signature.is_some_and(|it| !it.opaque && it.varies.is_empty())
    }
}

pub(crate) fn is_equal(request: &Request, leftover: &Displaced) -> bool {
    let (own, its) = (&request.call, &leftover.call);
    let has_digests = own.request.zip(its.request).or(own.arguments.zip(its.arguments)).is_some();
    let is_complete = |it: &Signature| !it.opaque && it.varies.is_empty();
    let signatures = its.signature.as_deref().zip(own.signature.as_deref());
    let has_same_values = || {
        signatures.is_some_and(|(its, own)| {
            is_complete(its) && is_complete(own) && its.differences(own).is_some_and(|it| it.is_empty())
        })
    };
    is_comparable(own)
        && is_comparable(its)
        && request.compare(leftover) == Likeness::Equal
        && (has_digests || has_same_values())
}

fn prompt_of(form: &str) -> Option<String> {
    serde_json::from_str::<serde_json::Value>(form).ok()?.get("prompt")?.as_str().map(str::to_owned)
}

impl CallLog {
    /// Whether a repair has leftovers that are neither claimed nor given up, or a URL without a decision.
    pub(crate) fn is_repairing(&self) -> bool {
        self.index().in_repair > 0 || self.state.has_undecided_url()
    }

    /// Whether the signal has to wait for the end of a repair, which may yet pause and let an operator decide about it.
    pub(crate) fn holds_back(&self, signal: &Signal) -> bool {
        self.state.answers.as_ref().is_some_and(|it| it.is_new(signal)) && self.is_repairing()
    }

    /// Notes the form of a callback that a role makes. Its URL needs a decision if its page showed another prompt before the repair.
    pub(crate) fn note_form(&mut self, name: &str, form: &str, env: &Env, reporter: &mut Reporter) {
        let Some(url) = self.state.answers.as_ref().and_then(|it| it.urls.get(name)) else { return };
        let is_watched = url.is_past && url.is_open && url.state == UrlState::Unchanged && self.is_repairing();
        let is_changed = url.form.as_deref().and_then(prompt_of) != prompt_of(form);
        if is_watched && is_changed && !Mutant::RepairKeepsUrls.is_injected() {
            self.decide(Decision::ChangedUrls(vec![name.to_owned()]), env, reporter);
        }
    }

    pub(crate) fn rule_in_repair(&self, request: &Request) -> Ruling {
        let (role, index) = (request.role, self.index());
        let open = |id| Some((id, self.state.leftover(id).filter(|it| it.open_repair().is_some())?));
        let in_place: Vec<_> = index.at_key(role, &request.key).iter().filter_map(open).collect();
        let is_supplied = self.state.supplied(role, &request.key, request.call.signature.as_deref()).is_some();
        if request.call.kind() == Kind::Wait || (is_supplied && in_place.is_empty()) {
            return Ruling::New;
        }
        let validity = |it: &Displaced| it.open_repair().map(|it| it.validity);
        // A step that has to run again must not take the outcome of an equal one elsewhere.
        let may_move = !is_supplied && in_place.iter().all(|(_, it)| validity(it) != Some(Validity::Wrong));
        let similar = index.claimable.by_call.get(&similarity(role, &request.call)).filter(|_| may_move);
        let elsewhere = similar.into_iter().flatten().filter_map(|(_, id)| open(id));
        let is_valid = |it: &Displaced| validity(it) == Some(Validity::Valid) && it.standing == Standing::Kept;
        let claim = in_place.into_iter().chain(elsewhere).find(|(_, it)| is_valid(it) && is_equal(request, it));
        match claim {
            Some((id, _)) if request.call.kind() == Kind::Callback => Ruling::Take(id.clone()),
            None if request.call.kind() == Kind::Callback => Ruling::New,
            Some((_, it)) if self.is_early(it) && !Mutant::RepairIgnoresDroppedEffects.is_injected() => {
                Ruling::Contested(None)
            }
            Some((id, it)) if self.has_answer(request, role, it) => Ruling::Take(id.clone()),
            // It was running at the cut, so nothing has followed it.
            Some((id, it)) if it.class().is_effect() && it.call.place.rank.is_none() => Ruling::Resume(id.clone()),
            None if request.call.is_readonly() && Mutant::RepairReadsEarly.is_injected() => Ruling::New,
            _ => Ruling::Contested(None),
        }
    }

    /// The turn for which the claim of a repair's leftover still waits.
    pub(crate) fn turn_in_repair(&self, role: RoleId, leftover: &Displaced) -> Option<Turn> {
        let is_due = leftover.call.kind() == Kind::Callback || self.due_turns.contains(&(role, rank(leftover)));
        (!is_due).then(|| Turn::Rank(rank(leftover)))
    }

    /// The leftovers that a claim would come before, although it did not in the first run, and that no request is about to claim.
    pub(crate) fn passed_by(&self, request: &Request, contests: &Contests) -> Vec<LeftoverId> {
        let (Ruling::Take(id) | Ruling::Resume(id)) = self.rule_in_repair(request) else { return Vec::new() };
        let (role, Claimable { by_rank, by_start, by_message, .. }) = (request.role, &self.index().claimable);
        let Some(claimed) = self.state.leftover(&id) else { return Vec::new() };
        let requested: BTreeSet<u64> = contests.values().filter_map(|it| it.turn?.rank()).collect();
        let is_unordered = |id: &&LeftoverId| {
            let after = self.state.leftover(id).and_then(|it| it.call.place.after.as_deref());
            after.is_some_and(|after| !claimed.precedes(role, after))
        };
        let own = by_start.get(&role).into_iter().flatten().take_while(|(start, _)| *start < rank(claimed));
        let mut passed: BTreeSet<&LeftoverId> = own.map(|(_, id)| id).filter(is_unordered).collect();
        if claimed.call.is_effect() {
            passed.extend(self.before(by_rank, claimed));
            let unsent = (request.sent + 1, (RoleId(0), String::new()));
            let later = by_message.get(&role).into_iter().flat_map(|it| it.range(unsent.clone()..));
            passed.extend(later.map(|(_, id)| id).take_while(is_unordered));
        }
        let is_requested =
            |it: &LeftoverId| it.0 == role && self.state.leftover(it).is_some_and(|it| requested.contains(&rank(it)));
        passed.into_iter().filter(|it| !is_requested(it)).cloned().collect()
    }

    /// Those among the leftovers that a claim passes which no later call may claim. A read changes nothing for an effect.
    pub(crate) fn outdated_by(&self, request: &Request, mut passed: Vec<LeftoverId>) -> Vec<LeftoverId> {
        let is_read = |id: &LeftoverId| self.state.leftover(id).is_some_and(|it| it.class() == Class::ReadOnly);
        passed.retain(|id| (request.call.is_effect() || is_read(id)) && !Mutant::RepairIgnoresNewOrder.is_injected());
        passed
    }
}
