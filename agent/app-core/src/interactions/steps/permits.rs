//! Requests and releases the *permits* that a step needs from the cluster before it runs under one of the app's rate or concurrency limits.
//!
//! Invariant: every grant is released, unless the assignment ends first. [`Permits::settle`] derives that from the roles' instances, so it holds
//! however an attempt or an instance ends.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::directive::Notices;
use rekindle_statemachine::apps::flow::permits::{Grant, PermitChange, Rate, StepLimit};
use rekindle_statemachine::apps::journal::Record;
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::ids::EntryTime;
use rekindle_statemachine::printable::excerpt;

use crate::interactions::Instance;
use crate::interactions::instance::Step;
use crate::journal::{Env, Reporter, Violation};

/// The maximum number of permit requests that one role has queued in the cluster, per limit and key, and in total. Further steps wait on
/// the agent.
const MAX_REQUESTS_PER_KEY: usize = 32;
const MAX_REQUESTS: usize = 256;
const MAX_START_ALLOWANCE_MS: u64 = 1_000;

/// The limit of a step.
#[derive(Debug)]
pub(crate) struct Limited {
    limit: StepLimit,
    pub(crate) is_requested: bool,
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
    /// Set while the cluster waits for the start, to count it against a rate. See [`start_allowance_ms`].
    start_allowance_ms: Option<u64>,
}

/// Counts the requests of one role's steps, in the order of the steps.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    by_limit: BTreeMap<StepLimit, usize>,
    total: usize,
}

impl Limited {
    pub(crate) fn new(limit: StepLimit, spec: &RevisionSpec) -> Result<Self, Violation> {
        if !spec.limits.contains_key(&limit.name) {
            let name = excerpt(&limit.name, limits::NAME_BYTES);
            return Err(Violation::Frame(format!("a step names the limit `{name}`, which the app does not declare")));
        }
        Ok(Limited { limit: StepLimit { key: bounded_key(&limit.key), ..limit }, is_requested: false })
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

    /// Whether a step can neither get nor request its permit, because enough earlier ones wait.
    pub(crate) fn is_out_of_reach(&self, step: &Step, requests: &Requests) -> bool {
        let is_full = |it: &Limited| {
            requests.total >= MAX_REQUESTS || requests.by_limit.get(&it.limit) >= Some(&MAX_REQUESTS_PER_KEY)
        };
        self.unused.is_empty() && step.limited.as_ref().is_some_and(is_full)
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
        let Some(Limited { limit, is_requested }) = &mut step.limited else { return true };
        if let Some(at) = self.unused.iter().position(|grant| grant.role == role && grant.attempt == step.attempt.key) {
            let rate = env.spec.limits.get(&limit.name).and_then(|it| it.rate);
            let (grant, start_allowance_ms) = (self.unused.remove(at), rate.as_ref().map(start_allowance_ms));
            self.used.push(UsedGrant { grant, request: step.request, start_allowance_ms });
            return true;
        }
        // After a rollback, a held grant may have the same key. The leader would ignore the request as a repetition.
        let is_held = self.held.iter().any(|(it, _)| it.grant.role == role && it.grant.attempt == step.attempt.key);
        if !is_held && requests.total < MAX_REQUESTS {
            let of_key = requests.by_limit.entry(limit.clone()).or_default();
            if *of_key < MAX_REQUESTS_PER_KEY {
                (*of_key, requests.total) = (*of_key + 1, requests.total + 1);
                if !std::mem::replace(is_requested, true) {
                    let change = PermitChange::Request { attempt: step.attempt.key.clone(), limit: limit.clone() };
                    reporter.push_now(Record::Permit { role, change });
                }
            }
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

/// How long after its `run` frame an attempt that has not ended counts as started. A busy worker runs attempts late and together, so
/// they keep their tokens reserved meanwhile. The allowance is the time in which half of the burst refills, so it does not lower
/// the throughput.
fn start_allowance_ms(rate: &Rate) -> u64 {
    (rate.burst().saturating_mul(rate.interval_us()) / 2_000).min(MAX_START_ALLOWANCE_MS)
}
