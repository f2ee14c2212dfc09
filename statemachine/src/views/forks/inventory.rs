//! Lists the steps and children in a session's journals with the effects that remain of each, to decide which of them a fork can reuse.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::interactions::effects::{Call, Fate};
use rekindle_model::interactions::ledger::STARTED_KEY;
use rekindle_model::journal::{ChildOutcome, Event, Journal, StepOutcome, Verdict};
use rekindle_model::rollback::AffectedStep;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::lineage::Original;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::with_suffix;
use rekindle_protocol::image::RoleId;

use super::relatives::{Relative, Relatives};
use crate::views::rewinds::calls_in;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Footprint {
    /// It is read-only, or has failed.
    Nothing,
    Lasting,
    /// Its session is unfinished, and may still compensate it.
    Revocable,
    Undone,
    PartlyUndone,
    /// It is a cancelled child, and some of its effects stay.
    Abandoned,
    Unfinished,
}

#[derive(Debug)]
pub(super) struct Item {
    pub(super) role: RoleId,
    pub(super) key: String,
    pub(super) name: String,
    pub(super) is_child: bool,
    /// The role has to go back to this position to run it from the start.
    pub(super) first: u64,
    /// A cut up to this position displaces it.
    pub(super) last: u64,
    pub(super) footprint: Footprint,
    /// It has failed, or has a step that has, and may have acted all the same. That prevents no fork.
    pub(super) is_in_doubt: bool,
    /// It is idempotent, and has no compensation.
    is_plain: bool,
    /// The outcome of a child that its stopped parent has not received, with the key of the wait.
    pub(super) missed_outcome: Option<(String, ChildOutcome)>,
}

impl Item {
    pub(super) fn describe(&self) -> String {
        format!("{} `{}`", if self.is_child { "child" } else { "step" }, self.name)
    }

    pub(super) fn is_undone(&self) -> bool {
        matches!(self.footprint, Footprint::Undone | Footprint::PartlyUndone | Footprint::Abandoned)
    }

    pub(super) fn has_lasting_effect(&self) -> bool {
        !matches!(self.footprint, Footprint::Nothing | Footprint::Undone)
    }

    /// Its entry in a plan in which it runs again.
    pub(super) fn repetition(&self) -> AffectedStep {
        let stays = self.is_in_doubt || (self.has_lasting_effect() && !self.is_plain);
        let fate = if stays { Fate::Uncompensated } else { Fate::Repeated };
        AffectedStep {
            role: self.role,
            key: self.key.clone(),
            name: self.name.clone(),
            fate,
            arguments: String::new(),
            count: 0,
        }
    }
}

/// A fork claims none of its original's leftovers.
pub(super) fn repeated_leftover(step: AffectedStep) -> AffectedStep {
    AffectedStep { fate: if step.fate == Fate::Kept { Fate::Repeated } else { step.fate }, ..step }
}

/// A role's events before any cleanup, with their positions.
pub(super) fn events(journal: &Journal) -> impl Iterator<Item = (u64, &Event)> {
    let start = journal.end() - journal.events.len() as u64;
    (start..).zip(&journal.events).take_while(|(_, event)| !event.is_stop())
}

/// A child that a role has requested, with the answers that have reached the session.
struct Child<'a> {
    key: &'a str,
    call: &'a Call,
    start: Option<&'a ChildOutcome>,
    /// With its position, which is the greatest one if the role has yet to receive it.
    end: Option<(u64, &'a ChildOutcome)>,
}

