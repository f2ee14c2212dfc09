//! Finds the calls that an operator means in a repair: those of a family's members, those of children, and those of a bad release.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::Validity;
use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::{RevisionSpec, unknown_role};
use rekindle_model::rollback::rewind::{Rewind, RewindOptions, Target};
use rekindle_model::rollback::{Origin, Reason, Rollback};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::timeline::Kind;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

use super::rewinds::attempts;
use crate::views::rewinds::{calls_in, plan_rewind};

/// The role with this name, or the members of `FAMILY`, `FAMILY[*]` or `FAMILY[FIRST..LAST]`.
pub(super) fn selected_roles(network: &Network, name: &str) -> Result<Vec<RoleId>, Refusal> {
    let members = || {
        let (family, range) = name.strip_suffix(']').and_then(|it| it.split_once('[')).unwrap_or((name, "*"));
        let members = &network.family(family)?.members;
        if range == "*" {
            return Some(members.clone());
        }
        let (first, last) = range.split_once("..")?;
        let range = first.parse::<usize>().ok()?..=last.parse().ok()?;
        Some((1..).zip(members).filter(|(index, _)| range.contains(index)).map(|(_, role)| *role).collect())
    };
    let roles = network.role(name).map(|role| vec![role]).or_else(members).filter(|roles| !roles.is_empty());
    roles.ok_or_else(|| unknown_role(name, &network.roles.iter().map(|it| it.name.as_str()).collect::<Vec<_>>()))
}

/// A role's call of a child session.
#[derive(Debug)]
pub struct ChildCall<'a> {
    role: RoleId,
    key: &'a str,
    call: &'a Call,
    /// The position and the time of its end in the role's journal, and how it has ended.
    end: Option<(u64, EntryTime, Status)>,
}

impl ChildCall<'_> {
    pub fn id(&self) -> &str {
        self.call.listed_name()
    }

    /// `None` until its role has received its end.
    pub fn status(&self) -> Option<Status> {
        self.end.map(|(.., status)| status)
    }

    /// The name of its workflow. If the app records no arguments, the key that the code has chosen takes its place.
    pub fn workflow(&self) -> &str {
        let recorded = self.call.shown.strip_prefix('(').and_then(|rest| rest.split_once(", "));
        recorded.map(|(workflow, _)| workflow).or_else(|| self.own_key()).unwrap_or(self.key)
    }

    /// The SDKs put the workflow, or the key that the code has chosen, between the kind of call and its occurrence.
    fn own_key(&self) -> Option<&str> {
        self.key.splitn(3, '/').nth(2)?.rsplit_once('/').map(|(own, _)| own)
    }

    /// Whether this is its key, the child's id, or the name of the child's workflow.
    pub fn is_named(&self, name: &str) -> bool {
        [self.key, self.id(), self.workflow()].contains(&name) || self.own_key() == Some(name)
    }
}

/// The calls that the repair of a bad release means.
#[derive(Debug)]
pub struct Selection<'a> {
    pub role: Option<&'a str>,
    /// The name of a step.
    pub name: &'a str,
    /// If no step has the name, it stands for children.
    pub has_children: bool,
    /// When they have ended.
    pub time: Range<EntryTime>,
    /// The repair moves the session to the latest revision.
    pub upgrades: bool,
}

/// How much of a [`Selection`] a session has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Match {
    #[default]
    Nothing,
    Role,
    /// The role has such a call, at whatever time.
    Name,
}

#[derive(Debug, Default)]
pub struct Runs {
    /// Their roles and keys, in the order of each role's journal.
    pub calls: Vec<(RoleId, String)>,
    /// Whether one is, or may be, from before a checkpoint.
    pub has_earlier: bool,
    /// An open repair has yet to run one of them again.
    pub is_pending: bool,
    pub found: Match,
}

