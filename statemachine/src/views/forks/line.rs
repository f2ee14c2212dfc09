//! Moves a fork's starting point back before any outcome that it cannot reuse from its original, unless that would
//! repeat an effect which the request does not cover.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::journal::{Event, Journal};
use rekindle_model::recovery::plan::Bound;
use rekindle_model::recovery::trace::Trace;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::rollback::{AffectedStep, Reason, Rollback};
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

use super::inventory::{Footprint, Item, events};
use super::relatives::Relatives;
use super::sources::Source;
use crate::views::forks::inventory::checkpoint_owners;
use crate::views::rewinds::{bounds_of, calls_in, recovery_line};

pub(super) struct Line {
    pub(super) plan: Rollback,
    /// The keys of the callbacks before the line that get new tokens.
    pub(super) renewed: Vec<(RoleId, String)>,
    /// The steps in doubt that run again, and the cancelled children with lasting effects that the request does not cover.
    pub(super) orphans: Vec<AffectedStep>,
}

/// What a fork does with a callback that was made before its line.
enum Treatment {
    Borrow,
    /// Only calls past the line have its token.
    Renew,
    GoBack,
}

pub(super) fn is_past(plan: &Rollback, role: RoleId, position: u64) -> bool {
    plan.cuts.binary_search_by_key(&role, |cut| cut.role).is_ok_and(|at| position >= plan.cuts[at].to)
}

impl Source {
    pub(super) fn line(
        &self,
        spec: &RevisionSpec,
        relatives: &Relatives,
        items: &[Item],
        now: EntryTime,
    ) -> Result<Line, Refusal> {
        let saved = &self.saved;
        check_checkpoints(saved, relatives, items)?;
        let journals: Vec<&Journal> = saved.journals().collect();
        let trace = Trace::of(spec, &saved.network, &journals);
        let rewind = Rewind { target: self.target.clone(), is_fork: true, ..Rewind::default() };
        let (stopped, mut bounds): (Vec<_>, Vec<_>) =
            bounds_of(saved, spec, &trace, &rewind, false)?.into_iter().partition(|it| it.reason == Reason::Stopped);
        bounds.extend_from_slice(&self.bounds);
        let requested = recovery_line(saved, spec, &trace, &bounds, (&rewind, now))?;
        let wanted = || items.iter().filter(|it| !is_past(&requested, it.role, it.last));
        if let Some(item) = wanted().find(|it| it.footprint == Footprint::Unfinished) {
            return Err(Refusal::Invalid(format!(
                "the fork cannot borrow {}, which has not finished\nhint: retry when it has, or pass {} to run it again in the fork",
                describe_item(saved, item),
                flags_for(saved, item)
            )));
        }
        let undone = || wanted().filter(|it| it.is_undone());
        bounds.extend(undone().map(|it| Bound {
            role: it.role,
            position: it.first,
            reason: Reason::Undone { what: it.describe() },
        }));
        bounds.extend(stopped);
        let (plan, renewed) = loop {
            let plan = recovery_line(saved, spec, &trace, &bounds, (&rewind, now))?;
            let (known, mut renewed) = (bounds.len(), Vec::new());
            for role in saved.network.role_ids().filter(|role| !trace.timelines[role.index()].base.down) {
                let is_before = |call: &Call| call.kind() == Kind::Callback && !is_past(&plan, role, call.position);
                for (key, call) in calls_in(saved, role).filter(|(_, call)| is_before(call)) {
                    let is_new = !bounds.iter().any(|it| it.role == role && it.position <= call.position);
                    match treatment_of(saved, role, call, &plan) {
                        Treatment::GoBack if is_new => {
                            bounds.push(Bound { role, position: call.position, reason: Reason::Callback });
                        }
                        Treatment::Renew => renewed.push((role, key.clone())),
                        Treatment::Borrow | Treatment::GoBack => {}
                    }
                }
            }
            if bounds.len() == known {
                break (plan, renewed);
            }
        };
        let lasting = || wanted().filter(|it| it.has_lasting_effect() && is_past(&plan, it.role, it.last));
        let Some(repeated) = lasting().find(|it| spec.pauses_on_orphan || it.footprint != Footprint::Abandoned) else {
            let doubts = items.iter().filter(|it| it.is_in_doubt && is_past(&plan, it.role, it.last));
            let orphans = lasting().filter(|it| !it.is_in_doubt).chain(doubts).map(Item::repetition).collect();
            return Ok(Line { plan, renewed, orphans });
        };
        let cause = match undone().next() {
            Some(item) => format!("{}, which the original has undone", describe_item(saved, item)),
            None if bounds.iter().any(|it| it.reason == Reason::Callback) => {
                "a callback whose URL leads to the original".to_owned()
            }
            None => "the point at which the original was stopped".to_owned(),
        };
        Err(Refusal::Invalid(format!(
            "the fork has to go back before {cause}, and that would repeat {}, which has an effect that is not undone\n\
             hint: pass {} to run it again anyway; a step without an effect can be declared `readonly`",
            describe_item(saved, repeated),
            flags_for(saved, repeated)
        )))
    }
}

