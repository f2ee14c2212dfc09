//! Defines the rate and concurrency limits of steps, and the permits to run under them that a session waits for or holds.
//!
//! An agent requests a permit for a step's attempt, runs the attempt once a notice grants it, and then releases it. Permits are part of
//! their session, so they end with it or with its remnant. They also end when the session leaves its agent, unless an attached worker holds the attempt.
//!
//! One permit covers all limits of its attempt. It reserves them one after another, and keeps what it has while it waits for the next, so
//! it cannot starve. All permits follow [one order](Need::order), so they cannot deadlock. The agent learns only of the last reservation.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use super::grants::{self, StepGrants};

const MAX_START_ALLOWANCE_MS: u64 = 1_000;
const SECONDS_PER_DAY: u64 = 86_400;

/// A limit as declared with `app.limit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limit {
    pub rate: Option<Rate>,
    pub concurrent: Option<u32>,
}

impl Limit {
    /// Its own values, and those of `base` where it has none.
    #[must_use]
    pub fn or(self, base: Limit) -> Limit {
        Limit { rate: self.rate.or(base.rate), concurrent: self.concurrent.or(base.concurrent) }
    }

    /// How many attempts of this cost it allows in a day, if each takes a second. This makes rates and concurrency comparable.
    pub fn width(&self, cost: u32) -> u64 {
        let by_rate = self.rate.map(|rate| SECONDS_PER_DAY * 1_000_000 / rate.interval_us() / u64::from(cost.max(1)));
        let by_concurrency = self.concurrent.map(|concurrent| SECONDS_PER_DAY * u64::from(concurrent));
        by_rate.into_iter().chain(by_concurrency).min().unwrap_or(u64::MAX)
    }
}

/// Replaces the declared values of a limit. Without values, it removes the earlier override.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitOverride {
    pub app: String,
    /// The empty key stands for all keys.
    pub limit: StepLimit,
    pub values: Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    pub count: u32,
    pub period_ms: u64,
    /// Defaults to the count per second, rounded up.
    #[serde(default)]
    pub burst: Option<u32>,
}

impl Rate {
    /// The time between two tokens.
    pub fn interval_us(&self) -> u64 {
        self.period_ms.saturating_mul(1_000).div_ceil(u64::from(self.count.max(1))).max(1)
    }

    pub fn burst(&self) -> u64 {
        self.burst.map_or((u64::from(self.count) * 1_000).div_ceil(self.period_ms.max(1)), u64::from)
    }

    /// How long after its `run` frame an attempt that has not ended counts as started. A busy worker runs attempts late and together, so
    /// they keep their tokens reserved meanwhile. The allowance is the time in which half of the remaining burst refills, so it does not
    /// lower the throughput.
    pub fn start_allowance_ms(&self, cost: u32) -> u64 {
        let tokens = (self.burst() + 1).saturating_sub(u64::from(cost));
        (tokens.saturating_mul(self.interval_us()) / 2_000).min(MAX_START_ALLOWANCE_MS)
    }
}

/// The limit that a step names. The limit applies to each key separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StepLimit {
    pub name: String,
    #[serde(default)]
    pub key: String,
}

/// One of the limits that a step names, with the tokens that each attempt takes from its rate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    pub name: String,
    #[serde(default)]
    pub key: String,
    /// 0 counts as 1.
    #[serde(default)]
    pub cost: u32,
}

impl From<StepLimit> for Demand {
    fn from(StepLimit { name, key }: StepLimit) -> Self {
        Demand { name, key, cost: 1 }
    }
}

/// A [`Demand`] of a stored permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Need {
    pub limit: StepLimit,
    pub cost: u32,
    /// The [width](Limit::width) of the limit. All permits that need several limits agree on it, even if the limit has changed between them.
    pub rank: u64,
}

impl Need {
    /// The only need of an attempt with one limit and no cost.
    pub(crate) fn plain(limit: StepLimit) -> Self {
        Need { limit, cost: 1, rank: 0 }
    }

