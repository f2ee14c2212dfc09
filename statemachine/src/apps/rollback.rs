//! Rollbacks of application sessions: cutting the journals to a recovery line.
//!
//! A nondeterministic role resumes only at a checkpoint, so its failure rolls back the roles that have consumed its later messages. A
//! divergent replay, a rewind and a fork do the same from another starting point. The session's agent has every journal, so it computes the
//! line ([`Trace`]) without freezing a role, and one [`Change::Cut`] records it.
//!
//! Invariants
//! * the checkpoints in the journals are on or before the *stable line*, the line that would result if every role failed;
//! * checkpoints that rely on each other are staged, and replace the earlier ones together;
//! * an output or a reply is held until the stable line has passed it.

mod changes;
pub mod effects;
pub mod plan;
pub mod rewind;
mod trace;

use std::collections::BTreeMap;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

pub(super) use self::changes::{apply, follow_report};
pub use self::changes::{repeat_signals, withdraw_answers};
use self::effects::{Call, Consent, Effects, Fate};
use self::rewind::Rewind;
pub use self::trace::{Exchange, Points, Timeline, Trace};
use super::command::Refusal;
use super::journal::{Attempt, Checkpoint, Event, StepOutcome};
use super::limits;
use super::payload::Payload;
use super::revision::RevisionSpec;
use super::roles::Hosting;
use super::session::AppSession;
use crate::features::Feature;
use crate::ids::EntryTime;

/// How a role recovers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Policy {
    /// The role replays its journal, and a divergence pauses the session.
    #[default]
    Replay,
    /// The role replays its journal, and a divergence rolls its dependants back.
    ReplayOrRollBack,
    /// It is not deterministic, and resumes at a checkpoint.
    Checkpoint,
}

/// A session's rollback state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollbacks {
    pub count: u64,
    pub effects: BTreeMap<RoleId, Effects>,
    /// A rewind that the agent has yet to perform.
    pub request: Option<Rewind>,
    /// Until its agent releases the session, every role has the policy [`Policy::ReplayOrRollBack`] at least.
    pub accepts_divergence: bool,
    /// Step outcomes up to this `order` are those of the session from which it was forked.
    pub inherited: u64,
    /// Step outcomes up to this `order` are from before feature level 6, and have no [`Call`].
    pub unrecorded: u64,
    /// Outputs that the stable line has not passed, with their roles and positions.
    held: Vec<(RoleId, u64, Payload)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replies: Vec<HeldReply>,
    /// The number of a role's last outputs that a divergence has taken out of its journal, and that it has not emitted again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    displaced_outputs: BTreeMap<RoleId, usize>,
    staged: Vec<(RoleId, Checkpoint)>,
    /// The next checkpoint is staged.
    is_staging: bool,
    /// The most recent rollbacks, oldest first.
    pub history: Vec<Rollback>,
}

/// A reply that is withheld, because a failure could still roll it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HeldReply {
    pub(super) role: RoleId,
    /// The position of the role's last event before the reply.
    pub(super) position: u64,
    /// The number of its request.
    pub(super) signal: u64,
    pub(super) reply: Result<Payload, String>,
}

/// The record of one rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollback {
    pub time: EntryTime,
    pub origin: Origin,
    pub cause: String,
    /// One for each role that rolls back; all others continue.
    pub cuts: Vec<Cut>,
    /// The last messages before it, for display.
    pub messages: Vec<Arrow>,
    /// The last steps past the line. [`Rollbacks::cut`] adds them.
    pub steps: Vec<AffectedStep>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    Failure,
    Divergence,
    Rewind,
    Fork,
}

/// How far one role rolls back. Positions count the events since its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub role: RoleId,
    pub from: u64,
    pub to: u64,
    /// The number of messages that the role has sent to each peer at position `to`.
    pub sent: Counts,
    pub reason: Reason,
    /// Whether the role is external, so that its signals are protocol messages.
    pub is_external: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The role is not deterministic, and its instance is gone.
    Lost,
    /// The role's replay diverges at that position.
    Diverged,
    /// The role stays down, and its peers keep only those of its messages that no failure can roll back.
    StaysDown,
    /// An operator has named this step, or the role alone.
    Requested { step: Option<String> },
    /// The session from which this one was forked was stopped at that position.
    Stopped,
    /// The role has received a message whose send is rolled back.
    Orphan { from: RoleId, label: String },
}

/// A message in the chart of a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrow {
    pub from: RoleId,
    pub to: RoleId,
    pub label: String,
    pub sent: Option<u64>,
    pub received: Option<u64>,
    /// Whether the rollback has undone its send.
    pub is_undone: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedStep {
    pub role: RoleId,
    pub key: String,
    pub name: String,
    pub fate: Fate,
}