impl Child<'_> {
    /// The ids that it may have, in order of precedence.
    fn ids(&self, parent: Generation) -> Vec<SessionId> {
        let requested = SessionId(self.call.name.clone());
        match self.end.map(|(_, outcome)| outcome).or(self.start) {
            Some(outcome) => vec![outcome.id.clone()],
            None => vec![with_suffix(&requested, parent), requested],
        }
    }

    fn has_completed(&self) -> bool {
        self.end.is_some_and(|(_, outcome)| outcome.status == Status::Completed)
    }

    /// `last_action` is the position of the last thing that its role has done.
    fn footprint(&self, session: Option<&Relative>, parent: &Relative, last_action: u64) -> Footprint {
        let has_residue = session.is_none_or(|it| it.has_lasting_effects);
        let undone = match session.map(|it| it.summary.status) {
            _ if !has_residue => Footprint::Undone,
            Some(Status::Cancelled) => Footprint::Abandoned,
            _ => Footprint::PartlyUndone,
        };
        let has_given_up = parent.has_stopped || matches!(parent.summary.status, Status::Paused | Status::Terminated);
        let has_undone = !has_residue || session.is_some_and(|it| it.has_compensations);
        // A parent that fails waits for the children that it cancels, so their ends precede its stop.
        let is_given_up = has_undone || undone == Footprint::Abandoned;
        match (self.end, session) {
            _ if self.has_completed() => Footprint::Lasting,
            (Some((position, _)), _) if has_given_up && last_action <= position && is_given_up => undone,
            // The role has handled the failure, and relies on nothing that the child has undone.
            (Some(_), _) if has_residue => Footprint::Lasting,
            (Some(_), _) => Footprint::Nothing,
            (None, _) if parent.children.contains(&self.call.name) => Footprint::Unfinished,
            // A detached child has failed, and has undone nothing.
            (None, Some(it)) if it.summary.status == Status::Failed && self.start.is_some() && !has_undone => {
                Footprint::Lasting
            }
            (None, Some(it)) if it.has_stopped => undone,
            (None, Some(it)) if !it.is_finished() => Footprint::Revocable,
            (None, None) if self.start.is_none() => Footprint::Unfinished,
            (None, _) => Footprint::Lasting,
        }
    }
}

impl Relative {
    /// Learns from its journals what it leaves behind. `others` are its own relatives.
    #[must_use]
    pub fn inspect(self, saved: &Saved, others: BTreeMap<SessionId, Relative>) -> Self {
        let relatives = Relatives { original: self, others };
        let items = items_of(saved, &relatives);
        let checkpoints = || saved.journals().filter_map(|journal| journal.checkpoint.as_ref());
        Relative {
            has_lasting_effects: items.iter().any(Item::has_lasting_effect)
                || checkpoints().any(|it| it.progress.position > 0),
            has_doubts: items.iter().any(|it| it.is_in_doubt),
            has_compensations: items.iter().any(Item::is_undone) || checkpoints().any(|it| it.state.describes_undo()),
            ..relatives.original
        }
    }
}

pub(super) fn originals_of(saved: &Saved) -> &[Original] {
    saved.rollbacks.as_ref().map_or(&[], |it| &it.originals)
}

/// The ids of the other sessions that a fork of this one depends on. `generation` is its own.
pub fn relatives_of(saved: &Saved, generation: Generation) -> BTreeSet<SessionId> {
    let children = saved.network.role_ids().flat_map(|role| children_of(saved, role)).filter(|it| !it.has_completed());
    children.flat_map(|it| it.ids(generation)).chain(originals_of(saved).iter().map(|it| it.id.clone())).collect()
}

/// By role, in the order of its journal.
pub(super) fn items_of(saved: &Saved, relatives: &Relatives) -> Vec<Item> {
    let of_role = |role| step_items(saved, role, relatives).into_iter().chain(child_items(saved, role, relatives));
    let mut items: Vec<Item> = saved.network.role_ids().flat_map(of_role).collect();
    items.sort_by_key(|item| (item.role, item.first));
    items
}

/// The sessions whose compensations the role's checkpoint may hold.
pub(super) fn checkpoint_owners<'a>(saved: &Saved, role: RoleId, relatives: &'a Relatives) -> Vec<&'a Relative> {
    let checkpoint = saved.roles[role.index()].0.checkpoint.as_ref().filter(|it| it.state.describes_undo());
    let position = checkpoint.map_or(0, |it| it.progress.position);
    let (mut owners, mut start) = (Vec::new(), 0);
    for original in originals_of(saved).iter().map(Some).chain([None]) {
        let end = original.map_or(position, |it| it.end_of(role).min(position));
        owners.extend(relatives.owner(original).filter(|_| start < end));
        start = end;
    }
    owners
}