fn describe_item(saved: &Saved, item: &Item) -> String {
    format!("{} of role `{}`", item.describe(), saved.network.role_name(item.role))
}

fn flags_for(saved: &Saved, item: &Item) -> String {
    format!("`--role {} --step {}`", saved.network.role_name(item.role), item.key)
}

/// Refuses a fork that could not get before a compensated step.
fn check_checkpoints(saved: &Saved, relatives: &Relatives, items: &[Item]) -> Result<(), Refusal> {
    let is_down = |role: RoleId| saved.roles[role.index()].0.checkpoint.iter().any(|it| it.progress.down);
    if let Some(item) = items.iter().find(|it| it.is_undone() && is_down(it.role)) {
        return Err(Refusal::Invalid(format!(
            "the original has undone {}, and that role has crashed or was removed\nhint: start a new session",
            describe_item(saved, item)
        )));
    }
    for role in saved.network.role_ids() {
        if let Some(owner) = checkpoint_owners(saved, role, relatives).into_iter().find(|it| it.has_stopped) {
            return Err(Refusal::Invalid(format!(
                "session `{}` has compensated steps from before the checkpoint of role `{}`, so a fork cannot resume there\n\
                 hint: if the app sets `keep_checkpoints`, name the key of the first of those steps; otherwise start a new session",
                owner.summary.id,
                saved.network.role_name(role)
            )));
        }
    }
    Ok(())
}

fn treatment_of(saved: &Saved, role: RoleId, callback: &Call, plan: &Rollback) -> Treatment {
    if let Some(link) = saved.inbox.iter().flat_map(|inbox| &inbox.links).find(|it| it.name == callback.name) {
        let end = plan.cuts.iter().find(|cut| cut.role == link.to).map_or(u64::MAX, |cut| cut.to);
        let is_settled = saved.roles.get(link.to.index()).is_none_or(|(journal, _)| link.is_settled(journal, end));
        return if is_settled { Treatment::Borrow } else { Treatment::GoBack };
    }
    let since = || events(&saved.roles[role.index()].0).filter(|(position, _)| *position >= callback.position);
    let kept = || since().filter(|(position, _)| !is_past(plan, role, *position)).map(|(_, event)| event);
    let is_answer = |event: &Event| matches!(event, Event::Signal(signal) if signal.label == callback.name);
    if kept().any(is_answer) {
        return Treatment::Borrow;
    }
    let calls = saved.network.role_ids().flat_map(|role| calls_in(saved, role).map(move |(_, call)| (role, call)));
    let mut holders = calls.filter(|(_, call)| call.callbacks.contains(&callback.name)).peekable();
    if holders.peek().is_some() && holders.all(|(role, call)| is_past(plan, role, call.position)) {
        let is_shared = kept().any(|event| matches!(event, Event::Sent { .. } | Event::Output));
        return if is_shared { Treatment::GoBack } else { Treatment::Renew };
    }
    let is_answered =
        since().any(|(_, event)| is_answer(event)) || saved.signals.iter().any(|it| it.label == callback.name);
    let is_open = saved.inbox.as_ref().is_some_and(|inbox| inbox.callbacks.contains_key(&callback.name));
    let ends_wait = |event: &Event| match event {
        Event::Fired(timer) => timer.outcome.is_none(),
        event => matches!(event, Event::Withdrawn(_)),
    };
    let has_expired = !is_open && kept().any(ends_wait);
    if is_answered || has_expired { Treatment::Borrow } else { Treatment::GoBack }
}