/// An agent's record about rollbacks. A `key` is that of a step or child, and not of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The role has requested this attempt of a step, or a child.
    Call {
        role: RoleId,
        key: String,
        attempt: String,
        call: Call,
    },
    Cut {
        rollback: Rollback,
        execution: String,
    },
    /// The outcome of a step that was running when its role was rolled back.
    Late {
        role: RoleId,
        outcome: StepOutcome,
    },
    /// A step that a rollback removed from the journal has been compensated, or never ran.
    Forget {
        role: RoleId,
        key: String,
    },
    /// The session pauses because this step can be neither reused nor undone. Resuming it counts as the operator's consent to continue.
    Blocked {
        role: RoleId,
        key: String,
    },
    /// The role has requested another child under this key, so the earlier one is cancelled.
    DropChild {
        role: RoleId,
        key: String,
    },
    /// The next checkpoint takes effect with [`Change::Commit`].
    Stage,
    Commit,
    /// The stable line has reached these positions.
    Stable(Vec<(RoleId, u64)>),
    /// The pending rewind is no longer possible.
    Refused,
}

impl Origin {
    pub fn is_manual(self) -> bool {
        matches!(self, Origin::Rewind | Origin::Fork)
    }

    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Origin::Failure => "failure",
            Origin::Divergence => "divergence",
            Origin::Rewind => "rewind",
            Origin::Fork => "fork",
        }
    }
}

impl Reason {
    /// Completes a sentence about the role. `name` returns the name of a role.
    pub fn describe(&self, name: impl Fn(RoleId) -> String) -> String {
        match self {
            Reason::Lost => "it is not deterministic, and resumes at its checkpoint".to_owned(),
            Reason::Diverged => "its replay differs there".to_owned(),
            Reason::StaysDown => "it stays down, and its later messages were not final".to_owned(),
            Reason::Requested { step: Some(step) } => format!("it is rewound to before step `{step}`"),
            Reason::Requested { step: None } => "it is rewound to its checkpoint".to_owned(),
            Reason::Stopped => "the original was stopped there".to_owned(),
            Reason::Orphan { from, label } => {
                format!("it received `{label}` from `{}`, and that send is rolled back", name(*from))
            }
        }
    }
}

impl Change {
    /// The roles that it names.
    pub(super) fn roles(&self) -> Vec<RoleId> {
        match self {
            Change::Call { role, .. }
            | Change::Late { role, .. }
            | Change::Forget { role, .. }
            | Change::Blocked { role, .. }
            | Change::DropChild { role, .. } => vec![*role],
            Change::Cut { rollback, .. } => rollback.cuts.iter().map(|cut| cut.role).collect(),
            Change::Stable(positions) => positions.iter().map(|(role, _)| *role).collect(),
            Change::Stage | Change::Commit | Change::Refused => Vec::new(),
        }
    }
}

impl Rollbacks {
    pub fn effects_of(&self, role: RoleId) -> Option<&Effects> {
        self.effects.get(&role)
    }

