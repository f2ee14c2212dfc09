//! Decides whether a session that is not running can move to a changed protocol, and computes its roles' positions in that protocol.
//!
//! A session *fits* if its position is one that the new protocol could have reached:
//! 1. each role's messages since its checkpoint are a path of its new machine, which ends there if the role has returned;
//! 2. each checkpoint has one place in the new machine;
//! 3. the new protocol can reach the earliest position to which a recovery or a rewind could return.
//!
//! Freedom from deadlock could not replace the third condition. If a loop gains an `ack`, and two checkpoints are one round apart, each
//! `ack` would answer the previous job.
//!
//! None of the conditions sees the messages before a checkpoint. A fit has a [`Doubt`] if the change may concern those.

mod earliest;
mod hidden;
mod journals;
mod paths;
mod places;
mod routes;
mod search;

use self::hidden::Side;
use self::journals::Journal;
use crate::counts::Counts;
use crate::image::{Action, Direction, RoleId, StateId};
use crate::mutants::Mutant;
use crate::network::{Cursor, Network, Participant, Trigger};

/// What a session has done in its protocol. It holds no values or times, so sessions at the same position have equal pasts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Past {
    /// By [`RoleId`]. A role without an entry has done nothing.
    pub roles: Vec<RolePast>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RolePast {
    pub checkpoint: Option<Checkpoint>,
    /// Its moves since the checkpoint.
    pub steps: Vec<Step>,
    /// The messages to this role that were sent before their senders' checkpoints.
    pub stored: Vec<Stored>,
    /// Whether it will never act again. That is also true of a role that is down.
    pub has_returned: bool,
    pub is_external: bool,
    /// The labels of its buffered signals.
    pub signals: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Checkpoint {
    pub cursor: Cursor,
    pub sent: Counts,
    pub received: Counts,
    /// The role never runs again, and the counts include its steps.
    pub down: bool,
    /// The role had done something before it, such as a step or a message.
    pub hides_events: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stored {
    pub from: RoleId,
    /// Counts from 1 within the channel.
    pub index: u64,
    pub label: String,
}

/// An event of a journal that moves its role through the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// `edge` indexes the role's transitions with that peer.
    Sent {
        to: RoleId,
        edge: u16,
    },
    Received {
        from: RoleId,
    },
    /// A client has sent a message for an external role.
    Answered {
        label: String,
    },
    /// The runtime has taken this one of the node's fallbacks.
    Taken {
        branch: u16,
    },
}

/// A session's position in the new protocol. Role ids and message counts stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fit {
    /// By the [`RoleId`] of the new protocol.
    pub roles: Vec<RoleFit>,
    pub doubt: Option<Doubt>,
}

/// The messages before a checkpoint may not be those that the new protocol has before it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("role `{role}` {text}")]
pub struct Doubt {
    pub role: String,
    /// Continues a sentence that begins with the role.
    pub text: String,
    /// The receiver of a message that the role could send more or less often than either protocol allows.
    pub miscounted_by: Option<String>,
}

impl Doubt {
    /// Whether the move could give a run that is wrong under both protocols. Only an operator may force it.
    pub fn is_miscount(&self) -> bool {
        self.miscounted_by.is_some()
    }

