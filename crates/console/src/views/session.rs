//! A session, as listed and in detail.

use std::collections::BTreeMap;

use rekindle_proto::convert::closed::{EnumError, SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_protocol::recovery::policy::Mode;
use serde::Serialize;

use crate::watch::RecoverySummary;

/// A session in a list.
#[derive(Serialize)]
pub struct Row {
    pub session: String,
    pub protocol: String,
    pub phase: &'static str,
    pub started_at_ms: u64,
    pub recoveries: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    pub generation: u64,
}

impl TryFrom<v1::SessionSummary> for Row {
    type Error = EnumError;

    fn try_from(summary: v1::SessionSummary) -> Result<Self, EnumError> {
        Ok(Row {
            session: summary.session,
            protocol: summary.protocol_id,
            phase: SessionPhase::from_wire(summary.phase)?.word(),
            started_at_ms: summary.started_at_ms,
            recoveries: summary.recoveries,
            reason: summary.reason,
            generation: summary.generation,
        })
    }
}

/// A session with its roles and recoveries.
#[derive(Serialize)]
pub struct SessionView {
    #[serde(flatten)]
    pub summary: Row,
    pub epoch: u64,
    pub ended_at_ms: Option<u64>,
    pub roles: Vec<RoleView>,
    pub recoveries_in_short: Vec<RecoverySummary>,
}

#[derive(Serialize)]
pub struct RoleView {
    pub role: String,
    pub agent: String,
    pub incarnation: u64,
    pub mode: &'static str,
    pub done: bool,
    pub checkpoints: Vec<u64>,
    /// Its stable position: no failure rolls it back further, and earlier events are garbage-collected.
    pub stable: u64,
    /// The number of its events that no failure can lose. Once the role is done, this is all of them.
    pub proven: u64,
    /// A description of what the role is waiting for; empty if it is not waiting or the cause is unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub waiting: String,
    /// Its live status, if its agent responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub now: Option<LiveStatus>,
    /// Its last failure, unless it has made progress since.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_failure: String,
    /// The number of consecutive failures.
    pub failures: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_warning: String,
    /// The stderr tail of the previous process, if that failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_words: String,
    /// Its latest events, if requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<Event>,
}

/// A message that a role has sent or received.
#[derive(Serialize)]
pub struct Event {
    pub position: u64,
    pub sent: bool,
    pub peer: String,
    pub label: String,
    /// Its number on the channel.
    pub message: u64,
}

#[derive(Serialize)]
pub struct LiveStatus {
    pub pid: u32,
    pub position: u64,
    pub sent: u64,
    pub state: String,
    pub next: Vec<String>,
    pub idle_ms: u64,
    /// How long it has been waiting, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_ms: Option<u64>,
    pub kept_bytes: u64,
    pub border: u64,
}

impl From<v1::RoleNow> for LiveStatus {
    fn from(now: v1::RoleNow) -> Self {
        let v1::RoleNow { pid, position, sent, state, next, idle_ms, waits_ms, kept_bytes, border, waits_for, .. } =
            now;
        let waits_ms = (!waits_for.is_empty()).then_some(waits_ms);
        LiveStatus { pid, position, sent, state, next, idle_ms, waits_ms, kept_bytes, border }
    }
}

impl TryFrom<v1::Session> for SessionView {
    type Error = EnumError;

    fn try_from(session: v1::Session) -> Result<Self, EnumError> {
        let event = |event: &v1::RoleEvent| {
            let peer = usize::try_from(event.peer).ok().and_then(|peer| session.roles.get(peer));
            let peer = peer.map(|peer| peer.name.clone()).unwrap_or_default();
            let v1::RoleEvent { position, sent, message, ref label, .. } = *event;
            Event { position, sent, peer, label: label.clone(), message }
        };
        let roles = session.roles.iter().map(|role| {
            Ok(RoleView {
                role: role.name.clone(),
                agent: role.agent.clone(),
                incarnation: role.incarnation,
                mode: Mode::from_wire(role.mode)?.word(),
                done: role.done,
                checkpoints: role.checkpoints.clone(),
                stable: role.stable_position,
                proven: role.proven_position,
                waiting: role.waiting.clone(),
                now: role.now.clone().map(LiveStatus::from),
                last_failure: role.trouble.clone(),
                failures: role.failures,
                last_warning: role.warning.clone(),
                last_words: role.last_words.clone(),
                events: role.now.iter().flat_map(|now| &now.events).map(event).collect(),
            })
        });
        Ok(SessionView {
            epoch: session.epoch,
            ended_at_ms: (session.ended_at_ms > 0).then_some(session.ended_at_ms),
            roles: roles.collect::<Result<_, EnumError>>()?,
            recoveries_in_short: session.recoveries.iter().map(RecoverySummary::new).collect::<Result<_, _>>()?,
            summary: session.summary.unwrap_or_default().try_into()?,
        })
    }
}

impl SessionView {
    pub fn has_ended(&self) -> bool {
        self.ended_at_ms.is_some()
    }

    /// The session's epoch and phase, which ignore the progress of its roles.
    pub fn stage(&self) -> (u64, &'static str) {
        (self.epoch, self.summary.phase)
    }

    /// Removes the events that were already shown, and updates `told` with each role's incarnation and position.
    /// Returns whether any events are left.
    pub fn leave_out(&mut self, told: &mut BTreeMap<String, (u64, u64)>) -> bool {
        for role in &mut self.roles {
            let last = told.get(&role.role).filter(|(incarnation, _)| *incarnation == role.incarnation);
            let before = last.map_or(0, |(_, position)| *position);
            role.events.retain(|event| event.position > before);
            if let Some(newest) = role.events.last() {
                told.insert(role.role.clone(), (role.incarnation, newest.position));
            }
        }
        self.roles.iter().any(|role| !role.events.is_empty())
    }
}