    /// Applies a change that needs no journal.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Call { role, key, attempt, call } => self.of(*role).note(key, call, attempt),
            Change::Late { role, outcome } => self.of(*role).complete(outcome),
            Change::Forget { role, key } | Change::DropChild { role, key } => {
                self.of(*role).displaced.remove(key);
            }
            Change::Blocked { role, key } => {
                self.of(*role).displaced.get_mut(key).into_iter().for_each(|step| step.consent = Consent::Asked);
            }
            Change::Refused => self.request = None,
            Change::Cut { .. } | Change::Stage | Change::Commit | Change::Stable(_) => {}
        }
    }

    /// Applies [`Change::Cut`]. `cut_journal` cuts a role's journal, and returns the removed events and its open attempts.
    pub fn cut(
        &mut self,
        rollback: &mut Rollback,
        execution: &str,
        mut cut_journal: impl FnMut(&Cut) -> (Vec<Event>, Vec<Attempt>),
    ) {
        self.count += 1;
        if rollback.origin.is_manual() {
            self.request = None;
            self.displaced_outputs.clear();
        }
        for cut in &rollback.cuts {
            let ((removed, open), orders) = (cut_journal(cut), (self.inherited, self.unrecorded));
            let held = self.held.extract_if(.., |(role, position, _)| *role == cut.role && *position >= cut.to).count();
            let released = removed.iter().filter(|event| matches!(event, Event::Output)).count().saturating_sub(held);
            if released > 0 && !rollback.origin.is_manual() {
                *self.displaced_outputs.entry(cut.role).or_default() += released;
            }
            self.replies.retain(|held| held.role != cut.role || held.position < cut.to);
            let effects = self.of(cut.role);
            let steps = effects.cut((cut, rollback.origin), (&removed, &open), orders);
            execution.clone_into(&mut effects.execution);
            let affected = |(key, name, fate)| AffectedStep { role: cut.role, key, name, fate };
            rollback.steps.extend(steps.into_iter().map(affected));
        }
    }

    /// The steps whose effects stay although a rollback has displaced them, and that no role has requested again.
    pub fn orphaned(&self) -> impl Iterator<Item = AffectedStep> {
        let displaced = self.effects.iter().flat_map(|(role, it)| it.displaced.iter().map(move |step| (*role, step)));
        let steps =
            displaced.filter(|(_, (_, it))| !it.call.is_child && (it.open.is_some() || !it.outcomes.is_empty()));
        steps.take(limits::SUMMARY_ENTRIES).map(|(role, (key, step))| AffectedStep {
            role,
            key: key.clone(),
            name: step.call.name.clone(),
            fate: if step.has_effect() { Fate::Uncompensated } else { Fate::Kept },
        })
    }

    /// The roles of the outputs and replies that are held, with their positions.
    pub fn held_outputs(&self) -> impl Iterator<Item = (RoleId, u64)> {
        let replies = self.replies.iter().map(|held| (held.role, held.position));
        self.held.iter().map(|(role, position, _)| (*role, *position)).chain(replies)
    }

    fn of(&mut self, role: RoleId) -> &mut Effects {
        self.effects.entry(role).or_default()
    }

    /// Marks every pending consent as given, because an operator has resumed the session.
    pub(super) fn give_consent(&mut self) {
        let steps = self.effects.values_mut().flat_map(|effects| effects.displaced.values_mut());
        steps.filter(|step| step.consent == Consent::Asked).for_each(|step| step.consent = Consent::Given);
    }

    /// Stages a checkpoint if it has to wait for [`Change::Commit`], and returns whether it did.
    pub(super) fn stage(&mut self, role: RoleId, checkpoint: &Checkpoint) -> bool {
        let is_staged = std::mem::take(&mut self.is_staging);
        self.staged.extend(is_staged.then(|| (role, checkpoint.clone())));
        is_staged
    }

    pub(super) fn hold(&mut self, role: RoleId, position: u64, output: &Payload) {
        self.held.push((role, position, output.clone()));
    }

    /// Whether an output equals the one that was released at this point before a rollback. `recent` are the role's last outputs.
    ///
    /// A deterministic role's outputs are released at once, so a rollback after a divergence may return to before them.
    pub(super) fn repeats_output(&mut self, role: RoleId, output: &Payload, recent: &[Payload]) -> bool {
        let Some(count) = self.displaced_outputs.remove(&role) else { return false };
        let is_repeated = recent.len().checked_sub(count).and_then(|at| recent.get(at)) == Some(output);
        if is_repeated && count > 1 {
            self.displaced_outputs.insert(role, count - 1);
        }
        is_repeated
    }

    /// Holds a reply until the stable line passes it. Ignores a duplicate from a replay.
    pub(super) fn hold_reply(&mut self, held: HeldReply) {
        if self.replies.iter().all(|other| other.signal != held.signal) {
            self.replies.push(held);
        }
    }

    /// The values that may be in the blob store.
    pub(super) fn values(&self) -> impl Iterator<Item = &Payload> {
        let staged = self.staged.iter().map(|(_, checkpoint)| &checkpoint.state);
        self.effects.values().flat_map(Effects::values).chain(self.held.iter().map(|(.., value)| value)).chain(staged)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        self.effects.values_mut().flat_map(Effects::values_mut).chain(self.held.iter_mut().map(|(.., value)| value))
    }

    /// An estimate of its memory.
    pub(super) fn bytes(&self) -> usize {
        let calls = self.effects.values().flat_map(|effects| effects.calls.values()).map(Call::bytes);
        let replies = self.replies.iter().filter_map(|held| held.reply.as_ref().ok());
        calls.chain(self.values().chain(replies).map(Payload::size)).sum()
    }
}

impl RevisionSpec {
    /// The recovery policy of a role, or of a member's family.
    pub fn policy(&self, role: &str) -> Policy {
        self.policies.get(rekindle_protocol::network::declared_name(role)).copied().unwrap_or_default()
    }

    pub fn has_nondeterministic_role(&self) -> bool {
        self.policies.values().any(|policy| *policy == Policy::Checkpoint)
    }

    pub(super) fn check_policies(&self) -> Result<(), Refusal> {
        for (name, policy) in &self.policies {
            let problem = match self.settings(name) {
                None => "is not in the protocol",
                Some(role) if role.hosting == Hosting::External => "is external, so it has no code to recover",
                Some(role) if role.replicas.is_some() && *policy == Policy::Checkpoint => {
                    "is not deterministic, so its `replicas` could not agree"
                }
                Some(_) => continue,
            };
            return Err(Refusal::Invalid(format!("role `{name}` {problem}")));
        }
        Ok(())
    }
}

impl AppSession {
    /// The rollback state for an assignment or a saved copy. Omits staged checkpoints, which are void once their assignment has ended.
    pub fn rollbacks(&self) -> Option<Box<Rollbacks>> {
        let mut rollbacks = self.rollbacks.clone();
        if let Some(rollbacks) = &mut rollbacks {
            (rollbacks.staged, rollbacks.is_staging) = (Vec::new(), false);
        }
        if !self.level.has(Feature::Extensions) && self.steps > 0 {
            rollbacks.get_or_insert_default().unrecorded = self.steps;
        }
        rollbacks
    }

    pub(super) fn rollbacks_mut(&mut self) -> &mut Rollbacks {
        self.rollbacks.get_or_insert_default()
    }
}
