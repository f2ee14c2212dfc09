//! Lets steps run under an app's rate and concurrency limits. Each limit has one token bucket and one queue for each of
//! its keys that is in use.
//!
//! An attempt starts some time after its grant: its session may have to be replayed, or its agent may be cut off. A grant therefore only
//! reserves a token. The token is spent when the attempt is known to have started, or can no longer start.
//!
//! Invariants
//! * a bucket has at most `concurrent` permits that are granted or started;
//! * however late they start, at most `burst + rate * t` attempts start in any time `t`, unless an erasure removes the key.

use std::collections::{BTreeMap, BTreeSet};

use super::Apps;
use super::fair_queue::{FairQueue, Item};
use super::keys::Keys;
use crate::apps::model::interactions::permits::Stage;
use crate::apps::model::{BucketId, Deficit, Erasure, Limit, Rate, SessionHead, StepLimit};
use crate::cluster::features::{Feature, Level};
use crate::ids::{EntryTime, Generation};

/// The number of refilled buckets whose records are deleted each time that a token is spent.
const DELETIONS_PER_TOKEN: usize = 4;

/// The log index of a permit's request, its session, and its number within the session.
type PermitId = (u64, Generation, u64);

#[derive(Debug, Default, PartialEq, Eq)]
struct Bucket {
    /// The waiting permits, each in the lane of its session.
    queue: FairQueue<PermitId>,
    /// Permits that are granted or started.
    held: u64,
    /// Permits that are granted but not started.
    reserved: u64,
    due: Option<EntryTime>,
}

impl Bucket {
    /// When the bucket can grant `count` more permits. `None` if a permit has to start or end first.
    fn time_for(&self, count: u64, id: &BucketId, apps: &Apps) -> Option<EntryTime> {
        let limit = id.limit(apps);
        if limit.concurrent.is_some_and(|concurrent| self.held + count > u64::from(concurrent)) {
            return None;
        }
        let Some(rate) = limit.rate else { return Some(EntryTime(0)) };
        let spare_us = rate.burst().checked_sub(self.reserved + count)?.saturating_mul(rate.interval_us());
        Some(EntryTime(id.full_at_us(apps, &rate).saturating_sub(spare_us).div_ceil(1_000)))
    }

