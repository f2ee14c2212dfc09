//! Requests and releases the *permits* that a step needs from the cluster before it runs under one of the app's rate or concurrency limits.
//!
//! Invariant: every grant is released, unless the assignment ends first. [`Permits::settle`] derives that from the roles' instances, so it holds
//! however an attempt or an instance ends.
//!
//! A role has a bounded number of requests in the cluster. Its further steps wait in a [`Backlog`], which no pass over the steps visits, so
//! an event costs the same however wide a fan-out is.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use rekindle_model::directive::Notices;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::permits::{Demand, Grant, PermitChange, StepLimit};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::report::Record;
use rekindle_model::shared::{Listing, Place};
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::StepLimits;

use crate::interactions::Instance;
use crate::interactions::instance::{Step, StepTag};
use crate::journal::{Env, Reporter, Violation};

/// The maximum number of permit requests that one role has queued in the cluster, per group and in total.
const MAX_REQUESTS_PER_GROUP: usize = 32;
const MAX_REQUESTS: usize = 256;

/// The limits of a step.
#[derive(Debug)]
pub(crate) struct Limited {
    demands: Vec<Demand>,
    /// A hash of the names and keys. Steps that agree in them form a group.
    group: u64,
    pub(crate) backlog: Option<Backlog>,
    pub(crate) is_requested: bool,
}

/// Why a step may not request its permit yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backlog {
    /// This group has enough requests.
    Group(u64),
    /// The role has enough requests.
    Role,
}

#[derive(Debug, Default)]
pub(crate) struct Permits {
    /// The version of the last notices, and the numbers of their grants.
    seen: (u64, BTreeSet<u64>),
    unused: Vec<Grant>,
    used: Vec<UsedGrant>,
    /// The grants of interrupted attempts whose code still runs, each with the time at which it was given up.
    held: Vec<(UsedGrant, EntryTime)>,
}

#[derive(Debug)]
struct UsedGrant {
    grant: Grant,
    /// The id of the instance's request for the step.
    request: u64,
    /// Set while the cluster waits for the start, to count it against a rate.
    start_allowance_ms: Option<u64>,
}

/// Counts the requests of one role's steps, in the order of the steps.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    by_group: BTreeMap<u64, usize>,
    total: usize,
    /// The step that has just left its backlog.
    recalled: Option<Place>,
}

impl Requests {
    fn is_full(&self, group: u64) -> bool {
        self.by_group.get(&group) >= Some(&MAX_REQUESTS_PER_GROUP)
    }

    /// Counts a request, if there is capacity for it.
    fn add(&mut self, group: u64) -> bool {
        let has_capacity = self.total < MAX_REQUESTS && !self.is_full(group);
        if has_capacity {
            *self.by_group.entry(group).or_default() += 1;
            self.total += 1;
        }
        has_capacity
    }

    /// Moves a step to a backlog, if it lacks capacity or would overtake the steps there. Returns whether it did.
    pub(crate) fn defer(&mut self, Instance { steps, contests, .. }: &mut Instance, at: Place) -> bool {
        let unrequested = steps[at].limited.as_ref().filter(|it| !it.is_requested);
        // A request that waits for the ledger has to be heard again.
        let deferrable = unrequested.filter(|_| !contests.contains_key(steps[at].attempt.step()));
        let Some(group) = deferrable.map(|it| it.group) else { return false };
        let is_recalled = self.recalled.take() == Some(at);
        let follows = |backlog| !is_recalled && steps.find(StepTag::Backlogged(backlog)).is_some();
        let backlog = if self.is_full(group) || follows(Backlog::Group(group)) {
            Backlog::Group(group)
        } else if self.total >= MAX_REQUESTS || follows(Backlog::Role) {
            Backlog::Role
        } else {
            return false;
        };
        set_backlog(steps, at, Some(backlog));
        true
    }

    /// Takes a step for which there is capacity from its backlog. Few groups can be full, so this skips only a few.
    pub(crate) fn recall(&mut self, Instance { steps, contests, .. }: &mut Instance) -> Option<Place> {
        // Steps that wait for the ledger are not counted, so the whole backlog would join them.
        let mut first = (self.total < MAX_REQUESTS && contests.is_empty()).then_some(Backlog::Group(0))?;
        loop {
            let at = first_backlogged(steps, first)?;
            if let Some(Backlog::Group(group)) = steps[at].limited.as_ref().and_then(|it| it.backlog)
                && self.is_full(group)
            {
                first = group.checked_add(1).map_or(Backlog::Role, Backlog::Group);
                continue;
            }
            set_backlog(steps, at, None);
            self.recalled = Some(at);
            return Some(at);
        }
    }
}

