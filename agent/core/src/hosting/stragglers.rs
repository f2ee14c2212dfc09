//! Handles steps whose code cannot be interrupted, such as a thread: tells them that their session is stopping, keeps the session's
//! concurrency key and permits until they end, and replaces their process if that takes longer than `abort_timeout`.
//!
//! Both need workers that run in real time, as the stall probes do.

use bytes::Bytes;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::host::{Host, NO_PROCESS};
use super::{Effect, ProcessId};

/// Sends `stopping` once for each instance of a stopping session that runs a step.
pub(super) fn warn(host: &mut Host, session: Generation) {
    let Some(hosted) = host.sessions.get(&session).filter(|it| host.stalls.is_enabled && it.session.announces_stop())
    else {
        return;
    };
    let copies = hosted.copies.values().flat_map(|copies| copies.instances.iter().copied());
    for id in hosted.roles.iter().map(|role| role.instance).chain(copies).flatten() {
        if let Some(placed) = host.instances.get(&id).filter(|placed| placed.process != NO_PROCESS)
            && hosted.session.runs_a_step(placed.role)
            && host.remnants.warned.insert(id)
        {
            let header = ToWorker::Stopping { instance: id.0 };
            host.effects
                .push(Effect::Write(placed.process, Frame { instance: InstanceId(0), header, body: Bytes::new() }));
        }
    }
}

/// Handles `straggling`.
pub(super) fn accept(host: &mut Host, (process, instance): (ProcessId, InstanceId), requests: &[u64], now: EntryTime) {
    if requests.is_empty() {
        return host.dirty.extend(host.remnants.remove_straggler((process, instance)));
    }
    let Some(placed) = host.instances.get(&instance).filter(|it| host.stalls.is_enabled && it.process == process)
    else {
        return;
    };
    let mut deadline = placed.abort_deadline.unwrap_or(now);
    if let Some(hosted) = host.sessions.get_mut(&placed.session) {
        // A voting copy numbers its requests differently from the session.
        hosted.session.hold_permits(placed.role, |request| placed.seat.is_some() || requests.contains(&request), now);
        deadline = EntryTime(now.0.saturating_add(hosted.spec.abort_timeout_ms));
    }
    host.remnants.add_straggler((process, instance), placed.session, deadline);
}

/// Replaces the processes in which a straggler has held a key or a permit for `abort_timeout`.
pub(super) fn expire(host: &mut Host, now: EntryTime) {
    for process in host.remnants.take_expired(now) {
        host.pools.vacate(process, "a step of an ended session still runs in its process".to_owned(), now);
    }
}
