//! Limits of steps, and the permits that a session waits for or holds.
//!
//! An agent requests a permit for a step's attempt, runs the attempt once a notice grants it, and then releases it. Permits are part of
//! their session, so they end with it or with its remnant. They also end when the session leaves its agent, which is why no crash can leak one.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::apps::command::Refusal;
use crate::apps::journal::FiredTimer;
use crate::apps::limits;
use crate::apps::revision::{RevisionSpec, check_name};
use crate::apps::session::{AppSession, Phase};
use crate::ids::EntryTime;

/// A grant reaches the agent as a fired timer whose key starts with this.
const GRANT_KEY: &str = "@permit/";

/// A limit as declared with `app.limit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limit {
    pub rate: Option<Rate>,
    pub concurrent: Option<u32>,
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
}

/// The limit that a step names. The limit applies to each key separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StepLimit {
    pub name: String,
    #[serde(default)]
    pub key: String,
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
}

/// A permit that the agent may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub role: RoleId,
    pub attempt: String,
    /// Unique within the session.
    pub number: u64,
}

impl Grant {
    /// Decodes a grant from a fired-timer notice. `None` for an ordinary timer.
    pub fn of((role, timer): &(RoleId, FiredTimer)) -> Option<Self> {
        let (number, attempt) = timer.key.strip_prefix(GRANT_KEY)?.split_once('/')?;
        Some(Grant { role: *role, attempt: attempt.to_owned(), number: number.parse().ok()? })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permit {
    role: RoleId,
    attempt: String,
    pub(super) limit: StepLimit,
    pub(super) number: u64,
    /// The entry that requested it.
    pub(super) since: u64,
    pub(super) turn: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Waiting,
    /// The attempt may start at any moment.
    Granted,
    Started,
}

pub(in crate::apps) fn check(spec: &RevisionSpec) -> Result<(), Refusal> {
    if spec.max_concurrent_per_key == Some(0) {
        return Err(Refusal::Invalid("`max_concurrent_per_key` must be at least 1".to_owned()));
    }
    if spec.limits.len() > limits::STEP_LIMITS {
        return Err(Refusal::Limit(format!("an app has at most {} limits", limits::STEP_LIMITS)));
    }
    for (name, limit) in &spec.limits {
        check_name("a limit", name)?;
        let has_zero = |rate: Rate| rate.count == 0 || rate.period_ms == 0 || rate.burst == Some(0);
        if *limit == Limit::default() || limit.concurrent == Some(0) || limit.rate.is_some_and(has_zero) {
            return Err(Refusal::Invalid(format!("limit `{name}` needs `rate`, `concurrent` or both, above 0")));
        }
    }
    Ok(())
}

impl AppSession {
    pub(super) fn permits(&self) -> &[Permit] {
        self.flow.as_ref().map_or(&[], |state| &state.permits)
    }

    pub(super) fn permit_mut(&mut self, number: u64) -> Option<&mut Permit> {
        self.flow.as_mut()?.permits.iter_mut().find(|permit| permit.number == number)
    }

    pub(in crate::apps) fn change_permit(&mut self, role: RoleId, change: &PermitChange, entry: u64) {
        let state = self.flow_mut();
        match change {
            PermitChange::Request { attempt, limit } => {
                state.permits.retain(|it| it.role != role || it.attempt != *attempt || it.limit == *limit);
                if !state.permits.iter().any(|it| it.role == role && it.attempt == *attempt) {
                    state.requested += 1;
                    let (attempt, limit, number) = (attempt.clone(), limit.clone(), state.requested);

                    state.permits.push(Permit {
                        role,
                        attempt,
                        limit,
                        number,
                        since: entry,
                        turn: entry,
                        stage: Stage::Waiting,
                    });
                }
            }
            PermitChange::Start { number } => {
                if let Some(permit) = self.permit_mut(*number).filter(|permit| permit.stage == Stage::Granted) {
                    permit.stage = Stage::Started;
                }
            }
            PermitChange::Release { number } => state.permits.retain(|permit| permit.number != *number),
        }
    }

    /// Returns all permits to waiting after the loss of the session's agent, which may have used any grant. The replay requests the permits
    /// again, and they keep their places in the queues.
    pub(in crate::apps) fn revoke_permits(&mut self) {
        let permits = self.flow.iter_mut().flat_map(|state| &mut state.permits);
        permits.for_each(|permit| permit.stage = Stage::Waiting);
    }

    /// Drops the permits that the session cannot use in its current phase.
    pub(in crate::apps) fn drop_idle_permits(&mut self) {
        let Some(state) = &mut self.flow else { return };
        state.permits.retain(|permit| match self.phase {
            Phase::Running(_) => true,
            Phase::Ready => permit.stage != Stage::Started,
            Phase::Waiting => permit.stage == Stage::Waiting,
            Phase::Delayed | Phase::Queued | Phase::Paused => false,
        });
    }

    pub(in crate::apps) fn grant_notices(&self) -> impl Iterator<Item = (RoleId, FiredTimer)> {
        self.permits().iter().filter(|permit| permit.stage == Stage::Granted).map(|permit| {
            let key = format!("{GRANT_KEY}{}/{}", permit.number, permit.attempt);
            (permit.role, FiredTimer { key, time: EntryTime::default(), outcome: None })
        })
    }

    /// The name of a limit for which one of its steps waits.
    pub fn awaited_limit(&self) -> Option<&str> {
        self.permits().iter().find(|permit| permit.stage == Stage::Waiting).map(|permit| permit.limit.name.as_str())
    }
}