/// The oldest step of the first backlog that has one, from this backlog on.
fn first_backlogged(steps: &Listing<Step>, from: Backlog) -> Option<Place> {
    steps.lowest(StepTag::Backlogged(from)..=StepTag::Backlogged(Backlog::Role))
}

fn set_backlog(steps: &mut Listing<Step>, at: Place, backlog: Option<Backlog>) {
    if let Some(limited) = &mut steps.get_mut(at).limited {
        limited.backlog = backlog;
    }
}

impl Limited {
    pub(crate) fn new(named: StepLimits, env: &Env) -> Result<Self, Violation> {
        let mut demands = match named {
            StepLimits::List(demands) => demands,
            StepLimits::One(limit) => vec![limit.into()],
        };
        if !(1..=limits::LIMITS_PER_STEP).contains(&demands.len()) {
            return Err(Violation::Frame(format!("a step names 1 to {} limits", limits::LIMITS_PER_STEP)));
        }
        for demand in &mut demands {
            if !env.spec.limits.contains_key(&demand.name) {
                let name = excerpt(&demand.name, limits::NAME_BYTES);
                return Err(Violation::Frame(format!(
                    "a step names the limit `{name}`, which the app does not declare"
                )));
            }
            demand.key = bounded_key(&demand.key);
        }
        let buckets: BTreeSet<_> = demands.iter().map(|demand| (&demand.name, &demand.key)).collect();
        let group = BuildHasherDefault::<DefaultHasher>::default().hash_one(buckets);
        let limited = Limited { demands, group, backlog: None, is_requested: false };
        if limited.plain().is_none() && !env.rules.several_limits {
            return Err(Violation::Frame(
                "a step with several limits or a cost needs feature level 12; upgrade all nodes and agents".to_owned(),
            ));
        }
        Ok(limited)
    }

    /// Its demand, if that is the only one and has no cost.
    fn plain(&self) -> Option<&Demand> {
        self.demands.first().filter(|first| self.demands.len() == 1 && first.cost <= 1)
    }

    fn request(&self, attempt: String) -> PermitChange {
        match self.plain().cloned() {
            Some(Demand { name, key, .. }) => PermitChange::Request { attempt, limit: StepLimit { name, key } },
            None => PermitChange::RequestAll { attempt, demands: self.demands.clone() },
        }
    }
}

/// A worker's key as the cluster accepts it: one that is too long or has control characters is replaced by its hash.
pub(crate) fn bounded_key(key: &str) -> String {
    let is_valid = key.len() <= limits::FLOW_KEY_BYTES && !key.chars().any(char::is_control);
    if is_valid { key.to_owned() } else { blake3::hash(key.as_bytes()).to_hex().to_string() }
}

impl Permits {
    /// Notes the grants that are new. Each grant raises the version of the notices.
    pub(crate) fn notify(&mut self, notices: &Notices) {
        if notices.version > self.seen.0 {
            let numbers = notices.grants.iter().map(|grant| grant.number).collect();
            let (_, known) = std::mem::replace(&mut self.seen, (notices.version, numbers));
            self.unused.extend(notices.grants.iter().filter(|grant| !known.contains(&grant.number)).cloned());
        }
    }

    /// Begins a pass over a role's steps. Those that need no request leave their backlogs: all if they may claim an earlier outcome, and
    /// otherwise those whose permits an earlier instance has requested.
    pub(crate) fn begin_pass(&self, role: RoleId, steps: &mut Listing<Step>, may_claim: bool) -> Requests {
        while may_claim && let Some(at) = first_backlogged(steps, Backlog::Group(0)) {
            set_backlog(steps, at, None);
        }
        for grant in self.unused.iter().filter(|grant| grant.role == role) {
            let found = steps.with_key(&grant.attempt).next().map(|(at, _)| at);
            if let Some(at) = found {
                set_backlog(steps, at, None);
            }
        }
        Requests::default()
    }

    /// Whether [`Permits::acquire`] would succeed.
    pub(crate) fn is_ready(&self, role: RoleId, step: &Step) -> bool {
        step.limited.is_none() || self.unused.iter().any(|it| it.role == role && it.attempt == step.attempt.key)
    }

