//! State as clients see it: role names instead of numbers, times relative to the session, causes as sentences.

use rekindle_protocol::image::{Image, RoleId};
use rekindle_statemachine::View;
use rekindle_statemachine::agents::Agent;
use rekindle_statemachine::command::{Duty, Hold, ResumeFrom};
use rekindle_statemachine::events::{EmittedEvent, SessionEvent, SessionEventKind};
use rekindle_statemachine::ids::{AgentId, EntryTime, Incarnation, NodeId, ProtocolId, RecoveryNumber};
use rekindle_statemachine::recovery::{FailedRole, Record};
use rekindle_statemachine::session::{Phase, Role, Session};
use rekindle_statemachine::spec::RoleSpec;

use super::cause;
use super::closed::{SessionPhase, WireEnum};
use crate::v1;
use crate::v1::session_event::Kind;

/// A protocol in a list.
pub fn protocol(id: &ProtocolId, image: &Image) -> v1::Protocol {
    let count = |states: usize| u32::try_from(states).unwrap_or(u32::MAX);
    v1::Protocol {
        protocol_id: id.0.clone(),
        name: image.name.clone(),
        roles: image.roles.clone(),
        states: image.machines.iter().map(|machine| count(machine.states.len())).collect(),
    }
}

/// An agent in a list.
pub fn agent(agent: &Agent, roles: u64, live: bool, duty: Duty) -> v1::Agent {
    v1::Agent {
        id: agent.id.0.clone(),
        address: agent.address.clone(),
        live,
        duty: duty.to_wire(),
        roles: u32::try_from(roles).unwrap_or(u32::MAX),
        labels: agent.traits.labels.iter().cloned().collect(),
        capacity: agent.traits.capacity.unwrap_or(0),
        blobs: String::new(),
        key_fingerprint: String::new(),
    }
}

/// The unfinished roles that an agent runs in a session. Empty if the session has ended.
pub fn agent_roles(state: &View, session: &Session, image: &Image, agent: &AgentId) -> Vec<v1::AgentRole> {
    let here = |(_, role): &(RoleId, &Role)| role.agent.as_ref() == Some(agent) && !role.done && !session.has_ended();
    let shown = |(id, role): (RoleId, &Role)| v1::AgentRole {
        session: session.id.0.clone(),
        role: image.role_name(id).to_owned(),
        incarnation: role.incarnation.0,
        waiting: waiting(state, session, image, id, role),
        stays: session.spec.why_immovable(id).map(|why| why.to_string()).unwrap_or_default(),
    };
    session.numbered_roles().filter(here).map(shown).collect()
}

/// A session in a list.
pub fn summary(state: &View, session: &Session, image: &Image) -> v1::SessionSummary {
    let (phase, reason) = phase(state, session, image);
    v1::SessionSummary {
        session: session.id.0.clone(),
        protocol_id: session.protocol.0.clone(),
        phase: phase.to_wire(),
        started_at_ms: session.started.0,
        recoveries: session.recoveries().next_back().map_or(0, |last| last.opening.number.0),
        reason,
        generation: session.generation.0,
        ended_at_ms: ended_at_ms(session),
    }
}

fn ended_at_ms(session: &Session) -> u64 {
    match &session.phase {
        Phase::Ended { time, .. } => time.0,
        Phase::Gathering(_) | Phase::Restoring(_) | Phase::Running => 0,
    }
}

/// A session with everything that is known about it.
pub fn session(state: &View, session: &Session, image: &Image) -> v1::Session {
    let launch = RecoveryNumber(0);
    v1::Session {
        summary: Some(summary(state, session, image)),
        epoch: session.epoch.0,
        ended_at_ms: ended_at_ms(session),
        roles: session.numbered_roles().map(|(id, role)| role_view(state, session, image, (id, role))).collect(),
        recoveries: session
            .recoveries()
            .filter(|recovery| recovery.opening.number != launch)
            .map(|known| recovery(session, image, known))
            .collect(),
        retention: session.spec.retention.to_wire(),
    }
}

