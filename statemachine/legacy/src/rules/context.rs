//! Defines the read-only context of rules, and their shared checks.

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::ids::{AgentId, EntryTime, Generation, Incarnation, NodeId};
use rekindle_model::reply::Rejection;
use rekindle_model::shared::SharedMap;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, Machine, RoleId};
use rekindle_protocol::recovery::table::RecoveryTable;

use crate::index::Index;
use crate::limits;
use crate::session::{Phase, Role, Session};

/// The entry that is being applied, without its command.
#[derive(Clone, Copy, Debug)]
pub struct EntryMeta {
    pub time: EntryTime,
    pub proposer: NodeId,
    /// The feature level in force: see [`Self::has_feature`].
    pub level: Level,
}

impl EntryMeta {
    /// Whether the feature level in force includes this feature.
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.level.has(feature)
    }
}

/// What a rule may read besides its session.
#[derive(Clone, Copy)]
pub(crate) struct RuleContext<'a> {
    pub meta: EntryMeta,
    /// The session's namespace.
    pub(crate) namespace: Option<&'a str>,
    pub(crate) image: &'a Image,
    /// The session's recovery table, if it has not ended.
    pub(crate) table: Option<&'a RecoveryTable>,
    pub agents: &'a SharedMap<AgentId, Agent>,
    pub index: &'a Index,
    /// Whether the index counts this session's roles. It does not while an entry changes the session.
    pub(crate) counted: bool,
}

/// The role and incarnation that a report is about.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    pub generation: Generation,
    pub(crate) role: RoleId,
    pub(crate) incarnation: Incarnation,
}

/// A process's history, as its agent reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report<'a> {
    pub(crate) process: Process,
    pub history: &'a History,
}

/// Rejects a command for a session that has ended.
pub(crate) fn require_live(session: &Session) -> Result<(), Rejection> {
    if session.has_ended() {
        return Err(Rejection::SessionEnded(session.id.clone()));
    }
    Ok(())
}

/// Rejects a command that is about another session with the same name.
pub(crate) fn require_named(session: &Session, named: Generation) -> Result<(), Rejection> {
    if named != session.generation && named != Generation::UNNAMED {
        let (session, current) = (session.id.clone(), session.generation);
        return Err(Rejection::StaleGeneration { session, current, named });
    }
    Ok(())
}

/// Returns the role and its machine, after checking the generation and incarnation, and that the session has not ended.
pub(crate) fn require_current<'s, 'a>(
    ctx: &RuleContext<'a>,
    session: &'s Session,
    process: Process,
) -> Result<(&'s Role, &'a Machine), Rejection> {
    let Process { generation, role, incarnation: named } = process;
    require_named(session, generation)?;
    require_live(session)?;
    let unknown = || Rejection::UnknownRole { session: session.id.clone(), role: role.0 };
    let known = session.role(role).ok_or_else(unknown)?;
    let machine = ctx.image.machine(role).ok_or_else(unknown)?;
    let current = known.incarnation;
    if named < current {
        return Err(Rejection::StaleIncarnation { current, named });
    }
    if named > current {
        let name = ctx.image.role_name(role);
        return Err(Rejection::invalid(format!("incarnation {named} of role `{name}` does not exist yet")));
    }
    Ok((known, machine))
}

/// The rejection for a report from a process that is being replaced. Format 1 had no such variant, and replaying its
/// logs must give the same state as its snapshots.
pub(crate) fn being_replaced(process: Process, name: &str, before: &str) -> Rejection {
    if process.generation == Generation::UNNAMED {
        return Rejection::invalid(format!("role `{name}` {before}"));
    }
    Rejection::BeingReplaced { role: name.to_owned() }
}

/// Returns the longer of the reported and the recorded history. The report must be a path of the role's machine, agree
/// with the log, and not pass the position at which an open recovery holds the role.
pub(crate) fn reconcile(
    ctx: &RuleContext<'_>,
    session: &Session,
    role: RoleId,
    reported: &History,
) -> Result<History, Rejection> {
    let name = ctx.image.role_name(role);
    let (Some(known), Some(machine)) = (session.role(role), ctx.image.machine(role)) else {
        return Err(Rejection::UnknownRole { session: session.id.clone(), role: role.0 });
    };
    if reported.steps.len() > limits::HISTORY {
        return Err(Rejection::limit("events of a role since the stable line", limits::HISTORY));
    }
    if !reported.is_plausible() {
        return Err(Rejection::invalid(format!("nobody has done what role `{name}` is said to have")));
    }
    let recorded = &known.progress.recorded;
    let mut reported = since(machine, reported, recorded.base.position).map_err(|position| {
        Rejection::invalid(format!("event {position} of role `{name}` is no edge of its machine"))
    })?;
    let differs = recorded.steps.iter().zip(&reported.steps).position(|(log, report)| log != report);
    // Border numbers only guide the choice of checkpoints, so a difference is ignored.
    reported.base.border = recorded.base.border;
    if reported.base != recorded.base || differs.is_some() {
        let position = recorded.base.position + differs.unwrap_or_default() as u64;
        return Err(Rejection::invalid(format!("event {position} of role `{name}` is another one in the log")));
    }
    if let Some(bound) = held_at(session, role, known).filter(|&bound| reported.position() > bound) {
        return Err(Rejection::invalid(format!("role `{name}` is held at {bound} until the session resumes")));
    }
    Ok(if reported.position() > recorded.position() { reported } else { recorded.clone() })
}

/// Trims a reported history to the stable line, of which the reporter may not have heard yet. The error is the position
/// of the first step that is not an edge of the machine.
fn since(machine: &Machine, reported: &History, stable: u64) -> Result<History, u64> {
    reported.state(machine)?;
    let mut history = reported.clone();
    if history.base.position < stable {
        history.forget_before(machine, stable)?;
    }
    Ok(history)
}

/// The position that the role must not go past before the session resumes.
pub(crate) fn held_at(session: &Session, id: RoleId, role: &Role) -> Option<u64> {
    if role.restarting {
        return Some(role.progress.recorded.position());
    }
    match &session.phase {
        Phase::Gathering(open) => open.positions.get(&id).map(History::position),
        Phase::Restoring(open) => open.decision.line.roles.get(id.index())?.position,
        Phase::Running | Phase::Ended { .. } => None,
    }
}