    /// Whether a step has the permit that it needs, if any. If not, the permit is requested.
    pub(crate) fn acquire(
        &mut self,
        role: RoleId,
        step: &mut Step,
        requests: &mut Requests,
        env: &Env,
        reporter: &mut Reporter,
    ) -> bool {
        let Some(limited) = &mut step.limited else { return true };
        if let Some(at) = self.unused.iter().position(|grant| grant.role == role && grant.attempt == step.attempt.key) {
            let grant = self.unused.remove(at);
            // Below level 12, a grant has no allowance, and the declared rate is the only one.
            let declared = || Some(env.spec.limits.get(&limited.plain()?.name)?.rate?.start_allowance_ms(1));
            let start_allowance_ms = grant.start_allowance_ms.or_else(declared);
            self.used.push(UsedGrant { grant, request: step.request, start_allowance_ms });
            return true;
        }
        // After a rollback, a held grant may have the same key. The leader would ignore the request as a repetition.
        let is_held = self.held.iter().any(|(it, _)| it.grant.role == role && it.grant.attempt == step.attempt.key);
        if !is_held && requests.add(limited.group) && !std::mem::replace(&mut limited.is_requested, true) {
            reporter.push_now(Record::Permit { role, change: limited.request(step.attempt.key.clone()) });
        }
        false
    }

    /// Reports the attempts that have started, and releases the grants that no attempt uses any more. Returns when the next attempt
    /// counts as started. `instance_of` also returns whether the instance is being aborted.
    pub(crate) fn settle<'a>(
        &mut self,
        instance_of: impl Fn(RoleId) -> Option<(&'a Instance, bool)>,
        now: EntryTime,
        reporter: &mut Reporter,
    ) -> Option<EntryTime> {
        let mut next_start = None;
        let mut report = |grant: &Grant, change| _ = reporter.push_now(Record::Permit { role: grant.role, change });
        self.used.retain_mut(|UsedGrant { grant, request, start_allowance_ms }| {
            let Some((instance, is_aborting)) = instance_of(grant.role) else { return false };
            let step = instance.step(*request).filter(|step| step.granted.is_some());
            // The steps of an abandoned instance run until it has confirmed `abort`.
            let is_ending = instance.is_abandoned && is_aborting;
            if step.is_none() && !is_ending {
                report(grant, PermitChange::Release { number: grant.number });
            } else if let Some(allowance_ms) = *start_allowance_ms
                && !instance.outbox.withholds_run(*request)
            {
                let start = step.and_then(|step| step.started).map_or(now, |sent| EntryTime(sent.0 + allowance_ms));
                if start <= now {
                    *start_allowance_ms = None;
                    report(grant, PermitChange::Start { number: grant.number });
                } else {
                    next_start = next_start.into_iter().chain([start]).min();
                }
            }
            step.is_some() || is_ending
        });
        next_start
    }

    /// Keeps the grants of these requests beyond the end of their attempts.
    pub(crate) fn hold(&mut self, role: RoleId, is_running: impl Fn(u64) -> bool, now: EntryTime) {
        let running = self.used.extract_if(.., |used| used.grant.role == role && is_running(used.request));
        self.held.extend(running.map(|used| (used, now)));
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Releases the held grants whose code has ended, and returns when the next one expires. In a session that continues, one expires
    /// after `abort_timeout`, because the session may need that permit to get past a call that hangs.
    pub(crate) fn settle_held(&mut self, is_running: bool, env: &Env, reporter: &mut Reporter) -> Option<EntryTime> {
        let expiry =
            |since: EntryTime| env.stop.is_none().then(|| EntryTime(since.0.saturating_add(env.spec.abort_timeout_ms)));
        self.held.retain_mut(|(used, since)| {
            let Grant { role, number, .. } = used.grant;
            let is_kept = is_running && expiry(*since).is_none_or(|at| env.now < at);
            if !is_kept {
                reporter.push_now(Record::Permit { role, change: PermitChange::Release { number } });
            } else if used.start_allowance_ms.take().is_some() {
                reporter.push_now(Record::Permit { role, change: PermitChange::Start { number } });
            }
            is_kept
        });
        self.held.first().and_then(|(_, since)| expiry(*since))
    }

    /// Releases the grants that no attempt is about to use.
    pub(crate) fn release_unused(&mut self, mut keeps: impl FnMut(&Grant) -> bool, reporter: &mut Reporter) {
        for Grant { role, number, .. } in self.unused.extract_if(.., |grant| !keeps(grant)) {
            reporter.push_now(Record::Permit { role, change: PermitChange::Release { number } });
        }
    }
}
