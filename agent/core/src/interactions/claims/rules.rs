//! Decides what a call means that a role makes after a rollback: it repeats an earlier call and gets that outcome, it is new and may run,
//! or it contradicts an effect that could not be undone. This module only decides, and changes nothing.
//!
//! If the values of two calls cannot be compared, an idempotent step runs again under its old key and is reported, and
//! any other step pauses the session.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::{Call, Consent, Displaced};
use rekindle_model::interactions::ledger::{Class, Kind, LeftoverId, Standing, round_of};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::{Network, declared_name};
use rekindle_wire::matching::KEYED_MEMO;

use super::repairs::is_equal;
use crate::interactions::CallLog;
use crate::interactions::ledger::index::{ByRole, rank};
use crate::interactions::matching::acceptance;
use crate::journal::Env;

/// The number of equal leftovers, oldest first, among which a request chooses.
const CANDIDATES: usize = 16;

/// A request that the role's journal does not have.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) role: RoleId,
    pub(crate) key: String,
    pub(crate) call: Call,
    /// The number of messages that its role has sent.
    pub(crate) sent: u64,
    /// Its wait for other claims has ended.
    pub(crate) has_waited: bool,
}

/// An instance's requests that wait for the ledger, by key.
pub(crate) type Contests = BTreeMap<String, Contest>;

#[derive(Debug)]
pub(crate) struct Contest {
    pub(crate) request: Request,
    pub(crate) since: EntryTime,
    /// Set if it has a claim, which only waits for its turn.
    pub(crate) turn: Option<Turn>,
}

/// What a claim waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    /// A read of this role.
    Read(RoleId),
    /// The steps of its own role below this rank.
    Rank(u64),
}

impl Turn {
    pub(crate) fn rank(self) -> Option<u64> {
        if let Turn::Rank(rank) = self { Some(rank) } else { None }
    }
}

/// The work of which a member of a pool has claimed a part from another. It owes the rest too, until its next send or cut.
#[derive(Debug)]
pub(crate) struct Item {
    owner: RoleId,
    /// The messages that had led to it.
    sends: BTreeMap<RoleId, u64>,
    /// The claimant's execution, and the number of its messages.
    execution: String,
    sent: u64,
}

impl Item {
    pub(crate) fn of(request: &Request, owner: RoleId, leftover: &Displaced) -> Option<Self> {
        let sends = leftover.call.place.after.as_ref()?.sends.clone();
        Some(Item { owner, sends, execution: request.call.execution.clone(), sent: request.sent })
    }
}

