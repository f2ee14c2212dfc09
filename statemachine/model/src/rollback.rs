//! Defines and updates what a session stores for rollbacks: where each one cut the journals and why, the roles' calls, and the outputs,
//! replies and checkpoints that are held back until no failure can undo them.
//!
//! A nondeterministic role resumes only at a checkpoint, so its failure rolls back the roles that have consumed its later messages. A
//! divergent replay, a rewind and a fork do the same from another starting point. The session's agent has every journal, so it computes the
//! line (`Trace`) without freezing a role, and one [`Change::Cut`] records it.
//!
//! Invariants
//! * the checkpoints in the journals are on or before the *stable line*, the line that would result if every role failed;
//! * checkpoints that rely on each other are staged, and replace the earlier ones together;
//! * an output or a reply is held until the stable line has passed it.

pub mod rewind;

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::PROMPT;
use serde::{Deserialize, Serialize};

use self::rewind::Rewind;
use crate::encoding::is_default;
use crate::ids::{EntryTime, Generation, RequestId};
use crate::interactions::effects::{Call, Consent, Effects, Fate};
use crate::interactions::imported_answers::ImportedQuestion;
use crate::interactions::ledger::{Answers, Decision, Terms, Withdrawn};
use crate::journal::{Attempt, Checkpoint, Event, StepOutcome};
use crate::revision::widening::Scope;
use crate::session::lineage::Original;
use crate::shared::SmallMap;
use crate::values::payload::Payload;

/// A session's rollback state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollbacks {
    pub count: u64,
    pub effects: SmallMap<RoleId, Box<Effects>>,
    /// A rewind that the agent has yet to perform.
    pub request: Option<Rewind>,
    /// The last request whose rewind was dropped, with the reason.
    #[serde(skip_serializing_if = "is_default")]
    pub refusal: Option<(RequestId, String)>,
    /// Until its agent releases the session, every role has the policy `Policy::ReplayOrRollBack` at least.
    pub accepts_divergence: bool,
    /// Step outcomes up to this `order` are those of the session from which it was forked.
    pub inherited: u64,
    /// Step outcomes up to this `order` are from before feature level 6, and have no [`Call`].
    pub unrecorded: u64,
    /// Outputs that the stable line has not passed, with their roles and positions.
    pub held: Vec<(RoleId, u64, Payload)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replies: Vec<HeldReply>,
    /// The number of a role's last outputs that a divergence has taken out of its journal, and that it has not emitted again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub displaced_outputs: BTreeMap<RoleId, usize>,
    pub staged: Vec<(RoleId, Checkpoint)>,
    /// The next checkpoint is staged.
    pub is_staging: bool,
    /// The most recent rollbacks, oldest first.
    pub history: Vec<Rollback>,
    /// The last rank in a [`Call::place`].
    #[serde(skip_serializing_if = "is_default")]
    pub ranks: u64,
    /// The orphans that can no longer be claimed, or whose report stays despite a claim.
    #[serde(skip_serializing_if = "is_default")]
    pub reports: Vec<AffectedStep>,
    /// The number of effects that have become orphans so far.
    #[serde(skip_serializing_if = "is_default")]
    pub discrepancies: u64,
    /// The sessions from which it was forked, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub originals: Vec<Original>,
    /// The borrowed steps that an original may still compensate. An empty key stands for those in a checkpoint.
    #[serde(skip_serializing_if = "is_default")]
    pub revocable: Vec<AffectedStep>,
    /// The forks that borrow such steps from this session.
    #[serde(skip_serializing_if = "is_default")]
    pub forks: Vec<Generation>,
    #[serde(skip_serializing_if = "is_default")]
    pub resolutions: Vec<Resolution>,
    /// Set while a repair is open. From feature level 11 on.
    #[serde(skip_serializing_if = "is_default")]
    pub answers: Option<Box<Answers>>,
    /// Set only in the copy with which a trial plays a repair through.
    #[serde(skip_serializing_if = "is_default")]
    pub is_rehearsal: bool,
    /// By external role, oldest first. From feature level 12 on.
    #[serde(skip_serializing_if = "is_default")]
    pub imported_answers: BTreeMap<RoleId, VecDeque<ImportedQuestion>>,
    /// Why the session fails, for its parent's code, if the reason that people read has masks. From feature level 13 on.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: Option<Box<Payload>>,
}

