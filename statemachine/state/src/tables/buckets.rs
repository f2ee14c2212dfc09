//! Lets steps run under an app's rate and concurrency limits. Each limit has one token bucket and one queue for each of
//! its keys that is in use.
//!
//! An attempt starts some time after its grant: its session may have to be replayed, or its agent may be cut off. A grant therefore only
//! reserves its tokens. They are spent when the attempt is known to have started, or can no longer start. A permit that still waits for
//! another limit spends nothing.
//!
//! Invariants
//! * a bucket gives no permit a reservation while `concurrent` permits have one or have started;
//! * however late they start, the attempts that start in any time `t` cost at most `burst + rate * t`, unless an erasure removes the key.
//!   An attempt that costs more than `burst` waits for a full bucket, and the attempts after it wait until its debt is paid.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::command::Erasure;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::interactions::permits::{Limit, Need, Permit, Rate, Stage, StepLimit};
use rekindle_model::session::SessionHead;
use rekindle_model::session::flow::{BucketId, Deficit};

use super::Apps;
use super::fair_queue::{FairQueue, Item};
use super::keys::Keys;

/// The number of refilled buckets whose records are deleted each time that a token is spent.
const DELETIONS_PER_TOKEN: usize = 4;

/// A permit in a queue. The derived order is that of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiter {
    since: u64,
    pub session: Generation,
    pub number: u64,
    cost: u32,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Bucket {
    /// The waiting permits, each in the lane of its session.
    queue: FairQueue<Waiter>,
    /// Permits that have a reservation here, or have started.
    held: u64,
    /// The tokens of the permits that have not started.
    reserved: u64,
    /// The permits that have a reservation here and wait for another limit, each as its session and number.
    partial: BTreeSet<(Generation, u64)>,
    due: Option<EntryTime>,
}

/// What a bucket has to give, while its next permits are counted.
#[derive(Clone, Copy)]
struct Supply {
    limit: Limit,
    full_at_us: u64,
    held: u64,
    reserved: u64,
}

impl Supply {
    fn of(bucket: &Bucket, id: &BucketId, apps: &Apps) -> Self {
        let limit = limit_of(id, apps);
        let full_at_us = limit.rate.map_or(0, |rate| full_at_us(id, apps, &rate));
        Supply { limit, full_at_us, held: bucket.held, reserved: bucket.reserved }
    }

    /// When it has enough for one more permit. `None` if a permit has to start or end first.
    fn time_for(&self, cost: u32) -> Option<EntryTime> {
        if self.limit.concurrent.is_some_and(|concurrent| self.held >= u64::from(concurrent)) {
            return None;
        }
        let Some(rate) = self.limit.rate else { return Some(EntryTime(0)) };
        let needed = self.reserved + u64::from(cost).min(rate.burst());
        let spare_us = rate.burst().checked_sub(needed)?.saturating_mul(rate.interval_us());
        Some(EntryTime(self.full_at_us.saturating_sub(spare_us).div_ceil(1_000)))
    }

    /// Counts one more permit. Returns whether there is enough for it now.
    fn take(&mut self, cost: u32, now: EntryTime) -> bool {
        let has_enough = self.time_for(cost).is_some_and(|at| at <= now);
        self.held += 1;
        self.reserved += u64::from(cost);
        has_enough
    }

