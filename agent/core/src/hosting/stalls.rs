//! Detects workers whose event loop is blocked, and enforces the limits that such a worker cannot enforce itself.
//!
//! The probe is an `abort` for an instance that never existed, which every worker confirms from its event loop. Only processes with a
//! busy instance are probed. A stall is measured in checks, so that a pause of the agent itself does not count.
//!
//! A stall is logged in the session of the blocking instance, or else of every busy one. The process is killed at
//! `stall_timeout`, or once a step is well beyond its timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use super::host::Host;
use super::{Effect, ProcessId};

const CHECK_INTERVAL_MS: u64 = 500;
/// A stall is logged after this time if the worker has reported its stack, and otherwise after [`SILENT_STALL_MS`].
const LOGGED_STALL_MS: u64 = 1_500;
const SILENT_STALL_MS: u64 = 10_000;
/// An attached worker that neither answers nor reports a stack for this long is not reading its connection.
const UNREAD_PROBE_MS: u64 = 30_000;
/// A blocked process gets this long beyond a step's timeout, or [`SHARED_OVERRUN_MS`] if a kill would interrupt other steps.
const OVERRUN_MS: u64 = 2_000;
const SHARED_OVERRUN_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Stalls {
    pub(super) is_enabled: bool,
    watches: BTreeMap<ProcessId, Watch>,
    check_at: Option<EntryTime>,
    /// The processes that were killed for a stall.
    verdicts: BTreeMap<ProcessId, Verdict>,
    /// Each instance logs only its first stall.
    warned: BTreeSet<InstanceId>,
}

#[derive(Debug, Default)]
struct Watch {
    /// The probe that the worker has not answered yet.
    probe: Option<InstanceId>,
    stalled_ms: u64,
    /// The instance whose code blocks, if the worker knows it.
    culprit: Option<InstanceId>,
    /// The stack that the worker reported. Empty if a debugger has stopped the worker.
    stack: Option<String>,
}

#[derive(Debug)]
pub(super) struct Verdict {
    /// Completes the sentence "the worker …".
    pub(super) cause: String,
    /// The instance whose role alone is charged with the failure.
    pub(super) culprit: Option<InstanceId>,
    /// The stall is treated as the timeout of a step, so no role is charged with a failure.
    pub(super) is_step_timeout: bool,
}

impl Stalls {
    /// Starts watching a process, because a frame has been sent to it.
    pub(super) fn watch(&mut self, process: ProcessId) {
        if self.is_enabled {
            self.watches.entry(process).or_default();
        }
    }

    /// Whether the process is known to answer its probes.
    pub(super) fn is_responsive(&self, process: ProcessId) -> bool {
        self.is_enabled && self.watches.get(&process).is_none_or(|watch| watch.stalled_ms < 2 * CHECK_INTERVAL_MS)
    }

    /// Handles the reply to a probe, or the stack report of a stall. Returns false for any other frame.
    pub(super) fn accept(&mut self, process: ProcessId, instance: InstanceId, header: &FromWorker) -> bool {
        match header {
            FromWorker::Aborted => {
                let watch = self.watches.get_mut(&process).filter(|watch| watch.probe == Some(instance));
                watch.map(std::mem::take).is_some()
            }
            FromWorker::Blocked { text } => {
                if let Some(watch) = self.watches.get_mut(&process) {
                    (watch.culprit, watch.stack) = ((instance.0 > 0).then_some(instance), Some(text.clone()));
                }
                true
            }
            _ => false,
        }
    }

    pub(super) fn forget_instance(&mut self, instance: InstanceId) {
        self.warned.remove(&instance);
    }

    pub(super) fn verdict(&self, process: ProcessId) -> Option<&Verdict> {
        self.verdicts.get(&process)
    }

    /// Stops watching a process that has exited. Returns the verdict if it was killed for a stall.
    pub(super) fn forget_process(&mut self, process: ProcessId) -> Option<Verdict> {
        self.watches.remove(&process);
        self.verdicts.remove(&process)
    }

    /// When to call [`check_stalls`] again.
    pub(super) fn next_check(&mut self, now: EntryTime) -> Option<EntryTime> {
        if !self.watches.is_empty() {
            self.check_at.get_or_insert(EntryTime(now.0 + CHECK_INTERVAL_MS));
        }
        self.check_at
    }
}

/// Examines the watched processes if that is due.
pub(super) fn check_stalls(host: &mut Host, now: EntryTime) {
    if host.stalls.check_at.take_if(|at| *at <= now).is_none() {
        return;
    }
    for (process, mut watch) in std::mem::take(&mut host.stalls.watches) {
        let Some(is_ready) = host.pools.get(process).map(|it| it.ready) else { continue };
        if host.attached.has_no_lease(process) || host.attached.is_disconnected(process) {
            continue;
        }
        if watch.probe.is_some() {
            watch.stalled_ms += CHECK_INTERVAL_MS;
            handle_stall(host, process, &watch, now);
        } else if busy_instances(host, process).next().is_none() {
            continue;
        } else if is_ready {
            host.last_instance += 1;
            let (instance, header) =
                (InstanceId(host.last_instance), ToWorker::Abort { abandoned: false, stopping: false });
            host.effects.push(Effect::Write(process, Frame { instance, header, body: Bytes::new() }));
            watch.probe = Some(instance);
        }
        host.stalls.watches.insert(process, watch);
    }
}