#[derive(Debug)]
pub(crate) enum Ruling {
    New,
    /// It takes the leftover's outcome.
    Take(LeftoverId),
    /// It runs under the leftover's identity.
    Resume(LeftoverId),
    /// It is a discrepancy, unless other requests claim the kept effects before this leftover, or without one those of its role.
    Contested(Option<LeftoverId>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Likeness {
    Equal,
    /// Only values that cannot be encoded may differ.
    Unverified,
    Different,
}

impl Request {
    pub(crate) fn compare(&self, leftover: &Displaced) -> Likeness {
        let (own, its, has_same_key) = (&self.call, &leftover.call, self.key == leftover.key);
        if leftover.is_loose && its.kind() == Kind::Timer {
            // As in a replay, timers go by their keys.
            return if has_same_key { Likeness::Equal } else { Likeness::Different };
        }
        if (own.kind(), own.compensates()) != (its.kind(), its.compensates())
            || (own.name != its.name && !own.is_child())
        {
            return Likeness::Different;
        }
        if own.compensates().is_some() || (has_same_key && Mutant::ClaimsByKey.is_injected()) {
            return Likeness::Equal;
        }
        let digests = own.request.zip(its.request).or(own.arguments.zip(its.arguments));
        let signatures = its.signature.as_deref().zip(own.signature.as_deref());
        if let Some((recorded, requested)) = signatures.filter(|_| leftover.is_loose || digests.is_none())
            && let Some(differences) = acceptance::differences(recorded, requested)
        {
            let has_same_code = recorded.code == requested.code;
            if !has_same_code && recorded.is_distinct {
                return Likeness::Different;
            }
            // After an accepted order, a replay's standard applies, by which opaque values do not count.
            let is_complete = leftover.is_loose || !(recorded.opaque || requested.opaque);
            let has_same_target = !own.is_child() || own.request == its.request;
            if differences == 0 && is_complete && has_same_code && has_same_target {
                return Likeness::Equal;
            }
            if differences > 0 && (leftover.is_loose || its.is_unordered()) {
                return Likeness::Different;
            }
        }
        match digests {
            _ if own.is_child() && own.arguments != its.arguments => Likeness::Different,
            Some((one, other)) if one != other => Likeness::Different,
            Some(_) if own.is_opaque() || its.is_opaque() => Likeness::Unverified,
            Some(_) => Likeness::Equal,
            None if has_same_key => Likeness::Unverified,
            None => Likeness::Different,
        }
    }

    /// Whether a replay would take it for this other call.
    pub(crate) fn differs_only_in_exempt_arguments(&self, leftover: &Displaced) -> bool {
        let signatures = leftover.call.signature.as_deref().zip(self.call.signature.as_deref());
        self.call.name == leftover.call.name
            && self.compare(leftover) == Likeness::Different
            && signatures.is_some_and(|(its, own)| {
                !own.varies.is_empty() && its.code == own.code && acceptance::differences(its, own) == Some(0)
            })
    }

    /// Whether it can run under the key of this leftover of another member.
    pub(crate) fn can_take_over(&self, leftover: &Displaced) -> bool {
        self.call.is_effect() && self.call.joined.and(leftover.call.joined).is_some()
    }

    /// Whether running it might repeat this leftover's effect with other arguments, which always needs an operator's consent.
    pub(crate) fn may_repeat(&self, role: RoleId, leftover: &Displaced) -> bool {
        let is_in_its_place = self.key == leftover.key || self.compare(leftover) != Likeness::Different;
        let can_claim = self.call.request.is_some() && self.compare(leftover) == Likeness::Equal;
        role == self.role
            && is_in_its_place
            && !can_claim
            && leftover.has_effect()
            // Released programs continue after a timeout.
            && !leftover.has_failed()
            && leftover.class() == Class::Irreversible
    }
}

/// The members of the pool to which a role belongs. After a rollback, any of them may get the work that it had.
pub(crate) fn pool_of(role: RoleId, network: &Network) -> &[RoleId] {
    let family = network.family(declared_name(network.role_name(role)));
    let pool = family.filter(|family| network.roles.iter().any(|machine| !machine.pools(family).is_empty()));
    pool.map_or(&[], |family| &family.members)
}

/// Whether the role's calls have an order. A member of a pool gets its items in any.
pub(crate) fn is_ordered(role: RoleId, env: &Env) -> bool {
    pool_of(role, &env.network).is_empty()
}

impl CallLog {
    pub(crate) fn rule(&self, request: &Request, env: &Env) -> Ruling {
        if self.is_repairing() && env.stop.is_none() {
            return self.rule_in_repair(request);
        }
        if !self.index().has_offers() {
            return Ruling::New;
        }
        if self.has_keyed_steps(request.role) {
            return self.rule_by_key(request, env);
        }
        let is_contested = || {
            request.call.is_effect()
                && self.obstacles(request, None).next().is_some()
                && !Mutant::EffectPassesLeftovers.is_injected()
        };
        let Some((id, leftover)) = self.candidate(request, env) else {
            return if is_contested() { Ruling::Contested(None) } else { Ruling::New };
        };
        let (id, class) = (id.clone(), leftover.class());
        let is_elsewhere = self.is_elsewhere(request, id.0, leftover);
        let is_late = || self.newer_followers(request, leftover).any(|(_, it)| it.is_owed());
        if class != Class::Inert
            && (self.is_early(leftover)
                || is_elsewhere
                || is_late()
                || (leftover.is_owed() && self.is_overtaken(request, leftover)))
        {
            Ruling::Contested(Some(id))
        } else if self.may_be_retried(&id) && is_contested() {
            Ruling::Contested(None)
        } else if self.has_answer(request, id.0, leftover) {
            Ruling::Take(id)
        } else if class == Class::Inert && is_contested() {
            Ruling::Contested(None)
        } else {
            Ruling::Resume(id)
        }
    }

    /// Whether the role's own keys identify its steps, as those of a deployment file's workers do.
    pub(crate) fn has_keyed_steps(&self, role: RoleId) -> bool {
        self.state.replays_of(role).is_some_and(|it| it.memos.contains_key(KEYED_MEMO))
    }

    /// Such steps have no order, so one that is not repeated is a discrepancy only when the session ends.
    fn rule_by_key(&self, request: &Request, env: &Env) -> Ruling {
        match self.candidate(request, env) {
            None => Ruling::New,
            Some((id, leftover)) if self.is_elsewhere(request, id.0, leftover) => Ruling::Contested(Some(id.clone())),
            Some((id, leftover)) if self.has_answer(request, id.0, leftover) => Ruling::Take(id.clone()),
            Some((id, _)) => Ruling::Resume(id.clone()),
        }
    }

    /// Whether it is an open step of another member of a pool, which that member may yet finish.
    fn is_elsewhere(&self, request: &Request, owner: RoleId, leftover: &Displaced) -> bool {
        owner != request.role
            && leftover.open.is_some()
            && (self.busy_members.contains(&owner) || !request.can_take_over(leftover))
    }

    /// The effects that stand in the way of a request. `claim` is the leftover that it would claim.
    pub(crate) fn obstacles<'a>(
        &'a self,
        request: &'a Request,
        claim: Option<&LeftoverId>,
    ) -> Box<dyn Iterator<Item = &'a LeftoverId> + 'a> {
        let index = self.index();
        if self.has_keyed_steps(request.role) {
            return Box::new(std::iter::empty());
        }
        if let Some(leftover) = claim.and_then(|id| self.state.leftover(id)) {
            let is_overtaken = self.is_overtaken(request, leftover);
            let itself = index.owed().take_while(|_| is_overtaken).find(|id| Some(*id) == claim);
            let followers = self.newer_followers(request, leftover).filter(|(_, it)| it.is_owed()).map(|(id, _)| id);
            return Box::new(self.before(&index.owed_in_order, leftover).chain(itself).chain(followers));
        }
        // A new effect would precede these kept ones in the run, and follow them in the world.
        let followers = index.followers(request.role, request.sent);
        let followers = followers.filter(|id| self.state.leftover(id).is_some_and(Displaced::is_owed));
        let needs_consent = |it: &Displaced| {
            it.standing == Standing::Orphaned && it.consent != Consent::Given && request.may_repeat(request.role, it)
        };
        let orphans = index
            .at_key(request.role, &request.key)
            .iter()
            .filter(move |id| self.state.leftover(id).is_some_and(needs_consent));
        Box::new(
            index
                .owed
                .get(&request.role)
                .into_iter()
                .flatten()
                .map(|(_, id)| id)
                .chain(orphans)
                .chain(followers)
                .chain(self.rest_of_item(request)),
        )
    }

    /// A step without a success may act only when it is resumed. These effects of other roles would then follow it in the run, although
    /// they are from an execution that has left it out.
    pub(crate) fn newer_followers<'a>(
        &'a self,
        request: &Request,
        step: &'a Displaced,
    ) -> impl Iterator<Item = (&'a LeftoverId, &'a Displaced)> + use<'a> {
        let may_act = step.call.kind() == Kind::Step && step.class().is_effect() && step.success().is_none();
        let followers = self.index().followers(request.role, request.sent).take_while(move |_| may_act);
        let is_newer = move |it: &&Displaced| it.call.place.after.as_ref().is_some_and(|after| after.cut > step.cut);
        followers.filter_map(move |id| Some((id, self.state.leftover(id).filter(is_newer)?)))
    }

    /// The kept effects of the item that the role has taken over.
    fn rest_of_item<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = &'a LeftoverId> {
        let item = self
            .items
            .get(&request.role)
            .filter(|it| it.sent == request.sent && it.execution == request.call.execution);
        item.into_iter().flat_map(move |item| {
            let owed = self.index().owed.get(&item.owner).into_iter().flatten().map(|(_, id)| id);
            owed.filter(move |id| {
                self.state
                    .leftover(id)
                    .and_then(|it| it.call.place.after.as_ref())
                    .is_some_and(|it| it.sends == item.sends)
            })
        })
    }

    /// The members of these sets that precede a leftover.
    pub(crate) fn before<'a>(
        &'a self,
        sets: &'a ByRole,
        leftover: &'a Displaced,
    ) -> impl Iterator<Item = &'a LeftoverId> {
        leftover.call.place.after.iter().flat_map(move |after| {
            let earlier =
                sets.iter().flat_map(|(role, own)| own.iter().take_while(|(rank, _)| *rank <= after.rank_of(*role)));
            earlier.map(|(_, id)| id).filter(|id| self.state.leftover(id).is_some_and(|it| it.precedes(id.0, after)))
        })
    }

    /// Whether the role has postponed the call until after an exchange of messages, and another role has had a newer effect.
    pub(crate) fn is_overtaken(&self, request: &Request, leftover: &Displaced) -> bool {
        let Some((now, then)) = request.call.moment.zip(leftover.call.moment) else { return false };
        // A pause rolls the claim back. If it counted again, two such calls would pause the session in turn, forever.
        if leftover.call.is_reported && self.state.edition_rules(request.role).reports_overtaking_once {
            return false;
        }
        let others = self.state.effects.pairs().filter(|(role, _)| **role != request.role);
        let mut effects = others.flat_map(|(_, it)| it.calls.values()).filter_map(|call| call.moment);
        now.sent > then.sent && now.received > then.received && effects.any(|it| it.cuts > then.cuts)
    }

    pub(crate) fn is_early(&self, leftover: &Displaced) -> bool {
        self.before(&self.index().owed_in_order, leftover).next().is_some() && !Mutant::ClaimsInAnyOrder.is_injected()
    }

    /// Whether a kept effect rests on it, so that its role needs the same outcome to arrive at that effect again.
    fn is_needed(&self, role: RoleId, leftover: &Displaced) -> bool {
        let mut owed = self.index().owed().rev().filter_map(|id| self.state.leftover(id)?.call.place.after.as_deref());
        leftover.call.place.rank.is_some() && owed.any(|after| leftover.precedes(role, after))
    }

    /// Whether it is a failed attempt on which nothing rests. A role that claims it may retry, which is a new effect.
    pub(crate) fn may_be_retried(&self, id: &LeftoverId) -> bool {
        self.state.leftover(id).is_some_and(|it| {
            it.call.kind() == Kind::Step
                && it.class() == Class::Inert
                && it.success().is_none()
                && !self.is_needed(id.0, it)
        })
    }

    pub(crate) fn has_answer(&self, request: &Request, role: RoleId, leftover: &Displaced) -> bool {
        if leftover.call.kind() != Kind::Step {
            return true;
        }
        let has_ended = leftover.open.is_none() && !leftover.outcomes.is_empty();
        has_ended
            && request.compare(leftover) == Likeness::Equal
            && (leftover.success().is_some()
                || leftover.is_loose
                || !leftover.call.is_idempotent()
                || self.is_needed(role, leftover))
    }

    fn candidate(&self, request: &Request, env: &Env) -> Option<(&LeftoverId, &Displaced)> {
        let index = self.index();
        let similar = index.similar(&request.call);
        let of = |role: RoleId| similar.and_then(|it| it.get(&role)).into_iter().flatten().map(|(_, id)| id);
        let offered = |id| Some((id, self.state.leftover(id).filter(|it| self.is_offered(request, id.0, it, env))?));
        let preference = |(id, it): &(&LeftoverId, &Displaced)| {
            // Of equal effects, the one that is next in causal order stays next. The key decides only among concurrent ones.
            let is_outdated = it.class() == Class::ReadOnly && it.precedes(id.0, &index.claimed);
            let is_void = it.class() == Class::Inert && !self.is_needed(id.0, it);
            (
                is_void,
                self.is_early(it),
                is_outdated,
                it.standing == Standing::Orphaned,
                it.key != request.key && !it.is_loose,
                rank(it),
            )
        };
        let own = index
            .at_key(request.role, &request.key)
            .iter()
            .chain(of(request.role))
            .chain(index.loose(request.role, &request.call));
        own.filter_map(offered).take(CANDIDATES).min_by_key(preference).or_else(|| {
            similar?;
            let peers = pool_of(request.role, &env.network).iter().flat_map(|peer| of(*peer));
            peers.filter_map(offered).take(CANDIDATES).min_by_key(preference)
        })
    }

    fn is_offered(&self, request: &Request, role: RoleId, leftover: &Displaced, env: &Env) -> bool {
        let (likeness, index) = (request.compare(leftover), self.index());
        let is_alike = match likeness {
            // Under the key of a repair's orphan, a provider would answer with the effect of the wrong value.
            _ if leftover.repair.is_some() => is_equal(request, leftover),
            Likeness::Equal => true,
            Likeness::Unverified => request.call.is_idempotent() && role == request.role,
            Likeness::Different => false,
        };
        if !is_alike {
            return false;
        }
        let can_use = if role == request.role {
            // A worker that sends no `request` cannot run a step under another key.
            let has_its_key = request.call.request.is_some()
                || request.call.signature.is_some()
                || *leftover.call.origin.as_ref().unwrap_or(&leftover.key) == request.key;
            // A member of a pool may get the same item in any round.
            let is_timely = !leftover.has_expired(round_of(&request.key))
                || (request.can_take_over(leftover) && !pool_of(role, &env.network).is_empty());
            is_timely && (has_its_key || self.has_answer(request, role, leftover))
        } else if request.can_take_over(leftover) {
            true
        } else {
            let is_current =
                leftover.is_owed() || (leftover.class() == Class::ReadOnly && self.is_needed(role, leftover));
            is_current && if leftover.open.is_some() { !request.has_waited } else { leftover.success().is_some() }
        };
        let is_fresh = || {
            let is_early = self.is_early(leftover);
            if self.is_needed(role, leftover) {
                let is_passed = leftover.call.kind() == Kind::Step
                    && !leftover.is_loose
                    && leftover.precedes(role, &index.claimed)
                    && is_ordered(role, env);
                return !(is_passed || (is_early && request.has_waited));
            }
            !is_early
                && !leftover.precedes(role, &index.claimed)
                && self.before(&index.orphans, leftover).next().is_none()
        };
        can_use && (leftover.class() != Class::ReadOnly || is_fresh())
    }
}