    /// The first miscount, or else the first doubt.
    pub fn worst(doubts: impl IntoIterator<Item = Doubt>) -> Option<Doubt> {
        doubts.into_iter().min_by_key(|doubt| !doubt.is_miscount())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleFit {
    /// The place of its checkpoint, if it has one.
    pub checkpoint: Option<Cursor>,
    /// Parallel to [`RolePast::steps`]. Empty for a role that is down.
    pub steps: Vec<Renumbered>,
    /// Where the role is now.
    pub end: Cursor,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renumbered {
    /// Where the role is before the step.
    pub before: Cursor,
    /// The new `edge` of a [`Step::Sent`], or `branch` of a [`Step::Taken`]; otherwise 0.
    pub index: u16,
}

/// Why a session does not fit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("role `{role}` {text}")]
pub struct Misfit {
    pub role: String,
    pub kind: MisfitKind,
    /// Continues a sentence that begins with the role.
    pub text: String,
    /// The later roles that do not fit either.
    pub others: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MisfitKind {
    /// A message is not on a path of the new machine.
    Message,
    /// The role never runs again, but has more to do.
    Returned,
    /// A buffered signal has lost its label.
    Signal,
    /// A checkpoint has no place, or several.
    Checkpoint,
    /// The new protocol lacks a role that has taken part.
    Dropped,
    /// No run of the new protocol was found that reaches the earliest position.
    Unreachable,
    /// The past is not one of the old protocol.
    Journal,
}

impl Past {
    /// The past with which a session can take new patches: every role replays from its start. Fails with a role that cannot.
    ///
    /// A patch may move a payment across a checkpoint in either direction, so even one that hides nothing cannot stay.
    pub fn without_checkpoints(mut self) -> Result<Past, RoleId> {
        let is_ignored = |it: &Checkpoint| {
            Mutant::PatchIgnoresHiddenSteps.is_injected() && it.sent.is_empty() && it.received.is_empty()
        };
        for (id, role) in (0..).map(RoleId).zip(&mut self.roles) {
            if role.checkpoint.as_ref().is_some_and(|it| it.hides_events && !is_ignored(it)) {
                return Err(id);
            }
            role.checkpoint.take_if(|_| !Mutant::PatchKeepsCheckpoints.is_injected());
        }
        Ok(self)
    }
}

impl Misfit {
    fn new(role: &Participant, kind: MisfitKind, text: impl Into<String>) -> Self {
        Misfit { role: role.name.clone(), kind, text: text.into(), others: Vec::new() }
    }
}

/// The position in `new` of a session that has this past in `old`. `new` must be [renumbered](Network::renumbered) to `old`.
///
/// The work is bounded, and linear if no role has a checkpoint.
pub fn fit(old: &Network, new: &Network, past: &Past) -> Result<Fit, Misfit> {
    if let Some((role, _)) = old.roles.iter().zip(old.role_ids()).find(|(role, id)| new.role_name(*id) != role.name) {
        return Err(Misfit::new(role, MisfitKind::Journal, "has another id in the new protocol"));
    }
    let nothing = RolePast::default();
    let pasts: Vec<&RolePast> = (0..old.roles.len()).map(|role| past.roles.get(role).unwrap_or(&nothing)).collect();
    let journals = journals::follow(old, &pasts)?;
    let mut roles = Vec::with_capacity(new.roles.len());
    let mut fits = journals.roles.iter().zip(&new.roles).map(|(journal, machine)| fit_role(journal, machine, new));
    while let Some(fit) = fits.next() {
        match fit {
            Ok(fit) => roles.push(fit),
            Err(first) if Mutant::MisfitNamesOneRole.is_injected() => return Err(first),
            Err(first) => {
                return Err(Misfit { others: fits.filter_map(Result::err).map(|it| it.role).collect(), ..first });
            }
        }
    }
    let unused = |role: &Participant| RoleFit { checkpoint: None, steps: Vec::new(), end: Cursor::at(role.initial) };
    roles.extend(new.roles[roles.len()..].iter().map(unused));
    let has_checkpoint = pasts.iter().any(|past| past.checkpoint.is_some());
    if has_checkpoint && old.roles != new.roles && !Mutant::FitSkipsReachability.is_injected() {
        let target = earliest::position(&journals, new, &roles)?;
        search::reach(new, &target).map_err(|role| {
            let text =
                "is not in step with its peers: the new protocol does not reach the position of their checkpoints";
            Misfit::new(&new.roles[role.index()], MisfitKind::Unreachable, text)
        })?;
    }
    let doubts = journals.roles.iter().zip(&new.roles).zip(&roles).filter_map(|((journal, machine), fit)| {
        let saved = journal.past.checkpoint.as_ref().filter(|_| !journal.has_crashed())?;
        let before = Side { machine: journal.machine, checkpoint: &saved.cursor, end: &journal.end };
        let after = Side { machine, checkpoint: fit.checkpoint.as_ref()?, end: &fit.end };
        hidden::doubt(new, &before, &after, Some(saved))
    });
    Ok(Fit { doubt: Doubt::worst(doubts), roles })
}

/// The doubt about any session that moves with all its roles at the head of this loop. `new` is renumbered as for [`fit`].
pub fn doubt_at_loop(old: &Network, new: &Network, label: &str) -> Option<Doubt> {
    Doubt::worst(old.roles.iter().zip(&new.roles).filter_map(|(before, after)| {
        let (old_head, new_head) = (Cursor::at(*before.loops.get(label)?), Cursor::at(*after.loops.get(label)?));
        let before = Side { machine: before, checkpoint: &old_head, end: &old_head };
        hidden::doubt(new, &before, &Side { machine: after, checkpoint: &new_head, end: &new_head }, None)
    }))
}

/// Whether a session takes the new patches of a protocol whatever its checkpoints hide, because it already follows them. That is the
/// case if they were added one release late.
///
/// `patched` has them all on, and each of `alternatives` has one of them off. All are renumbered to `current`. A patch that changes no
/// message guards only code, which a checkpoint may hide. A session that has moved with a [`Doubt`] may have begun without the patches.
pub fn takes_late_patches(
    current: &Network,
    patched: &Network,
    alternatives: &[Network],
    has_unchecked_past: bool,
) -> bool {
    let changes_messages = |off: &Network| off.roles != patched.roles || Mutant::LatePatchMayBeEmpty.is_injected();
    (!has_unchecked_past || Mutant::LatePatchIgnoresDoubt.is_injected())
        && patched.roles == current.roles
        && alternatives.iter().all(changes_messages)
}

fn fit_role(journal: &Journal<'_>, machine: &Participant, new: &Network) -> Result<RoleFit, Misfit> {
    let misfit = |kind, text: &str| Err(Misfit::new(machine, kind, text));
    let past = journal.past;
    let is_used = !journal.sent.is_empty() || !journal.received.is_empty();
    if machine.is_retired() && !journal.machine.is_retired() && is_used && !Mutant::FitDropsUsedRole.is_injected() {
        return misfit(MisfitKind::Dropped, "has exchanged messages, and the new protocol does not have it");
    }
    if journal.has_crashed() {
        if !machine.may_crash && !machine.is_retired() {
            return misfit(MisfitKind::Returned, "has crashed, which the new protocol does not allow");
        }
        // No event follows, so any place will do.
        let end = places::place(journal.machine, machine, &journal.end).unwrap_or(Cursor::at(machine.initial));
        return Ok(RoleFit { checkpoint: Some(end.clone()), steps: Vec::new(), end });
    }
    let place = |checkpoint: &Checkpoint| places::place(journal.machine, machine, &checkpoint.cursor);
    let checkpoint = past.checkpoint.as_ref().map(place).transpose()?;
    let mut end = checkpoint.clone().unwrap_or(Cursor::at(machine.initial));
    let steps = paths::renumber(journal, (new, machine), &mut end)?;

    let has_ended = end.is_final(machine) || end.may_end(machine) && !journal.end.is_final(journal.machine);
    if (past.has_returned || journal.is_down()) && !has_ended && !Mutant::FitIgnoresReturn.is_injected() {
        let text = format!("has returned, but the new protocol expects it to {}", paths::expected(new, machine, &end));
        return misfit(MisfitKind::Returned, &text);
    }
    let is_lost = |label: &&String| loses_signal(journal, machine, label);
    if let Some(label) = past.signals.iter().find(is_lost).filter(|_| !Mutant::FitIgnoresSignals.is_injected()) {
        let text = format!("has a buffered signal `{label}`, for which the new protocol has no such message or branch");
        return misfit(MisfitKind::Signal, &text);
    }
    Ok(RoleFit { checkpoint, steps, end })
}

/// A signal has no type, so each type as which the role could still take it has to stay. If it has passed them all, one has to stay.
fn loses_signal(journal: &Journal<'_>, machine: &Participant, label: &str) -> bool {
    let (old, is_external) = (journal.machine, journal.past.is_external);
    let (before, after) = (takers(old, is_external, label), takers(machine, is_external, label));
    let is_gone = |payload: &[String]| after.iter().all(|(_, kept)| *kept != payload);
    // No such path enters a lane, so the nodes of lanes are never passed.
    let is_passed = |node| old.reaches(old.initial, node, None) && !old.reaches(journal.end.state(), node, None);
    before.iter().any(|(node, payload)| is_gone(payload) && !is_passed(*node))
        || !before.is_empty() && before.iter().all(|(_, payload)| is_gone(payload))
}

/// The nodes and payload types of the messages and branches that would take a signal.
fn takers<'a>(role: &'a Participant, is_external: bool, label: &str) -> Vec<(StateId, &'a [String])> {
    let mut takers = Vec::new();
    for (id, node) in (0..).map(StateId).zip(&role.nodes) {
        let actions = node.edges.iter().map(|edge| &edge.action);
        let answers = actions.filter(|it| is_external && it.direction == Direction::Send && it.label == label);
        let triggered =
            node.fallbacks.iter().filter(|it| matches!(&it.trigger, Trigger::Signal { name } if name == label));
        let actions = answers.chain(triggered.filter_map(|it| it.sends.first()));
        takers.extend(actions.map(|action| (id, action.payload.as_slice())));
    }
    takers
}

fn actions(role: &Participant) -> impl Iterator<Item = &Action> {
    role.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action)
}