impl Rollbacks {
    /// Whether answers from before an import wait for the role's next messages.
    pub fn has_imported_answers(&self, role: RoleId) -> bool {
        self.imported_answers.contains_key(&role)
    }

    /// The role's calls since its checkpoint, with their keys.
    pub fn calls_of(&self, role: RoleId) -> impl Iterator<Item = (&String, &Call)> {
        self.effects_of(role).into_iter().flat_map(Effects::calls)
    }

    /// The calls of all roles.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.effects.values().flat_map(|effects| effects.calls.values()).map(Box::as_ref)
    }

    pub fn effects_of(&self, role: RoleId) -> Option<&Effects> {
        self.effects.get(&role).map(Box::as_ref)
    }

    /// Drops the pending rewind, and keeps the reason for the operator who has asked for it.
    pub fn refuse_request(&mut self, reason: String) {
        if let Some(request) = self.request.take().as_ref().and_then(Rewind::request_id) {
            self.refusal = Some((request, reason));
        }
    }

    /// Applies a change that needs no journal.
    pub fn apply(&mut self, change: &Change) -> Vec<Withdrawn> {
        match change {
            Change::Ledger(decision) => return self.decide(decision),
            Change::Call { role, key, attempt, call } => {
                self.report_spent_call(*role, key, call);
                self.take_offer(*role, key, call);
                self.of(*role).note(key, call, attempt);
                self.note_retry(*role, key);
            }
            Change::Late { role, outcome } => self.of(*role).complete(outcome),
            Change::Forget { role, key } | Change::DropChild { role, key } => {
                if let Some(leftover) = self.of(*role).displaced.remove(key) {
                    self.note_forgotten(&(*role, key.clone()), &leftover);
                    self.note_compensated(*role, leftover);
                }
            }
            Change::Blocked { role, key } => {
                self.of(*role).displaced.get_mut(key).into_iter().for_each(|step| step.consent = Consent::Asked);
            }
            Change::Refused { .. } | Change::RefusedInLog => self.request = None,
            Change::Cut { .. } | Change::Stage | Change::Commit | Change::Stable(_) => {}
        }
        Vec::new()
    }

    /// Applies [`Change::Cut`] at level 6. `cut_journal` cuts a role's journal, and returns the removed events and its open attempts.
    pub fn cut(
        &mut self,
        rollback: &mut Rollback,
        execution: &str,
        mut cut_journal: impl FnMut(&Cut) -> (Vec<Event>, Vec<Attempt>),
    ) {
        self.begin_cut(rollback.origin);
        for cut in &rollback.cuts {
            let ((removed, open), orders) = (cut_journal(cut), (self.inherited, self.unrecorded));
            self.cut_outputs(cut, rollback.origin, &removed);
            let effects = self.of(cut.role);
            let steps = effects.cut((cut, rollback.origin), (&removed, &open), orders);
            execution.clone_into(&mut effects.execution);
            let affected = |(key, name, fate)| AffectedStep {
                role: cut.role,
                key,
                name,
                fate,
                arguments: String::new(),
                count: 0,
            };
            rollback.steps.extend(steps.into_iter().map(affected));
        }
    }

    pub(crate) fn begin_cut(&mut self, origin: Origin) {
        self.count += 1;
        if origin.is_requested() {
            (self.request, self.failure) = (None, None);
        }
        if origin.is_manual() {
            self.displaced_outputs.clear();
        }
    }

    /// Drops the held outputs and replies past the line.
    pub(crate) fn cut_outputs(&mut self, cut: &Cut, origin: Origin, removed: &[Event]) {
        let held = self.held.extract_if(.., |(role, position, _)| *role == cut.role && *position >= cut.to).count();
        let released = removed.iter().filter(|event| matches!(event, Event::Output)).count().saturating_sub(held);
        if released > 0 && !origin.is_manual() {
            *self.displaced_outputs.entry(cut.role).or_default() += released;
        }
        self.replies.retain(|held| held.role != cut.role || held.position < cut.to);
    }

    /// The roles of the outputs and replies that are held, with their positions.
    pub fn held_outputs(&self) -> impl Iterator<Item = (RoleId, u64)> {
        let replies = self.replies.iter().map(|held| (held.role, held.position));
        self.held.iter().map(|(role, position, _)| (*role, *position)).chain(replies)
    }

    pub fn of(&mut self, role: RoleId) -> &mut Effects {
        self.effects.get_or_insert_with(role, Box::default)
    }

    /// Marks every pending consent as given, because an operator has resumed the session.
    pub(crate) fn give_consent(&mut self) {
        let steps = self.effects.values_mut().flat_map(|effects| effects.displaced.values_mut());
        steps.filter(|step| step.consent == Consent::Asked).for_each(|step| step.consent = Consent::Given);
        self.all_replays().for_each(|replays| replays.dispute = None);
        for effects in self.effects.values_mut() {
            effects.withdraw_disputed_offers();
            effects.give_up_shown_steps();
        }
    }

    /// Stages a checkpoint if it has to wait for [`Change::Commit`], and returns whether it did.
    pub fn stage(&mut self, role: RoleId, checkpoint: &Checkpoint) -> bool {
        let is_staged = std::mem::take(&mut self.is_staging);
        self.staged.extend(is_staged.then(|| (role, checkpoint.clone())));
        is_staged
    }

    pub fn hold(&mut self, role: RoleId, position: u64, output: &Payload) {
        self.held.push((role, position, output.clone()));
    }

    /// Whether an output equals the one that was released at this point before a rollback. `recent` are the role's last outputs.
    ///
    /// A deterministic role's outputs are released at once, so a rollback after a divergence may return to before them.
    pub fn repeats_output(&mut self, role: RoleId, output: &Payload, recent: &[Payload]) -> bool {
        let Some(count) = self.displaced_outputs.remove(&role) else { return false };
        let is_repeated = recent.len().checked_sub(count).and_then(|at| recent.get(at)) == Some(output);
        if is_repeated && count > 1 {
            self.displaced_outputs.insert(role, count - 1);
        }
        is_repeated
    }

    /// Holds a reply until the stable line passes it. Ignores a duplicate from a replay.
    pub fn hold_reply(&mut self, held: HeldReply) {
        if self.replies.iter().all(|other| other.signal != held.signal) {
            self.replies.push(held);
        }
    }

    /// The values that may be in the blob store.
    pub fn values(&self) -> impl Iterator<Item = &Payload> {
        let staged = self.staged.iter().map(|(_, checkpoint)| &checkpoint.state);
        self.effects.values().flat_map(|it| it.values()).chain(self.held.iter().map(|(.., value)| value)).chain(staged)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        self.effects.values_mut().flat_map(|it| it.values_mut()).chain(self.held.iter_mut().map(|(.., value)| value))
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        let doubts = self.effects.values().flat_map(|it| it.passed_doubts.iter().chain(it.listed_doubts()));
        let untaken = self.untaken().map(|(.., step)| &step.call);
        let calls = self.calls().chain(doubts.map(|(_, call)| call)).chain(untaken).map(Call::bytes);
        let replies = self.replies.iter().filter_map(|held| held.reply.as_ref().ok());
        let memos = self.effects.values().flat_map(|it| &it.replays).flat_map(|it| it.memos.pairs());
        let memos = memos.map(|(key, memo)| key.len() + memo.value.len());
        let retries = self.effects.values().flat_map(|it| it.retries.values()).map(|it| it.call.bytes());
        let supplied = self.effects.values().flat_map(|it| it.supplied.values()).map(|it| it.json.len());
        let unclear = self.effects.values().flat_map(|it| &it.unclear).map(|it| it.bytes());
        let values = self.values().chain(replies).map(Payload::size);
        calls.chain(memos).chain(retries).chain(supplied).chain(unclear).chain(values).sum()
    }
}