/// An event of a session.
pub fn event(session: &Session, image: &Image, event: &SessionEvent) -> v1::SessionEvent {
    v1::SessionEvent {
        number: event.sequence,
        at_ms: since_start(session, event.time),
        kind: Some(event_kind(Some(session), image, &event.kind)),
        generation: session.generation.0,
    }
}

/// An event of any session. If the session has been deleted, a recovery in the event has only its number.
pub fn emitted(state: &View, emitted: &EmittedEvent) -> v1::SessionEvent {
    let EmittedEvent { generation, started, event, .. } = emitted;
    let session = state.session(&emitted.session).filter(|session| session.generation == *generation);
    v1::SessionEvent {
        number: event.sequence,
        at_ms: event.time.0.saturating_sub(started.0),
        kind: Some(event_kind(session, emitted.image(), &event.kind)),
        generation: generation.0,
    }
}

fn event_kind(session: Option<&Session>, image: &Image, kind: &SessionEventKind) -> Kind {
    match kind {
        SessionEventKind::Started => Kind::Started(v1::SessionStarted {}),
        SessionEventKind::RoleFailed { role, incarnation, kind, cause, position } => {
            let failed = FailedRole { role: *role, kind: *kind, cause: cause.clone(), incarnation: *incarnation };
            let failed = failed_role(session, image, &failed);
            Kind::RoleFailed(v1::RoleFailed { failed: Some(failed), position: *position })
        }
        SessionEventKind::RecoveryOpened { recovery } => Kind::RecoveryOpened(remembered(session, image, *recovery)),
        SessionEventKind::Decided { recovery } => Kind::Decided(remembered(session, image, *recovery)),
        SessionEventKind::Resumed { recovery: RecoveryNumber(0) } => Kind::Running(v1::SessionRunning {}),
        SessionEventKind::Resumed { recovery } => Kind::Resumed(remembered(session, image, *recovery)),
        SessionEventKind::RoleDone { role, position } => {
            Kind::RoleDone(v1::RoleDone { role: image.role_name(*role).to_owned(), position: *position })
        }
        SessionEventKind::Ended { outcome, reason } => Kind::Ended(v1::SessionEnded {
            outcome: outcome.to_wire(),
            reason: reason.as_ref().map(ToString::to_string).unwrap_or_default(),
        }),
        SessionEventKind::Held { role, hold } => {
            let cannot_start = matches!(hold, Hold::CannotStart { .. });
            Kind::RoleHeld(v1::RoleHeld {
                role: image.role_name(*role).to_owned(),
                why: cause::held(hold, image),
                cannot_start,
            })
        }
        SessionEventKind::StableLineStalled { because } => {
            let because: Vec<String> = because.iter().map(|role| image.role_name(*role).to_owned()).collect();
            Kind::StandsStill(v1::LineStandsStill { why: cause::standstill(&because), because })
        }
        SessionEventKind::StderrTail { role, incarnation, words } => Kind::LastWords(v1::LastWords {
            role: image.role_name(*role).to_owned(),
            incarnation: incarnation.0,
            words: words.clone(),
        }),
        SessionEventKind::UncleanExit { role, fault } => {
            Kind::EndedBadly(v1::EndedBadly { role: image.role_name(*role).to_owned(), how: cause::sentence(fault) })
        }
        SessionEventKind::Paused { reason } => Kind::Paused(v1::SessionPaused { reason: reason.to_string() }),
        SessionEventKind::Continued { from } => {
            let role = match from {
                ResumeFrom::StableOf(role) => image.role_name(*role).to_owned(),
                ResumeFrom::Line | ResumeFrom::Stable => String::new(),
            };
            Kind::Continued(v1::SessionContinued { from_stable: *from == ResumeFrom::Stable, role })
        }
        SessionEventKind::Warned { role, warning } => {
            Kind::Warned(v1::RoleWarned { role: image.role_name(*role).to_owned(), what: cause::warning(warning) })
        }
        SessionEventKind::Released { role } => {
            Kind::Released(v1::RoleReleased { role: image.role_name(*role).to_owned() })
        }
    }
}