/// Finds the selected calls, also in the kept journals.
pub fn session_runs(current: &Session, spec: &RevisionSpec, level: Level, selection: &Selection<'_>) -> Runs {
    let children = if selection.has_children { ended_children(current, spec, selection) } else { Vec::new() };
    let runs_of = |session: &Session| {
        let mut runs = saved_runs(&Saved::copy(session, spec), selection);
        let is_passed = |(role, position): &(RoleId, u64)| {
            session.past.roles.get(role.index()).is_some_and(|it| *position < it.journal.start())
        };
        runs.has_earlier |= children.iter().any(is_passed);
        runs
    };
    runs_of(&current.reopened_until(spec, level, |it| !runs_of(it).has_earlier))
}

/// The roles and positions at which the selected children were requested. A checkpoint leaves them only in the timeline.
fn ended_children(session: &Session, spec: &RevisionSpec, selection: &Selection<'_>) -> Vec<(RoleId, u64)> {
    let roles = selection.roles(session.network(spec));
    let (mut requested, mut ended) = (BTreeMap::new(), Vec::<(RoleId, u64)>::new());
    for entry in session.past.activity.timeline.entries().filter(|it| roles.contains(&it.role)) {
        match entry.kind {
            Kind::ChildRequested { key, app, .. } if app == selection.name => {
                requested.insert((entry.role, key), entry.position);
            }
            Kind::ChildAnswered { key, .. } if selection.time.contains(&entry.time) => {
                ended.extend(requested.get(&(entry.role, key)).map(|position| (entry.role, *position)));
            }
            Kind::RolledBack => ended.retain(|(role, position)| *role != entry.role || *position < entry.position),
            _ => {}
        }
    }
    ended
}

/// For a trial of a child's supplied result: a copy whose journal has that result, and the cuts that end the journal there.
pub fn with_child_result(
    session: &Session,
    spec: &RevisionSpec,
    target: &Target,
    json: &str,
) -> Option<(Session, Rollback)> {
    let (position, ..) = child_call(&Saved::copy(session, spec), target)?.end?;
    let mut copy = session.clone();
    let journal = &mut copy.past.roles.get_mut(target.role.index())?.journal;
    let at = journal.index_of(position);
    let Event::Fired(timer) = journal.events.get_mut(at)? else { return None };
    timer.outcome.as_mut()?.supply(Payload::json(json.to_owned()));
    let options = Some(Box::new(RewindOptions { round_start: Some(position + 1), ..RewindOptions::default() }));
    let rewind = Rewind { target: Some(Target { role: target.role, step: None }), options, ..Rewind::default() };
    let plan = plan_rewind(&Saved::copy(&copy, spec), spec, &rewind, false, EntryTime::default()).ok()?;
    Some((copy, Rollback { terms: None, ..plan }))
}

impl Selection<'_> {
    fn roles(&self, network: &Network) -> Vec<RoleId> {
        self.role.map_or_else(|| network.role_ids().collect(), |name| selected_roles(network, name).unwrap_or_default())
    }
}

/// Finds the selected calls since the checkpoints.
pub fn saved_runs(saved: &Saved, selection: &Selection<'_>) -> Runs {
    let (roles, Selection { name, time, .. }) = (selection.roles(&saved.network), selection);
    if roles.is_empty() {
        return Runs::default();
    }
    let repeated = repeated_keys(saved, selection);
    let past: Vec<_> = saved.past_steps.iter().filter(|it| it.name == *name && roles.contains(&it.role)).collect();
    let mut runs = Runs { found: if past.is_empty() { Match::Role } else { Match::Name }, ..Runs::default() };
    for (role, journal) in saved.network.role_ids().zip(saved.journals()).filter(|(id, _)| roles.contains(id)) {
        // The last attempt decides, and a repair has to begin at the first.
        let outcomes = journal.events.iter().filter_map(Event::outcome).filter(|it| it.attempt.name == *name);
        let ends: BTreeMap<&str, EntryTime> = outcomes.map(|it| (it.attempt.step(), it.time)).collect();
        let mut seen = BTreeSet::new();
        for (attempt, ..) in attempts(journal).filter(|(it, ..)| it.name == *name && seen.insert(it.step())) {
            let key = attempt.step();
            let is_meant = ends.get(key).is_some_and(|end| time.contains(end)) || repeated.contains(&(role, key));
            runs.calls.extend(is_meant.then(|| (role, key.to_owned())));
            runs.found = Match::Name;
        }
    }
    for (role, _, leftover) in saved.rollbacks.iter().flat_map(|it| it.leftovers()) {
        let is_wrong = leftover.open_repair().is_some_and(|it| it.validity == Validity::Wrong);
        if is_wrong && leftover.call.name == *name && roles.contains(&role) {
            let has_run = leftover.outcomes.last().is_some_and(|it| time.contains(&it.time));
            runs.is_pending |= has_run || repeated.contains(&(role, leftover.key.as_str()));
            runs.found = Match::Name;
        }
    }
    if selection.has_children && runs.found != Match::Name {
        for child in child_calls(saved).iter().filter(|it| roles.contains(&it.role) && it.is_named(name)) {
            let is_meant = child.end.is_some_and(|(_, end, _)| time.contains(&end));
            runs.calls.extend(is_meant.then(|| (child.role, child.key.to_owned())));
            runs.found = Match::Name;
        }
    }
    let is_incomplete =
        saved.past_steps.len() >= limits::SUMMARY_ENTRIES && saved.past_steps.iter().all(|it| it.time >= time.start);
    runs.has_earlier = (is_incomplete && saved.started < time.end) || past.iter().any(|it| time.contains(&it.time));
    runs
}