/// An entry without a key for each role whose checkpoint holds compensations that may still run.
pub(super) fn revocable_checkpoints(saved: &Saved, relatives: &Relatives) -> impl Iterator<Item = AffectedStep> {
    let is_revocable = |role: &RoleId| checkpoint_owners(saved, *role, relatives).iter().any(|it| !it.is_finished());
    saved.network.role_ids().filter(is_revocable).map(|role| AffectedStep {
        role,
        key: String::new(),
        name: String::new(),
        fate: Fate::Kept,
        arguments: String::new(),
        count: 0,
    })
}

fn step_items(saved: &Saved, role: RoleId, relatives: &Relatives) -> Vec<Item> {
    let journal = &saved.roles[role.index()].0;
    let effects = saved.rollbacks.as_ref().and_then(|it| it.effects_of(role));
    let is_live = !journal.events.iter().any(Event::is_stop) && journal.checkpoint.iter().all(|it| !it.progress.down);
    let ended =
        events(journal).filter_map(|(position, event)| Some((position, &event.outcome()?.attempt, event.outcome())));
    let open = journal.begun.iter().filter(|_| is_live).map(|attempt| (journal.end(), attempt, None));
    let mut items = BTreeMap::<&str, Item>::new();
    let mut failures = BTreeMap::new();
    for (position, attempt, outcome) in ended.chain(open) {
        let key = attempt.step();
        let call = effects.and_then(|it| it.call(key));
        let has_compensation =
            call.is_some_and(Call::has_compensation) || outcome.is_some_and(|it| it.value.describes_undo());
        let footprint = match outcome {
            _ if call.is_some_and(|it| !it.is_effect()) => Footprint::Nothing,
            None => Footprint::Unfinished,
            Some(it) if it.verdict == Verdict::Error => Footprint::Nothing,
            Some(it) if it.verdict == Verdict::Ok && has_compensation => {
                footprint_of_reversible(saved, role, it, relatives)
            }
            Some(_) => Footprint::Lasting,
        };
        let is_unsettled = || effects.is_some_and(|it| it.listed_doubts().any(|(its, _)| its == key));
        let is_unknown = |it: &Call| it.is_unknown() || (it.doubt.is_some() && is_unsettled());
        let mut item = Item {
            role,
            key: key.to_owned(),
            name: attempt.name.clone(),
            is_child: false,
            first: items.get(key).map_or(position, |earlier| earlier.first),
            last: position,
            footprint,
            is_in_doubt: footprint == Footprint::Nothing && call.is_some_and(is_unknown),
            is_plain: !has_compensation && call.is_none_or(Call::is_idempotent),
            missed_outcome: None,
        };
        match (outcome.map(|it| it.verdict), call) {
            (Some(Verdict::Error), _) => _ = failures.insert(position, item.first),
            // A step that has failed while this one ran is likely the reason why it was undone, and goes back with it.
            (_, Some(call)) if item.is_undone() => {
                item.first = failures.range(call.position..).map(|(_, first)| *first).fold(item.first, u64::min);
            }
            _ => {}
        }
        items.insert(key, item);
    }
    items.into_values().collect()
}