/// The record of a recovery, or only its number if the record has been garbage-collected.
fn remembered(session: Option<&Session>, image: &Image, number: RecoveryNumber) -> v1::Recovery {
    match session.and_then(|session| Some((session, session.recovery(number)?))) {
        Some((session, known)) => recovery(session, image, known),
        None => v1::Recovery { number: number.0, forgotten: true, ..v1::Recovery::default() },
    }
}

/// A recovery and its progress so far.
pub fn recovery(session: &Session, image: &Image, recovery: Record<'_>) -> v1::Recovery {
    let since = |time: EntryTime| since_start(session, time);
    let Record { opening, stage, decision, resumed, .. } = recovery;
    v1::Recovery {
        number: opening.number.0,
        epoch: opening.epoch.0,
        scope: opening.scope.to_wire(),
        stage: stage.to_wire(),
        failed: opening.failed.iter().map(|failed| failed_role(Some(session), image, failed)).collect(),
        frozen: opening.frozen.iter().map(|role| image.role_name(*role).to_owned()).collect(),
        line: role_lines(image, recovery),
        detected_ms: Some(since(opening.detected)),
        opened_ms: Some(since(opening.opened)),
        decided_ms: decision.map(|decision| since(decision.time)),
        resumed_ms: resumed.map(|(time, _)| since(time)),
        opened_by: opening.opened_by.0,
        decided_by: decision.map_or(0, |decision| decision.by.0),
        resumed_by: resumed.map_or(0, |(_, NodeId(id))| id),
        forgotten: false,
    }
}

fn role_lines(image: &Image, recovery: Record<'_>) -> Vec<v1::RoleLine> {
    let lines = recovery.decision.into_iter().flat_map(|decision| &decision.line.roles);
    image
        .role_ids()
        .zip(lines)
        .map(|(role, line)| {
            let state = line.state.and_then(|state| image.machine(role)?.state(state));
            let undone = recovery.decision.and_then(|decision| decision.undone.get(role.index()));
            let undone = undone.copied().unwrap_or_default();
            v1::RoleLine {
                role: image.role_name(role).to_owned(),
                position: line.position,
                restarted: line.restarted,
                base: line.base,
                because: recovery.because(role, image).unwrap_or_default(),
                state: state.map(|state| state.name.clone()).unwrap_or_default(),
                undone: undone.events,
                undone_checkpoints: undone.checkpoints,
            }
        })
        .collect()
}

fn failed_role(session: Option<&Session>, image: &Image, failed: &FailedRole) -> v1::FailedRole {
    v1::FailedRole {
        role: image.role_name(failed.role).to_owned(),
        kind: failed.kind.to_wire(),
        cause: cause::sentence(&failed.cause),
        incarnation: failed.incarnation.0,
        last_words: session
            .and_then(|session| session.stderr_tail(failed.role, failed.incarnation))
            .unwrap_or_default()
            .to_owned(),
    }
}