    fn can_grant(&self, count: u64, id: &BucketId, apps: &Apps, now: EntryTime) -> bool {
        self.time_for(count, id, apps).is_some_and(|at| at <= now)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Buckets {
    /// The buckets with a waiting or held permit.
    in_use: BTreeMap<BucketId, Bucket>,
    /// When each bucket can grant its next permit, for the buckets that wait only for a refill.
    due: BTreeSet<(EntryTime, BucketId)>,
    /// The deficits, by the time at which they end.
    refills: BTreeSet<(u64, BucketId)>,
    /// The buckets whose `due` is out of date. Empty between entries.
    stale: BTreeSet<BucketId>,
}

impl Buckets {
    /// Builds the index of the stored deficits. The caller adds the sessions' permits.
    pub(crate) fn of(apps: &Apps) -> Self {
        let refills = apps.flow.deficits.iter().map(|(id, deficit)| (deficit.full_at_us, id.clone())).collect();
        Buckets { refills, ..Buckets::default() }
    }

    pub(crate) fn update(&mut self, session: &Keys<'_>, app: &str, is_added: bool) {
        let count = |count: &mut u64| *count = if is_added { *count + 1 } else { *count - 1 };
        for permit in session.flow.permits() {
            let id = BucketId { app: app.to_owned(), limit: permit.limit.clone() };
            let bucket = self.in_use.entry(id.clone()).or_default();
            match permit.stage {
                Stage::Waiting => {
                    let place = (permit.since, session.generation, permit.number);
                    let item = Item::new(place, session.flow.priority(), permit.turn, None);
                    bucket.queue.set_waiting(session.flow.lane(), item, is_added);
                }
                Stage::Granted => [&mut bucket.held, &mut bucket.reserved].into_iter().for_each(count),
                Stage::Started => count(&mut bucket.held),
            }
            self.stale.insert(id);
        }
    }

    /// Adds an attempt of a terminated session to its bucket's held permits, or removes it.
    pub(crate) fn count_remnant(&mut self, app: &str, limit: &StepLimit, is_added: bool) {
        let id = BucketId { app: app.to_owned(), limit: limit.clone() };
        let bucket = self.in_use.entry(id.clone()).or_default();
        bucket.held = if is_added { bucket.held + 1 } else { bucket.held - 1 };
        self.stale.insert(id);
    }

    /// Updates `due` after an entry. If the revisions changed, any limit may have changed.
    pub(crate) fn refresh(&mut self, apps: &Apps, revisions_changed: bool) {
        if revisions_changed {
            self.stale.extend(self.in_use.keys().cloned());
        }
        while let Some(id) = self.stale.pop_first() {
            let Some(bucket) = self.in_use.get_mut(&id) else { continue };
            let due = bucket.queue.first().and_then(|_| bucket.time_for(1, &id, apps));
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
    pub(crate) fn erase(&mut self, apps: &mut Apps, erasure: &Erasure, now: EntryTime) {
        let erased: BTreeSet<_> = erasure.sessions.iter().map(|session| session.generation).collect();
        self.refills.retain(|(full_at_us, id)| {
            let spender = apps.flow.deficits.get(id).and_then(|deficit| deficit.spender);
            let is_obsolete =
                *full_at_us <= now.0.saturating_mul(1_000) || spender.is_none_or(|it| erased.contains(&it));
            let stays = !is_obsolete || id.limit.key.is_empty() || self.in_use.contains_key(id);
            stays || apps.flow.deficits.remove(id).is_none()
        });
    }

    /// The numbers of held and of waiting permits.
    pub(crate) fn usage(&self, app: &str, limit: &str) -> (u64, u64) {
        let first = BucketId { app: app.to_owned(), limit: StepLimit { name: limit.to_owned(), key: String::new() } };
        let own = self.in_use.range(first..).take_while(|(id, _)| id.app == app && id.limit.name == limit);
        own.fold((0, 0), |(held, waiting), (_, bucket)| (held + bucket.held, waiting + bucket.queue.waiting()))
    }

    pub(crate) fn next_due(&self) -> Option<EntryTime> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Up to `max` sessions that can be granted a permit now, in the order in which they have to be woken.
    pub(crate) fn grantees(&self, apps: &Apps, now: EntryTime, max: usize) -> Vec<Generation> {
        let due = self.due.iter().take_while(|(at, _)| *at <= now);
        due.flat_map(|(_, id)| self.grantable(id, apps, now, max)).map(|(_, session, _)| session).take(max).collect()
    }

    /// Up to `max` permits that a bucket can grant now, in order.
    pub(crate) fn grantable(
        &self,
        id: &BucketId,
        apps: &Apps,
        now: EntryTime,
        max: usize,
    ) -> impl Iterator<Item = PermitId> {
        self.in_use.get(id).into_iter().flat_map(move |bucket| {
            let count = (1..).take(max).take_while(|count| bucket.can_grant(*count, id, apps, now)).count();
            bucket.queue.next(count).into_iter().map(|(.., permit)| permit)
        })
    }

    /// The first waiting permit of a lane, if other lanes compete with it.
    pub(crate) fn successor(&self, id: &BucketId, lane: &str) -> Option<PermitId> {
        self.in_use.get(id).filter(|bucket| bucket.queue.lanes() > 1)?.queue.first_in(lane)
    }
}

impl BucketId {
    /// The latest revision's settings apply to the sessions of all revisions. Other services may add limits.
    fn limit(&self, apps: &Apps) -> Limit {
        let latest = apps.latest(&self.app).and_then(|(_, it)| it.spec.limits.get(&self.limit.name));
        let own = apps.revisions.values().filter(|revision| revision.spec.app == self.app);
        let earlier = || own.filter_map(|revision| revision.spec.limits.get(&self.limit.name)).last();
        let declared = || apps.rollout(&self.app)?.limits.get(&self.limit.name);
        latest.or_else(declared).or_else(earlier).copied().unwrap_or_default()
    }

    fn full_at_us(&self, apps: &Apps, rate: &Rate) -> u64 {
        let deficit = apps.flow.deficits.get(self).filter(|deficit| deficit.interval_us == rate.interval_us());
        deficit.map_or(0, |deficit| deficit.full_at_us)
    }
}

/// The tokens that a session has reserved, by the numbers of their permits.
#[derive(Debug)]
pub(crate) struct Reservations(BTreeMap<u64, BucketId>, Generation);

impl Reservations {
    pub(crate) fn of(session: &SessionHead, app: &str) -> Self {
        let granted = session.flow.permits().iter().filter(|permit| permit.stage == Stage::Granted);
        let buckets = granted.map(|it| (it.number, BucketId { app: app.to_owned(), limit: it.limit.clone() }));
        Reservations(buckets.collect(), session.generation)
    }

    /// Keeps only the reservations that the session no longer holds.
    pub(crate) fn ended_in(mut self, session: &SessionHead) -> Self {
        for permit in session.flow.permits().iter().filter(|permit| permit.stage == Stage::Granted) {
            self.0.remove(&permit.number);
        }
        self
    }

    pub(crate) fn spend(self, apps: &mut Apps, buckets: &mut Buckets, now: EntryTime, level: Level) {
        let (now_us, spender) = (now.0.saturating_mul(1_000), level.has(Feature::Erasure).then_some(self.1));
        for id in self.0.into_values() {
            let Some(rate) = id.limit(apps).rate else { continue };
            let interval_us = rate.interval_us();
            let full_at_us = id.full_at_us(apps, &rate).max(now_us).saturating_add(interval_us);
            let deficits = &mut apps.flow.deficits;
            if let Some(before) = deficits.insert(id.clone(), Deficit { full_at_us, interval_us, spender }) {
                buckets.refills.remove(&(before.full_at_us, id.clone()));
            }
            buckets.refills.insert((full_at_us, id.clone()));
            buckets.stale.insert(id);
            for _ in 0..DELETIONS_PER_TOKEN {
                if buckets.refills.first().is_some_and(|(at, _)| *at <= now_us)
                    && let Some((_, full)) = buckets.refills.pop_first()
                {
                    deficits.remove(&full);
                    buckets.stale.insert(full);
                }
            }
        }
    }
}
