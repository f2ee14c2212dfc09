//! Asks a worker to compensate a step that succeeded after its role had stopped waiting for it. The role's instance may
//! be gone by then, and even its session.

use std::collections::BTreeMap;

use bytes::Bytes;
use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use rekindle_wire::outcomes::LateSuccess;

use super::host::Host;
use super::{Effect, ProcessId};
use crate::supervisor::effects::late_successes::{self, Held};

/// The pause before each attempt in the worker.
const DELAYS_MS: [u64; 4] = [0, 100, 500, 2_000];
/// A late success beyond this many stays in doubt.
const MAX_UNDOINGS: usize = 65_536;

/// A process, and its id for a late success.
type Holder = (ProcessId, u64);

#[derive(Debug, Default)]
pub(super) struct Undoings(BTreeMap<Holder, Undoing>);

#[derive(Debug)]
struct Undoing {
    /// Absent if the session had left this agent. It has recorded the step as in doubt.
    record: Option<(Generation, Epoch, Held)>,
    execution: String,
    attempts: usize,
}

impl Undoings {
    /// Handles `late`.
    pub(super) fn accept(
        &mut self,
        host: &mut Host,
        process: ProcessId,
        late: &LateSuccess,
        data: Bytes,
        now: EntryTime,
    ) {
        let (holder, generation) = ((process, late.id), Generation(late.reference));
        if self.0.contains_key(&holder) {
            return;
        }
        let app = host.attached.workers.get(&process).map(|worker| &worker.grant.service.app);
        let hosted = host.sessions.get_mut(&generation);
        let hosted = hosted.filter(|it| !it.session.residence.is_closed() && app.is_none_or(|app| *app == it.spec.app));
        if late.rerouted && hosted.as_ref().is_none_or(|it| it.session.awaits_timeout_of(late)) {
            return send(
                host,
                process,
                ToWorker::Undo { id: late.id, after_ms: None, execution: String::new(), retry: true },
            );
        }
        let undoing = match hosted {
            _ if self.0.len() >= MAX_UNDOINGS => None,
            Some(hosted) => {
                host.dirty.insert(generation);
                let held =
                    hosted.session.accept_late(late, Payload { content_type: late.content_type.clone(), data }, now);
                held.map(|held| (held.execution.clone(), Some((generation, hosted.epoch, held))))
            }
            None => late_successes::is_unshared(late).then(|| (late.execution.clone(), None)),
        };
        match undoing {
            Some((execution, record)) => _ = self.0.insert(holder, Undoing { record, execution, attempts: 0 }),
            None => write(host, holder, None, String::new()),
        }
    }

    /// Handles `undid`.
    pub(super) fn conclude(&mut self, host: &mut Host, holder: Holder, error: Option<&str>, now: EntryTime) {
        let Some(undoing) = self.0.get_mut(&holder) else { return };
        if error.is_none() || !undoing.attempt(host, holder) {
            self.0.remove(&holder).into_iter().for_each(|undoing| undoing.release(host, error, now));
        }
    }

    /// Starts the compensations whose records are durable, and takes back those of lost workers.
    pub(super) fn advance(&mut self, host: &mut Host, now: EntryTime) {
        let is_lost = |process| host.pools.get(process).is_none() || host.attached.is_disconnected(process);
        for (_, undoing) in self.0.extract_if(.., |(process, _), _| is_lost(*process)).collect::<Vec<_>>() {
            undoing.release(host, Some("its worker is lost"), now);
        }
        self.0.retain(|holder, undoing| undoing.attempts > 0 || undoing.begin(host, *holder));
    }
}

impl Undoing {
    /// Returns false if the session was revoked, so that its next agent decides.
    fn begin(&mut self, host: &mut Host, holder: Holder) -> bool {
        let Some((generation, epoch, held)) = &self.record else { return self.attempt(host, holder) };
        let Some(hosted) = host.sessions.get(generation).filter(|hosted| hosted.epoch == *epoch) else {
            write(host, holder, None, String::new());
            return false;
        };
        !hosted.session.has_stored(held) || self.attempt(host, holder)
    }

    /// Returns false if the worker has had all its attempts.
    fn attempt(&mut self, host: &mut Host, holder: Holder) -> bool {
        let after_ms = DELAYS_MS.get(self.attempts).copied();
        self.attempts += 1;
        write(host, holder, after_ms, self.execution.clone());
        after_ms.is_some()
    }

    fn release(self, host: &mut Host, error: Option<&str>, now: EntryTime) {
        let Some((generation, epoch, held)) = self.record else { return };
        if let Some(hosted) = host.sessions.get_mut(&generation).filter(|hosted| hosted.epoch == epoch) {
            hosted.session.release_late(held, error, now);
            host.dirty.insert(generation);
        }
    }
}

fn write(host: &mut Host, (process, id): Holder, after_ms: Option<u64>, execution: String) {
    send(host, process, ToWorker::Undo { id, after_ms, execution, retry: false });
}

fn send(host: &mut Host, process: ProcessId, header: ToWorker) {
    host.effects.push(Effect::Write(process, Frame { instance: InstanceId(0), header, body: Bytes::new() }));
}
