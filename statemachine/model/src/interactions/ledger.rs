//! The ledger records each step, timer, wait and child session of a session's roles, and what a rollback does with those that lie after its
//! recovery line. These are the *leftovers*: each is reused (*claimed*) by an equal call, compensated, or listed for an operator.
//!
//! The agent makes each [`Decision`], and both it and the state machine apply it. `docs/internals/recovery.md` states the rules.
//!
//! Invariants
//! * an effect leaves the ledger only if it is claimed, compensated or reported, if an operator accounts for it, or in a fork;
//! * a kept effect does not rest on a compensated one;
//! * a callback past the line stays open only while a kept effect contains its token.

mod answers;
mod causality;
mod deadlines;
mod decisions;
mod displacement;
mod doubts;
mod draws;
mod edition;
mod key_offer;
mod offers;
pub(super) mod precedence;
mod receipts;
mod renewals;
mod repairs;
mod replays;
mod reports;
mod rewinds;
mod spent;
mod standing;
mod terms;
mod unclear;
mod unclear_steps;
mod untaken;
mod untaken_step;
mod urls;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

pub use self::answers::Choice;
pub use self::answers::{Answers, Choices, OpenUrls, Url, UrlState};
pub use self::causality::Link;
pub(crate) use self::draws::Holdings;
pub use self::draws::{Batch, Draws};
pub use self::edition::EditionRules;
pub use self::key_offer::{Guard, KeyOffer, OfferState};
pub use self::precedence::{Precedence, Predecessors};
pub use self::replays::{Dispute, Memo, ReplayNote, Replays};
pub use self::standing::Standing;
use self::standing::Transition;
pub use self::terms::{Disposition, RepairState, Supplied, Supply, Terms, Validity};
pub use self::unclear_steps::{UnclearStep, UnclearSteps};
pub use self::untaken_step::{Untaken, UntakenNote, UntakenState};
pub use super::call::{Doubt, Heartbeat, Kind, interaction_id, round_of, split_id};
use super::effects::Displaced;
pub use super::timers::Deadline;
use crate::ids::SessionId;
use crate::interactions::effects::Call;
use crate::journal::Checkpoint;
use crate::values::payload::Payload;

/// The suffix of the key under which a role waits for the start of a child.
pub const STARTED_KEY: &str = "/started";

/// A leftover's role, and its [`Call::id`].
pub type LeftoverId = (RoleId, String);

/// What a leftover has done to the outside world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Nothing that a role has to account for. A failed step, for example, only keeps its idempotency key.
    Inert,
    ReadOnly,
    Reversible,
    Irreversible,
}

impl Class {
    pub fn is_effect(self) -> bool {
        matches!(self, Class::Reversible | Class::Irreversible)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// A step could not be settled, and stays in doubt.
    Doubt(LeftoverId),
    /// Every pending leftover is settled. The reversible ones are to be compensated, unless a kept effect rests on them.
    Pivot,
    /// The request with this key takes the place of a leftover. `is_unverified` is set if the two could not be compared.
    Claim { role: RoleId, key: String, leftover: LeftoverId, call: Box<Call>, is_unverified: bool },
    /// A discrepancy is accepted: these leftovers are compensated if they can be, and become orphans otherwise.
    Accept(Vec<LeftoverId>),
    /// The role has performed an effect that overtakes its orphans, and outdates the read-only leftovers.
    Overtake(RoleId),
    /// A leftover child is cancelled, and can no longer be claimed.
    Cancel { leftover: LeftoverId, child: SessionId },
    /// The role's new instance has made its requests. The timers and waits of earlier instances end, except those with these ids.
    Sweep { role: RoleId, kept: Vec<String> },
    /// The stable line has passed the return of a nondeterministic role.
    Return { role: RoleId, checkpoint: Box<Checkpoint> },
    /// The last cut was made while the session was stopping, so its finished irreversible effects belong to the run that has stopped.
    Stop,
    /// From feature level 8 on.
    Replay { role: RoleId, note: ReplayNote },
    /// From feature level 8 on.
    Assess { role: RoleId, note: DoubtNote },
    /// The role has drawn UUIDs. `begins_fork` is set if they are its first past the line of a fork.
    Draw { role: RoleId, batch: Batch, begins_fork: bool },
    /// Replaces [`Decision::Stop`], and covers only these roles. The cut has made the others skip their cleanup.
    StopRoles(Vec<RoleId>),
    /// A stopping role cannot replay the step or child with this key, so neither its cleanup nor a compensation covers that.
    Skip { role: RoleId, key: String },
    /// Sets [`Call::is_unkeyed`] for the call with this key, or for the leftover with this id.
    Unkeyed { role: RoleId, key: String, is_leftover: bool },
    /// A pause shows that this request may reuse the UUID of a compensated step. It is listed, and may then run.
    Spent { role: RoleId, key: String, call: Box<Call> },
    /// Sets [`Call::is_unreceived`] for the call with this key. From feature level 9 on.
    Receipt { role: RoleId, key: String, is_unreceived: bool },
    /// In a repair, no call may claim these leftovers any more. From feature level 10 on.
    Outdate(Vec<LeftoverId>),
    /// The roles have claimed what they can. The repair's other leftovers are compensated, or become orphans.
    Conclude,
    /// Sets [`Call::heartbeat`] for the call with this key. From feature level 10 on.
    Heartbeat { role: RoleId, key: String, json: String },
    /// In a repair, the callbacks and links with these names need an operator's decision. From feature level 11 on.
    ChangedUrls(Vec<String>),
    /// Sets [`Call::offer`] for the call with this key. From feature level 12 on.
    Offer { role: RoleId, key: String, offer: Option<KeyOffer> },
    /// About the step with this key. From feature level 12 on.
    Untaken { role: RoleId, key: String, note: UntakenNote },
    /// The step with this [`Call::id`] has become unclear, or without `step` has ceased to be. From feature level 13 on.
    Unclear { role: RoleId, id: String, step: Option<Box<UnclearStep>> },
    /// Sets [`Rollbacks::failure`](crate::rollback::Rollbacks::failure). From feature level 13 on.
    Failure(Box<Payload>),
}

impl Decision {
    /// The roles that it names.
    pub fn roles(&self) -> Vec<RoleId> {
        match self {
            Decision::Pivot | Decision::Stop | Decision::Conclude | Decision::ChangedUrls(_) | Decision::Failure(_) => {
                Vec::new()
            }
            Decision::StopRoles(roles) => roles.clone(),
            Decision::Claim { role, leftover, .. } => vec![*role, leftover.0],
            Decision::Accept(leftovers) | Decision::Outdate(leftovers) => {
                leftovers.iter().map(|(role, _)| *role).collect()
            }
            Decision::Doubt((role, _))
            | Decision::Overtake(role)
            | Decision::Cancel { leftover: (role, _), .. }
            | Decision::Sweep { role, .. }
            | Decision::Draw { role, .. }
            | Decision::Skip { role, .. }
            | Decision::Unkeyed { role, .. }
            | Decision::Spent { role, .. }
            | Decision::Receipt { role, .. }
            | Decision::Heartbeat { role, .. }
            | Decision::Offer { role, .. }
            | Decision::Untaken { role, .. }
            | Decision::Unclear { role, .. }
            | Decision::Replay { role, .. }
            | Decision::Assess { role, .. }
            | Decision::Return { role, .. } => vec![*role],
        }
    }