    fn is_exceeded(&self) -> bool {
        self.limit.concurrent.is_some_and(|concurrent| self.held > u64::from(concurrent))
            || self.limit.rate.is_some_and(|rate| self.reserved > rate.burst())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Buckets {
    /// The buckets with a waiting or held permit.
    in_use: BTreeMap<BucketId, Bucket>,
    /// When each bucket can grant its next permit, for the buckets that wait only for a refill.
    due: BTreeSet<(EntryTime, BucketId)>,
    /// The deficits, by the time at which they end.
    refills: BTreeSet<(u64, BucketId)>,
    /// The buckets whose `due` is out of date. Empty between entries.
    stale: BTreeSet<BucketId>,
    /// For an app, a limit's name and a rank, how often the permits with several limits have it. A limit has one rank at a time.
    ranks: BTreeMap<(String, String, u64), u64>,
}

impl Buckets {
    /// Builds the index of the stored deficits. The caller adds the sessions' permits.
    pub fn of(apps: &Apps) -> Self {
        let refills = apps.flow.deficits.iter().map(|(id, deficit)| (deficit.full_at_us, id.clone())).collect();
        Buckets { refills, ..Buckets::default() }
    }

    /// Adds or removes a session's permits. It skips those that are the same in `other`, the session on the other side of the change.
    pub fn update(&mut self, session: &Keys<'_>, other: Option<&Keys<'_>>, app: &str, is_added: bool) {
        let place = |keys: &Keys<'_>| (keys.generation, keys.flow.priority(), keys.flow.lane());
        let comparable = other.filter(|other| !other.flow.permits().is_empty() && place(other) == place(session));
        let others = comparable.map_or(&[][..], |other| other.flow.permits());
        // Permits are in the order of their numbers.
        let is_changed = |permit: &&Permit| {
            !others.binary_search_by_key(&permit.number, |it| it.number).is_ok_and(|at| others[at] == **permit)
        };
        let count = |count: &mut u64, by: u64| *count = if is_added { *count + by } else { *count - by };
        for permit in session.flow.permits().iter().filter(is_changed) {
            let number = permit.number;
            if let Some(need) = permit.awaited() {
                let waiter = Waiter { since: permit.since, session: session.generation, number, cost: need.cost };
                let item = Item::new(waiter, session.flow.priority(), permit.turn, None);
                self.change(app, &need.limit).queue.set_waiting(session.flow.lane(), item, is_added);
            }
            for need in permit.held() {
                let bucket = self.change(app, &need.limit);
                count(&mut bucket.held, 1);
                if permit.stage != Stage::Started {
                    count(&mut bucket.reserved, u64::from(need.cost));
                }
                if permit.stage == Stage::Waiting && is_added {
                    bucket.partial.insert((session.generation, number));
                } else {
                    bucket.partial.remove(&(session.generation, number));
                }
            }
            for need in permit.needs.iter().filter(|_| permit.needs.len() > 1) {
                let key = (app.to_owned(), need.limit.name.clone(), need.rank);
                let mut uses = self.ranks.remove(&key).unwrap_or(0);
                count(&mut uses, 1);
                self.ranks.extend((uses > 0).then_some((key, uses)));
            }
        }
    }

    fn change(&mut self, app: &str, limit: &StepLimit) -> &mut Bucket {
        let id = BucketId::new(app, limit);
        self.stale.insert(id.clone());
        self.in_use.entry(id).or_default()
    }

    /// The rank of a limit for a new permit: that of the existing permits, or else its present width.
    pub fn rank(&self, apps: &Apps, app: &str, name: &str, cost: u32) -> u64 {
        let first = self.ranks.range((app.to_owned(), name.to_owned(), 0)..).next().map(|(key, _)| key);
        let existing = first.filter(|(its_app, its_name, _)| its_app == app && its_name == name);
        existing.map_or_else(|| limit_of(&BucketId::of_all_keys(app, name), apps).width(cost), |(.., rank)| *rank)
    }

    /// Stores or removes an override. A bucket that is in use or not full keeps the tokens that it has, so the change grants no new burst.
    pub fn set_override(&mut self, apps: &mut Apps, id: &BucketId, values: Option<Limit>, now: EntryTime) {
        let now_us = now.0.saturating_mul(1_000);
        let in_use = self.in_use.range(id..).map(|(it, _)| it).take_while(|it| id.includes(it));
        let deficits = apps.flow.deficits.iter_from(id).take_while(|(it, _)| id.includes(it));
        let refilling = deficits.filter(|(_, deficit)| deficit.full_at_us > now_us).map(|(it, _)| it);
        let before: BTreeMap<_, _> = in_use.chain(refilling).map(|it| (it.clone(), limit_of(it, apps).rate)).collect();
        match values {
            Some(values) => apps.flow.overrides.insert(id.clone(), values),
            None => apps.flow.overrides.remove(id),
        };
        for (bucket, old) in before {
            if let Some((old, new)) = old.zip(limit_of(&bucket, apps).rate).filter(|(old, new)| old != new) {
                let missing_us = full_at_us(&bucket, apps, &old).saturating_sub(now_us);
                let full_at_us = now_us.saturating_add(refill_time_us(missing_us, &old, &new));
                let spender = apps.flow.deficits.get(&bucket).and_then(|deficit| deficit.spender);
                self.record(apps, &bucket, Deficit { full_at_us, interval_us: new.interval_us(), spender });
            }
            self.stale.insert(bucket);
        }
    }

    fn record(&mut self, apps: &mut Apps, id: &BucketId, deficit: Deficit) {
        if let Some(before) = apps.flow.deficits.insert(id.clone(), deficit) {
            self.refills.remove(&(before.full_at_us, id.clone()));
        }
        self.refills.insert((deficit.full_at_us, id.clone()));
    }

    /// The waiting permits with a reservation in a changed bucket that holds more than its limit allows.
    pub fn excess(&self, apps: &Apps, is_changed: impl Fn(&BucketId) -> bool) -> BTreeSet<(Generation, u64)> {
        let changed = self.in_use.iter().filter(|(id, bucket)| !bucket.partial.is_empty() && is_changed(id));
        let exceeded = changed.filter(|(id, bucket)| Supply::of(bucket, id, apps).is_exceeded());
        exceeded.flat_map(|(_, bucket)| &bucket.partial).copied().collect()
    }

    /// Adds an attempt of a terminated session to its bucket's held permits, or removes it.
    pub(crate) fn count_remnant(&mut self, app: &str, limit: &StepLimit, is_added: bool) {
        let bucket = self.change(app, limit);
        bucket.held = if is_added { bucket.held + 1 } else { bucket.held - 1 };
    }

    /// Updates `due` after an entry. If the revisions changed, any limit may have changed.
    pub fn refresh(&mut self, apps: &Apps, revisions_changed: bool) {
        if revisions_changed {
            self.stale.extend(self.in_use.keys().cloned());
        }
        while let Some(id) = self.stale.pop_first() {
            let Some(bucket) = self.in_use.get_mut(&id) else { continue };
            let due = bucket.queue.first().and_then(|first| Supply::of(bucket, &id, apps).time_for(first.cost));
            if let Some(before) = std::mem::replace(&mut bucket.due, due) {
                self.due.remove(&(before, id.clone()));
            }
            if bucket.held == 0 && bucket.queue.is_empty() {
                self.in_use.remove(&id);
            }
            self.due.extend(due.map(|due| (due, id)));
        }
    }

    /// Deletes the deficits whose keys may be all that is left of an erased session. A key that is in use belongs to another one too.
    pub fn erase(&mut self, apps: &mut Apps, erasure: &Erasure, now: EntryTime) {
        let erased: BTreeSet<_> = erasure.sessions.iter().map(|session| session.generation).collect();
        self.refills.retain(|(full_at_us, id)| {
            let spender = apps.flow.deficits.get(id).and_then(|deficit| deficit.spender);
            let is_obsolete =
                *full_at_us <= now.0.saturating_mul(1_000) || spender.is_none_or(|it| erased.contains(&it));
            let stays = !is_obsolete || id.limit.key.is_empty() || self.in_use.contains_key(id);
            stays || apps.flow.deficits.remove(id).is_none()
        });
    }

    /// The numbers of granted permits, and of those that wait in this limit's queues.
    pub(crate) fn usage(&self, app: &str, limit: &str) -> (u64, u64) {
        let first = BucketId::of_all_keys(app, limit);
        let own = self.in_use.range(&first..).take_while(|(id, _)| first.includes(id));
        own.fold((0, 0), |(granted, waiting), (_, bucket)| {
            (granted + bucket.held - bucket.partial.len() as u64, waiting + bucket.queue.waiting())
        })
    }

    pub fn next_due(&self) -> Option<EntryTime> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Up to `max` sessions that can be granted a permit now, in the order in which they have to be woken.
    pub(crate) fn grantees(&self, apps: &Apps, now: EntryTime, max: usize) -> Vec<Generation> {
        let due = self.due.iter().take_while(|(at, _)| *at <= now);
        due.flat_map(|(_, id)| self.grantable(id, apps, now, max)).map(|waiter| waiter.session).take(max).collect()
    }

    /// Up to `max` permits that a bucket can grant now, in order.
    pub fn grantable(&self, id: &BucketId, apps: &Apps, now: EntryTime, max: usize) -> Vec<Waiter> {
        let Some(bucket) = self.in_use.get(id) else { return Vec::new() };
        let mut supply = Supply::of(bucket, id, apps);
        // No permit costs less than 1, which bounds the part of the queue that has to be put in order.
        let mut at_least_cost = supply;
        let bound = (0..max).take_while(|_| at_least_cost.take(1, now)).count();
        let waiters = bucket.queue.next(bound).into_iter().map(|(.., waiter)| waiter);
        waiters.take_while(|waiter| supply.take(waiter.cost, now)).collect()
    }

    /// The first waiting permit of a lane, if other lanes compete with it.
    pub fn successor(&self, id: &BucketId, lane: &str) -> Option<Waiter> {
        self.in_use.get(id).filter(|bucket| bucket.queue.lanes() > 1)?.queue.first_in(lane)
    }
}

/// How long a bucket takes to fill at the `new` rate, if it keeps the tokens that it has under the `old` one.
fn refill_time_us(missing_us: u64, old: &Rate, new: &Rate) -> u64 {
    let interval_us = u128::from(new.interval_us());
    let missing_us = (u128::from(missing_us) * interval_us).div_ceil(u128::from(old.interval_us()));
    let time_us = missing_us.saturating_add(u128::from(new.burst()) * interval_us);
    u64::try_from(time_us.saturating_sub(u128::from(old.burst()) * interval_us)).unwrap_or(u64::MAX)
}

impl Apps {
    /// The overrides of an app's limits, in order, from this one on. The empty key stands for all keys.
    pub fn limit_overrides<'a>(
        &'a self,
        app: &'a str,
        from: &StepLimit,
    ) -> impl Iterator<Item = (&'a StepLimit, &'a Limit)> + use<'a> {
        let own = self.flow.overrides.iter_from(&BucketId::new(app, from)).take_while(move |(id, _)| id.app == app);
        own.map(|(id, values)| (&id.limit, values))
    }
}