fn footprint_of_reversible(saved: &Saved, role: RoleId, outcome: &StepOutcome, relatives: &Relatives) -> Footprint {
    let original = originals_of(saved).iter().find(|it| outcome.order <= it.steps);
    // A fork of level 6 does not know its original.
    let is_unknown = original.is_none() && saved.rollbacks.as_ref().is_some_and(|it| outcome.order <= it.inherited);
    let Some(owner) = relatives.owner(original).filter(|_| !is_unknown) else { return Footprint::Lasting };
    let since_fork = owner.rollbacks.iter().filter(|rollback| original.is_some_and(|it| rollback.time >= it.forked));
    let is_its = |step: &AffectedStep| step.role == role && step.key == outcome.attempt.step();
    let was_rolled_back = since_fork.flat_map(|it| &it.steps).any(|it| is_its(it) && it.fate == Fate::Compensated);
    // A success that no caller has received is compensated while the session continues.
    let undoes_it = |it: &StepOutcome| {
        let call = saved.rollbacks.as_ref().and_then(|all| all.effects_of(role)?.call(it.attempt.step()));
        it.verdict == Verdict::Ok && call.and_then(Call::compensates) == Some(outcome.order)
    };
    let later = || events(&saved.roles[role.index()].0).filter_map(|(_, event)| event.outcome());
    let settles_calls = saved.rollbacks.as_ref().is_some_and(|it| it.edition_rules(role).settles_calls);
    match owner.summary.status {
        _ if settles_calls && later().any(undoes_it) => Footprint::Undone,
        _ if saved.rollbacks.as_ref().is_some_and(|it| it.has_undone_untaken(outcome.order)) => Footprint::Undone,
        Status::Terminated if owner.has_stopped => Footprint::PartlyUndone,
        _ if owner.has_stopped || was_rolled_back => Footprint::Undone,
        _ if owner.is_finished() => Footprint::Lasting,
        _ => Footprint::Revocable,
    }
}

fn children_of(saved: &Saved, role: RoleId) -> Vec<Child<'_>> {
    let journal = &saved.roles[role.index()].0;
    let cleanup = (journal.events.len() - events(journal).count()) as u64;
    let pending = saved.timers.iter().filter(|timer| timer.role == role);
    let mut answers: BTreeMap<&str, (u64, &ChildOutcome)> =
        pending.filter_map(|timer| Some((timer.key.as_str(), (u64::MAX, timer.outcome.as_deref()?)))).collect();
    for (position, event) in events(journal) {
        if let Event::Fired(timer) = event {
            answers.extend(timer.outcome.as_deref().map(|outcome| (timer.key.as_str(), (position, outcome))));
        }
    }
    let calls = calls_in(saved, role).filter(|(_, call)| call.is_child() && call.position <= journal.end() - cleanup);
    let children = calls.map(|(key, call)| {
        let id = call.id(key);
        let start = answers.get(format!("{id}{STARTED_KEY}").as_str()).map(|(_, outcome)| *outcome);
        Child { key, call, start, end: answers.get(id.as_str()).copied() }
    });
    children.collect()
}

fn child_items(saved: &Saved, role: RoleId, relatives: &Relatives) -> Vec<Item> {
    let (children, parent) = (children_of(saved, role), &relatives.original);
    let actions = events(&saved.roles[role.index()].0)
        .filter(|(_, event)| matches!(event, Event::Step(_) | Event::Sent { .. } | Event::Signal(_)));
    let requests = children.iter().map(|child| child.call.position);
    let last_action = actions.map(|(position, _)| position).chain(requests).max().unwrap_or(0);
    let item = |child: &Child<'_>| {
        let session = child.ids(parent.summary.generation).iter().find_map(|id| relatives.others.get(id));
        let missed = session.filter(|it| {
            child.end.is_none()
                && it.is_finished()
                && (parent.has_stopped || parent.summary.status == Status::Terminated)
        });
        let outcome = |Relative { summary, result, .. }: &Relative| ChildOutcome {
            id: summary.id.clone(),
            status: summary.status,
            reason: summary.reason.clone(),
            result: result.clone(),
        };
        Item {
            role,
            key: child.key.to_owned(),
            name: child.call.name.clone(),
            is_child: true,
            first: child.call.position,
            last: child.call.position,
            footprint: child.footprint(session, parent, last_action),
            is_in_doubt: session.is_some_and(|it| it.has_doubts),
            is_plain: false,
            missed_outcome: missed.map(|it| (child.call.id(child.key), outcome(it))),
        }
    };
    children.iter().map(item).collect()
}