/// A reply that is withheld, because a failure could still roll it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldReply {
    pub role: RoleId,
    /// The position of the role's last event before the reply.
    pub position: u64,
    /// The number of its request.
    pub signal: u64,
    pub reply: Result<Payload, String>,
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
    /// The roles whose failure it answers. Their rows of the recovery table bound `cuts`.
    #[serde(skip_serializing_if = "is_default")]
    pub failed: Vec<RoleId>,
    /// Set for a rewind from feature level 9 on, until the cut is applied.
    #[serde(skip_serializing_if = "is_default")]
    pub terms: Option<Box<Terms>>,
    /// The [`Repair::request`] that it has performed.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<RequestId>,
}

impl Rollback {
    pub fn is_widened(&self) -> bool {
        self.cuts.iter().any(|cut| matches!(cut.reason, Reason::Widened(_)))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    Failure,
    Divergence,
    Rewind,
    Fork,
    /// From feature level 10 on.
    Repair,
}

impl Origin {
    /// Whether the calls past the line run again.
    pub fn is_manual(self) -> bool {
        matches!(self, Origin::Rewind | Origin::Fork)
    }

    /// Whether an operator has asked for it.
    pub fn is_requested(self) -> bool {
        self.is_manual() || self == Origin::Repair
    }

    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Origin::Failure => "failure",
            Origin::Divergence => "divergence",
            Origin::Rewind => "rewind",
            Origin::Fork => "fork",
            Origin::Repair => "repair",
        }
    }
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
    /// A fork cannot borrow this step or child, because the original has undone it.
    Undone { what: String },
    /// A fork cannot borrow the callback that the role made at that position.
    Callback,
    /// A fork starts from a kept checkpoint, which has none of the role's later events.
    EarlierRound,
    /// An operator repairs the step, child or callback with this key.
    Repaired { step: String },
    /// A recovery of this scope includes the role. From feature level 12 on.
    Widened(Scope),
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
            Reason::Repaired { step } => format!("its step `{step}` is repaired"),
            Reason::Widened(Scope::All) => "all roles go back to the stable line".to_owned(),
            Reason::Widened(_) => "the failed role's row of the table goes back to the stable line".to_owned(),
            Reason::Stopped => "the original was stopped there".to_owned(),
            Reason::Undone { what } => format!("the original has undone {what}"),
            Reason::Callback => "it made a callback there, whose URL leads to the original".to_owned(),
            Reason::EarlierRound => "the fork starts from an earlier round".to_owned(),
            Reason::Orphan { from, label } if label == PROMPT => {
                format!("`{}` began to wait for its answer, and that wait is rolled back", name(*from))
            }
            Reason::Orphan { from, label } => {
                format!("it received `{label}` from `{}`, and that send is rolled back", name(*from))
            }
        }
    }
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
    /// The arguments of an orphan, for display.
    #[serde(default, skip_serializing_if = "is_default")]
    pub arguments: String,
    /// With [`Fate::Unclear`], the number of steps of this name for which it stands. Otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub count: u64,
}