/// The values that apply to the bucket.
pub fn limit_of(bucket: &BucketId, apps: &Apps) -> Limit {
    let declared = declared_limit(bucket, apps).unwrap_or_default();
    if apps.flow.overrides.is_empty() {
        return declared;
    }
    let set = |id: &BucketId| apps.flow.overrides.get(id).copied().unwrap_or_default();
    set(bucket).or(set(&BucketId::of_all_keys(&bucket.app, &bucket.limit.name))).or(declared)
}

/// The latest revision's settings apply to the sessions of all revisions. Other services may add limits.
pub fn declared_limit(bucket: &BucketId, apps: &Apps) -> Option<Limit> {
    let latest = apps.latest(&bucket.app).and_then(|(_, it)| it.spec.limits.get(&bucket.limit.name));
    let own = apps.revisions.values().filter(|revision| revision.spec.app == bucket.app);
    let earlier = || own.filter_map(|revision| revision.spec.limits.get(&bucket.limit.name)).last();
    let declared = || apps.rollout(&bucket.app)?.limits.get(&bucket.limit.name);
    latest.or_else(declared).or_else(earlier).copied()
}

fn full_at_us(bucket: &BucketId, apps: &Apps, rate: &Rate) -> u64 {
    let deficit = apps.flow.deficits.get(bucket).filter(|deficit| deficit.interval_us == rate.interval_us());
    deficit.map_or(0, |deficit| deficit.full_at_us)
}