fn role_view(state: &View, session: &Session, image: &Image, (id, role): (RoleId, &Role)) -> v1::Role {
    let spec = session.spec.roles.get(id.index());
    let mode = spec.map(|spec| spec.mode).unwrap_or_default();
    let before = Incarnation(role.incarnation.0.saturating_sub(1));
    let trouble = role.restarts.crash_loop.as_ref().filter(|trouble| role.progress.known() <= trouble.position);
    let warning = session.events.iter().rev().find_map(|event| match &event.kind {
        SessionEventKind::Warned { role, warning } if *role == id => Some(cause::warning(warning)),
        _ => None,
    });
    v1::Role {
        name: image.role_name(id).to_owned(),
        agent: role.agent.as_ref().map(|agent| agent.0.clone()).unwrap_or_default(),
        incarnation: role.incarnation.0,
        mode: mode.to_wire(),
        done: role.done,
        proven_position: role.progress.proven,
        checkpoints: role.progress.checkpoints().map(|(position, _)| position).collect(),
        stable_position: role.progress.stable(),
        waiting: waiting(state, session, image, id, role),
        now: None,
        trouble: trouble.map(|trouble| cause::sentence(&trouble.cause)).unwrap_or_default(),
        failures: trouble.map_or(0, |trouble| trouble.failures),
        trouble_at: trouble.map_or(0, |trouble| trouble.position),
        last_words: session.stderr_tail(id, before).unwrap_or_default().to_owned(),
        outside: spec.is_some_and(RoleSpec::is_external),
        given: Some(role.signal_count() + role.skipped_questions()),
        skipped_questions: role.skipped_questions(),
        warning: warning.unwrap_or_default(),
    }
}

/// Why a role is waiting, according to the replicated state.
fn waiting(state: &View, session: &Session, image: &Image, id: RoleId, role: &Role) -> String {
    if session.has_ended() {
        return String::new();
    }
    // A wait for other roles is skipped, because the role's agent has more recent information about it than the log.
    if let Some(hold) = role.hold.as_ref().filter(|hold| !matches!(hold, Hold::Others(_))) {
        let elsewhere = role.restarts.unsuitable.iter().filter(|(agent, _)| role.agent.as_ref() != Some(agent));
        let elsewhere: Vec<String> =
            elsewhere.map(|(agent, unsuitable)| format!("; on `{agent}` it {}", unsuitable.why)).collect();
        return cause::held(hold, image) + &elsewhere.concat();
    }
    if role.placement.has_pending_restart() {
        return "restarts at the next position where no work is repeated".to_owned();
    }
    if role.placement.has_pending_move() {
        return "moves to another agent at the next position where no work is repeated".to_owned();
    }
    if !role.needs_agent() {
        return String::new();
    }
    if let Some(agent) = role.placement.agents_pending_release().next() {
        return format!("waits for `{agent}` to stop its previous process, or for that agent's lease to expire");
    }
    let pinned = session.spec.roles.get(id.index()).and_then(|spec| spec.agent.as_ref());
    match (session.awaited_agent(id), pinned) {
        (Some(agent), _) => {
            format!("waits for the disk of `{agent}`; if it is lost, run `rekindle agent lost {agent}`")
        }
        (None, Some(agent)) => {
            format!("waits for the agent `{agent}`, which is not connected or accepts no roles")
        }
        (None, None) => "waits for an agent that can run it".to_owned() + &cause::refused(&state.refusals(session, id)),
    }
}

fn phase(state: &View, session: &Session, image: &Image) -> (SessionPhase, String) {
    if let Some(pause) = &session.paused {
        return (SessionPhase::Paused, pause.reason.to_string());
    }
    match &session.phase {
        Phase::Running => (SessionPhase::Running, String::new()),
        Phase::Gathering(_) | Phase::Restoring(_) => {
            let launching = session.open_recovery().is_none_or(|open| open.opening.number == RecoveryNumber(0));
            (if launching { SessionPhase::Starting } else { SessionPhase::Recovering }, missed(state, session, image))
        }
        Phase::Ended { outcome, reason, .. } => {
            ((*outcome).into(), reason.as_ref().map(ToString::to_string).unwrap_or_default())
        }
    }
}

/// Why a session may be stuck: the reason of its first waiting role.
fn missed(state: &View, session: &Session, image: &Image) -> String {
    let mut waits = session.numbered_roles().map(|(id, role)| (id, waiting(state, session, image, id, role)));
    let first = waits.find(|(_, waiting)| !waiting.is_empty());
    first.map(|(id, waiting)| format!("role `{}` {waiting}", image.role_name(id))).unwrap_or_default()
}

/// Milliseconds since the session was started.
fn since_start(session: &Session, time: EntryTime) -> u64 {
    time.0.saturating_sub(session.started.0)
}