    /// The needs in the order of their reservation. The costs of equal limits add up.
    pub fn all(demands: &[Demand], rank_of: impl Fn(&str) -> u64) -> Vec<Need> {
        let mut needs: Vec<Need> = Vec::with_capacity(demands.len());
        for Demand { name, key, cost } in demands {
            let limit = StepLimit { name: name.clone(), key: key.clone() };
            let cost = (*cost).max(1);
            match needs.iter_mut().find(|need| need.limit == limit) {
                Some(need) => need.cost = need.cost.saturating_add(cost),
                None => needs.push(Need { limit, cost, rank: rank_of(name) }),
            }
        }
        needs.sort_by(|one, other| one.order().cmp(&other.order()));
        needs
    }

    /// Limits with a key come first, so that a throttled tenant holds nothing that all share. Then narrow limits precede wide ones, so
    /// that a throttled user holds nothing of the user's organization.
    fn order(&self) -> (bool, u64, &StepLimit) {
        (self.limit.key.is_empty(), self.rank, &self.limit)
    }
}

/// An agent's report about a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitChange {
    /// A replay repeats the request, and keeps its place in the queue.
    Request {
        attempt: String,
        limit: StepLimit,
    },
    /// The worker has been told to run the attempt, and has had time to begin it.
    Start {
        number: u64,
    },
    Release {
        number: u64,
    },
    /// Like `Request`, for several limits or with a cost.
    RequestAll {
        attempt: String,
        demands: Vec<Demand>,
    },
}

/// A permit that the agent may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub role: RoleId,
    pub attempt: String,
    /// Unique within the session.
    pub number: u64,
    /// From level 12 on, set if one of its limits has a rate. See [`Rate::start_allowance_ms`].
    pub start_allowance_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    pub role: RoleId,
    pub attempt: String,
    /// In the order of their reservation. Never empty.
    pub needs: Vec<Need>,
    /// How many of its needs it has reserved while it waits. Otherwise 0.
    pub reserved: usize,
    pub number: u64,
    /// The entry since which it has waited for its next need.
    pub since: u64,
    pub turn: u64,
    pub stage: Stage,
    /// That of its grant.
    pub(crate) start_allowance_ms: Option<u64>,
}

impl Permit {
    /// The need in whose queue it waits.
    pub fn awaited(&self) -> Option<&Need> {
        self.needs.get(self.reserved).filter(|_| self.stage == Stage::Waiting)
    }

    /// The needs that count against their limits.
    pub fn held(&self) -> &[Need] {
        if self.stage == Stage::Waiting { &self.needs[..self.reserved] } else { &self.needs }
    }

    /// Whether these are its limits. A replay may estimate other costs.
    pub fn covers(&self, needs: &[Need]) -> bool {
        self.needs.len() == needs.len() && needs.iter().all(|need| self.needs.iter().any(|own| own.limit == need.limit))
    }

    /// Reserves the awaited need. The permit then joins the end of the next queue, or is granted.
    pub fn reserve(&mut self, entry: u64, start_allowance_ms: Option<u64>) {
        if self.reserved + 1 < self.needs.len() {
            self.reserved += 1;
            self.since = entry;
            self.turn = entry;
        } else {
            self.reserved = 0;
            self.stage = Stage::Granted;
            self.start_allowance_ms = start_allowance_ms;
        }
    }

    /// Whether an attached worker holds its attempt.
    pub(crate) fn is_in_use(&self, grants: &StepGrants) -> bool {
        let mut held = grants.values().filter(|grant| grant.stage == grants::Stage::Held);
        self.stage != Stage::Waiting
            && held.any(|grant| grant.role == self.role && grant.attempt.key == self.attempt)
            && !Mutant::PermitDiesWithAgent.is_injected()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Waiting,
    /// The attempt may start at any moment.
    Granted,
    Started,
}