/// The steps that the last repair has named, if that took place within the selected time. Their new runs count for an upgrade
/// whenever they end.
fn repeated_keys<'a>(saved: &'a Saved, selection: &Selection<'_>) -> BTreeSet<(RoleId, &'a str)> {
    let last = saved.rollbacks.as_ref().and_then(|it| it.history.iter().rfind(|it| it.origin == Origin::Repair));
    let cuts = last.filter(|it| selection.upgrades && selection.time.contains(&it.time)).map(|it| &it.cuts);
    let keys = cuts.into_iter().flatten().filter_map(|cut| match &cut.reason {
        Reason::Repaired { step } => Some((cut.role, step.as_str())),
        _ => None,
    });
    let is_supplied = |(role, key): &(RoleId, &str)| {
        saved.rollbacks.as_ref().is_some_and(|it| it.supplied(*role, key, None).is_some())
    };
    keys.filter(|it| !is_supplied(it)).collect()
}

/// The calls of children since the checkpoints, in the order of each role's journal.
fn child_calls(saved: &Saved) -> Vec<ChildCall<'_>> {
    let mut children = Vec::new();
    for (role, journal) in saved.network.role_ids().zip(saved.journals()) {
        let ends = (journal.start()..).zip(&journal.events).filter_map(|(position, event)| match event {
            Event::Fired(timer) => Some((timer.key.as_str(), (position, timer.time, timer.outcome.as_ref()?.status))),
            _ => None,
        });
        let ends: BTreeMap<_, _> = ends.filter(|(_, (.., status))| *status != Status::Queued).collect();
        for (key, call) in calls_in(saved, role).filter(|(_, call)| call.is_child()) {
            children.push(ChildCall { role, key, call, end: ends.get(call.id(key).as_str()).copied() });
        }
    }
    children.sort_by_key(|it| (it.role, it.call.position, it.key.len()));
    children
}

/// The child's call that is this target of a repair.
pub fn child_call<'a>(saved: &'a Saved, target: &Target) -> Option<ChildCall<'a>> {
    let key = target.step.as_deref()?;
    saved.rollbacks.as_ref()?.effects_of(target.role)?.call(key).filter(|it| it.is_child())?;
    child_calls(saved).into_iter().find(|it| (it.role, it.key) == (target.role, key))
}

/// The last call of a child that has this name.
pub(super) fn child_target(saved: &Saved, only: Option<RoleId>, name: &str) -> Result<Option<Target>, Refusal> {
    let mut children = child_calls(saved);
    children.retain(|it| only.is_none_or(|only| only == it.role) && it.is_named(name));
    let Some(last) = children.last() else { return Ok(None) };
    if children.iter().any(|it| it.role != last.role) {
        let name = excerpt(name, limits::NAME_BYTES);
        return Err(Refusal::Invalid(format!("several roles have a child `{name}`: name a role")));
    }
    Ok(Some(Target { role: last.role, step: Some(last.key.to_owned()) }))
}
