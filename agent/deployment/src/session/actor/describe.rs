//! Answers an operator's query about the progress of a session's roles.

use std::time::{Duration, Instant};

use rekindle_deployment_core::{Published, RoleEvent, RoleStatus};
use rekindle_keeper::process_tree::Process;
use rekindle_proto::v1;
use rekindle_protocol::image::Direction;

use super::Actor;
use crate::store::writer::Store;
use crate::worker::Worker;

/// A process that waits for the kernel for so long hangs.
const HANG_THRESHOLD: Duration = Duration::from_secs(5);

impl Actor {
    pub(super) fn describe(&self, asked: &v1::Describe, now: Instant) -> Vec<v1::RoleNow> {
        let most = usize::try_from(asked.events).unwrap_or(usize::MAX);
        let shown = |role: RoleStatus| {
            let published = asked.published_by.filter(|wanted| *wanted == u32::from(role.role.0));
            let published =
                published.and_then(|_| self.session.published(role.role)).map(|it| published_to_wire(it, now));
            let events = self.session.newest_events(role.role, most).into_iter().map(event).collect();
            v1::RoleNow { published, events, ..self.shown(role) }
        };
        self.session.describe(now).into_iter().map(shown).collect()
    }

    fn shown(&self, role: RoleStatus) -> v1::RoleNow {
        let pid = self.workers.get(&role.role).and_then(Worker::pid).unwrap_or_default();
        let is_stuck = self.writing.is_some() && self.host.store.as_ref().is_some_and(Store::waits_for_space);
        let waits_for = if is_stuck { "waits for free disk space on its host".to_owned() } else { role.waits_for };
        v1::RoleNow {
            role: role.role.0.into(),
            incarnation: role.incarnation.0,
            pid,
            position: role.position,
            state: role.state,
            next: role.next,
            waits_for,
            idle_ms: u64::try_from(role.idle.as_millis()).unwrap_or(u64::MAX),
            kept_bytes: role.kept_bytes as u64,
            border: role.border,
            waits_ms: u64::try_from(role.waits.as_millis()).unwrap_or(u64::MAX),
            awaits: role.awaits.iter().map(|role| role.0.into()).collect(),
            halted: halted(pid, role.idle, role.has_written_nothing).to_owned(),
            published: None,
            events: Vec::new(),
            sent: role.sent,
        }
    }
}

/// Why a process does nothing, if it is not its own doing.
fn halted(pid: u32, idle: Duration, has_written_nothing: bool) -> &'static str {
    let process = i32::try_from(pid).ok().filter(|pid| *pid > 0).and_then(Process::find);
    match process.map(|process| process.state) {
        Some('T' | 't') => "was stopped by a signal",
        // Every process is in this state for moments.
        Some('D') if idle > HANG_THRESHOLD => "is blocked in the kernel",
        _ if has_written_nothing && idle > HANG_THRESHOLD => {
            "has written nothing since it started (does it flush its standard output?)"
        }
        _ => "",
    }
}

fn event(event: RoleEvent) -> v1::RoleEvent {
    let RoleEvent { position, direction, peer, label, message } = event;
    v1::RoleEvent { position, sent: direction == Direction::Send, peer: peer.0.into(), label, message }
}

fn published_to_wire(published: &Published, now: Instant) -> v1::Published {
    let ago = now.saturating_duration_since(published.at);
    v1::Published {
        incarnation: published.incarnation.0,
        ms_ago: u64::try_from(ago.as_millis()).unwrap_or(u64::MAX),
        data: published.data.get().to_owned(),
    }
}