/// An operator's statement that a listed step is handled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolution {
    pub step: AffectedStep,
    pub time: EntryTime,
    /// The credential, as the audit log names it.
    pub who: String,
    pub reason: String,
}

/// An agent's record about rollbacks. A `key` is that of a step or child, and not of one attempt. A leftover's key is its [`Call::id`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "records hold it in a box, and most are calls")]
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
    /// The form of [`Change::Refused`] below [`Feature::RefusalReasons`](crate::cluster::features::Feature::RefusalReasons).
    RefusedInLog,
    Ledger(Decision),
    /// The pending rewind is no longer possible.
    Refused {
        reason: String,
    },
}

impl Change {
    /// The roles that it names.
    pub fn roles(&self) -> Vec<RoleId> {
        match self {
            Change::Call { role, .. }
            | Change::Late { role, .. }
            | Change::Forget { role, .. }
            | Change::Blocked { role, .. }
            | Change::DropChild { role, .. } => vec![*role],
            Change::Cut { rollback, .. } => rollback.cuts.iter().map(|cut| cut.role).collect(),
            Change::Stable(positions) => positions.iter().map(|(role, _)| *role).collect(),
            Change::Ledger(decision) => decision.roles(),
            Change::Stage | Change::Commit | Change::Refused { .. } | Change::RefusedInLog => Vec::new(),
        }
    }
}

impl Rewind {
    /// Makes a repair hold the children past the line of its plan.
    pub fn hold_children(&mut self, plan: &Rollback) {
        if let Some(repair) = self.options.as_mut().and_then(|it| it.repair.as_mut()) {
            repair.line = plan.cuts.iter().map(|cut| (cut.role, cut.to)).collect();
        }
    }

    /// The origin and the cause of its rollback.
    pub fn describe(&self) -> (Origin, String) {
        let (origin, cause) = if self.is_fork {
            (Origin::Fork, "the session is a fork")
        } else if self.repair().is_some() {
            (Origin::Repair, "a client asked for a repair")
        } else {
            (Origin::Rewind, "a client asked for a rewind")
        };
        let given = self.options.as_ref().map(|it| it.cause.as_str()).filter(|it| !it.is_empty());
        (origin, given.unwrap_or(cause).to_owned())
    }
}