/// The tokens that a session has reserved, by the numbers of their permits.
#[derive(Debug)]
pub struct Reservations(BTreeMap<u64, Vec<(BucketId, u32)>>, Generation);

impl Reservations {
    pub fn of(session: &SessionHead, app: &str) -> Self {
        let granted = session.flow.permits().iter().filter(|permit| permit.stage == Stage::Granted);
        let tokens = |need: &Need| (BucketId::new(app, &need.limit), need.cost);
        let buckets = granted.map(|permit| (permit.number, permit.needs.iter().map(tokens).collect()));
        Reservations(buckets.collect(), session.generation)
    }

    /// Keeps only the reservations that the session no longer holds.
    #[must_use]
    pub fn ended_in(mut self, session: &SessionHead) -> Self {
        for permit in session.flow.permits().iter().filter(|permit| permit.stage == Stage::Granted) {
            self.0.remove(&permit.number);
        }
        self
    }

    pub fn spend(self, apps: &mut Apps, buckets: &mut Buckets, now: EntryTime, level: Level) {
        let (now_us, spender) = (now.0.saturating_mul(1_000), level.has(Feature::Erasure).then_some(self.1));
        for (id, cost) in self.0.into_values().flatten() {
            let Some(rate) = limit_of(&id, apps).rate else { continue };
            let interval_us = rate.interval_us();
            let refill_us = interval_us.saturating_mul(u64::from(cost));
            let full_at_us = full_at_us(&id, apps, &rate).max(now_us).saturating_add(refill_us);
            buckets.record(apps, &id, Deficit { full_at_us, interval_us, spender });
            buckets.stale.insert(id);
            for _ in 0..DELETIONS_PER_TOKEN {
                if buckets.refills.first().is_some_and(|(at, _)| *at <= now_us)
                    && let Some((_, full)) = buckets.refills.pop_first()
                {
                    apps.flow.deficits.remove(&full);
                    buckets.stale.insert(full);
                }
            }
        }
    }
}