fn busy_instances(host: &Host, process: ProcessId) -> impl Iterator<Item = InstanceId> {
    let instances = host.pools.get(process).into_iter().flat_map(|process| &process.instances);
    instances.copied().filter(|id| {
        host.instances.get(id).is_some_and(|placed| {
            placed.abort_deadline.is_some()
                || host.sessions.get(&placed.session).is_some_and(|it| !it.session.is_blocked(placed.role))
        })
    })
}

fn handle_stall(host: &mut Host, process: ProcessId, watch: &Watch, now: EntryTime) {
    if watch.stack.as_ref().is_some_and(String::is_empty) || host.stalls.verdicts.contains_key(&process) {
        return;
    }
    let busy: Vec<InstanceId> = busy_instances(host, process).collect();
    let is_here = |id: &InstanceId| host.instances.get(id).is_some_and(|placed| placed.process == process);
    let culprit = watch.culprit.filter(is_here);
    let suspects = culprit.map_or_else(|| busy.clone(), |id| vec![id]);
    let verdict = enforce_step_timeouts(host, &suspects, &busy, watch.stalled_ms, now).or_else(|| {
        let spec = |id| Some(&host.sessions.get(&host.instances.get(id)?.session)?.spec);
        let limit_ms = busy.iter().filter_map(|id| spec(id)?.stall_timeout_ms).min()?;
        let limit = Duration::from_millis(limit_ms);
        let cause = format!("its event loop was blocked for {limit:?} (`stall_timeout`)");
        (watch.stalled_ms >= limit_ms).then_some(Verdict { cause, culprit, is_step_timeout: false })
    });
    let is_unread =
        host.attached.workers.contains_key(&process) && watch.stack.is_none() && watch.stalled_ms >= UNREAD_PROBE_MS;
    let verdict = verdict.or_else(|| {
        let cause = format!("it did not respond for {} s", UNREAD_PROBE_MS / 1_000);
        is_unread.then_some(Verdict { cause, culprit: None, is_step_timeout: false })
    });
    let logged_after_ms = if watch.stack.is_some() { LOGGED_STALL_MS } else { SILENT_STALL_MS };
    if verdict.is_some() || watch.stalled_ms >= logged_after_ms {
        for id in suspects {
            log_stall(host, id, culprit.is_some(), watch.stack.as_deref(), now);
        }
    }
    if let Some(mut verdict) = verdict {
        let fate = if host.attached.workers.contains_key(&process) { "disconnected" } else { "killed" };
        verdict.cause = format!("was {fate} because {}", verdict.cause);
        host.stalls.verdicts.insert(process, verdict);
        host.pools.kill(process);
    }
}

/// Fails the suspects' steps that have overrun their timeouts, which requires the end of their process.
fn enforce_step_timeouts(
    host: &mut Host,
    suspects: &[InstanceId],
    busy: &[InstanceId],
    stalled_ms: u64,
    now: EntryTime,
) -> Option<Verdict> {
    let runs_a_step = |id: &&InstanceId| {
        let placed = host.instances.get(id);
        placed.is_some_and(|it| host.sessions.get(&it.session).is_some_and(|own| own.session.runs_a_step(it.role)))
    };
    let overrun_ms = if busy.iter().filter(runs_a_step).count() > 1 { SHARED_OVERRUN_MS } else { OVERRUN_MS };
    if stalled_ms < OVERRUN_MS {
        return None;
    }
    let due = EntryTime(now.0.saturating_sub(overrun_ms));
    let placed = suspects.iter().filter_map(|id| host.instances.get(id)).filter(|placed| placed.seat.is_none());
    let names: Vec<String> =
        placed.filter_map(|it| host.sessions.get_mut(&it.session)?.session.time_out_steps(it.role, due)).collect();
    let cause = format!("its event loop was blocked beyond the timeout of step `{}`", names.first()?);
    Some(Verdict { cause, culprit: None, is_step_timeout: true })
}

fn log_stall(host: &mut Host, id: InstanceId, is_culprit: bool, stack: Option<&str>, now: EntryTime) -> Option<()> {
    let placed = host.instances.get(&id).filter(|_| host.stalls.warned.insert(id))?;
    let what = if is_culprit { "the role blocks the event loop" } else { "other code blocks the event loop" };
    let place = stack.map_or_default(|stack| format!(", at:\n{stack}"));
    let text = format!(
        "{what} of its worker, which stalls every role in that process; move blocking calls to a thread, or set \
             `stall_timeout` to restart such a worker{place}"
    );
    host.sessions.get_mut(&placed.session)?.session.log(placed.role, "warning", text, now);
    host.dirty.insert(placed.session);
    Some(())
}