    /// Whether it needs `Feature::Grades`.
    pub(crate) fn uses_grades(&self) -> bool {
        match self {
            Decision::Assess { note: DoubtNote::Call { doubt, .. } | DoubtNote::Leftover { doubt, .. }, .. } => {
                matches!(doubt, Some(Doubt::Failed(_)))
            }
            Decision::Offer { offer, .. } | Decision::Assess { note: DoubtNote::Offer { offer, .. }, .. } => {
                offer.is_some_and(|offer| offer.guard == Guard::Crash)
            }
            decision => matches!(decision, Decision::Unclear { .. }),
        }
    }

    /// An estimate of its size in an entry.
    pub fn bytes(&self) -> usize {
        256 + match self {
            Decision::Claim { call, .. } | Decision::Spent { call, .. } => call.bytes(),
            Decision::Accept(leftovers) | Decision::Outdate(leftovers) => {
                leftovers.iter().map(|(_, id)| id.len()).sum()
            }
            Decision::Draw { batch, .. } => size_of_val(batch),
            Decision::StopRoles(roles) => size_of_val(&roles[..]),
            Decision::Skip { key, .. }
            | Decision::Unkeyed { key, .. }
            | Decision::Receipt { key, .. }
            | Decision::Offer { key, .. }
            | Decision::Untaken { key, .. } => key.len(),
            Decision::Unclear { id, step, .. } => id.len() + step.as_deref().map_or(0, UnclearStep::bytes),
            Decision::Heartbeat { key, json, .. } => key.len() + json.len(),
            Decision::Sweep { kept: names, .. } | Decision::ChangedUrls(names) => names.iter().map(String::len).sum(),
            Decision::Replay { note, .. } => note.bytes(),
            Decision::Assess { note, .. } => note.bytes(),
            Decision::Failure(reason) => reason.size(),
            Decision::Return { checkpoint, .. } => checkpoint.state.size(),
            Decision::Doubt(_)
            | Decision::Conclude
            | Decision::Pivot
            | Decision::Stop
            | Decision::Overtake(_)
            | Decision::Cancel { .. } => 0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DoubtNote {
    /// About the call with this key.
    Call { key: String, doubt: Option<Doubt> },
    /// About the leftover with this id.
    Leftover { id: String, doubt: Option<Doubt> },
    /// The effect of a step is to be undone although no cut has displaced it, so it becomes the leftover with this id. The step itself
    /// gets a new idempotency key: under the old one, a provider would answer with the effect that no longer exists.
    Detach { key: String, id: String, call: Box<Call> },
    /// The offer of the leftover with this id, whose attempt has ended after the cut. From feature level 12 on.
    Offer { id: String, offer: Option<KeyOffer> },
}

/// A leftover that has left the ledger without a claim. The state machine ends whatever it still holds for it.
#[derive(Debug)]
pub struct Withdrawn {
    pub role: RoleId,
    pub id: String,
    pub leftover: Displaced,
}
