//! Decides when a session finishes, pauses or leaves this agent.
//!
//! Eviction waits an extra millisecond per journal event, because a long journal is expensive to replay.
//!
//! A nondeterministic role loses everything since its checkpoint when it leaves its process. It is therefore evicted
//! only if there has been no step, message, published value, stream item, callback or `about=` since then. A drain or a
//! pause waits `abort_timeout` for a role that only waits, and then rolls it back. Until then, a signal or timer still
//! lets the role run to its next checkpoint.

use rekindle_model::ids::EntryTime;
use rekindle_model::limits;
use rekindle_model::report::{Record, Release};
use rekindle_model::values::payload::truncated;
use rekindle_wire::frames::ToWorker;

use super::departure::Departure;
use super::{Output, absence, external, inheritance, parking, reshaping};
use crate::channels::Channels;
use crate::interactions::CallLog;
use crate::journal::{Cause, Env, Reporter};
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::effects::compensation;
use crate::supervisor::{Checkpointer, Lifecycle, Slot, Stores, awaits_worker, branches, coded_roles, is_finished};

/// A session that waits for a worker leaves by then, whatever its app says. An outage could otherwise fill the agent.
const MAX_ABSENCE_DELAY_MS: u64 = 1_000;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Residence {
    pub(super) stage: Stage,
    /// Since when every role has been waiting for a timer or a signal.
    waiting_since: Option<EntryTime>,
    /// Set once its agent is draining.
    pub(super) departure: Option<Departure>,
    /// Since when a drain or a pause has been waiting.
    leaving_since: Option<EntryTime>,
    /// Whether the session must leave this agent even if it is not paused.
    pub(super) is_draining: bool,
    /// Whether the code of an interrupted step still runs.
    pub(crate) has_stragglers: bool,
    /// Whether such code has a permit.
    pub(super) holds_permits: bool,
    /// The share of a journal's limits, in tenths, that the last warning has named.
    warned_tenths: u8,
    /// The weight from which an eviction leaves the instances in their workers.
    pub(super) parks_from_bytes: Option<usize>,
    /// The session is evicted, and its instances have stayed.
    has_kept_instances: bool,
}

#[derive(Debug, Default)]
pub(super) enum Stage {
    #[default]
    Running,
    /// The session's instances are being aborted; then this release is reported.
    Releasing(Release),
    /// The session's last record is being written to the log.
    Closed,
}

impl Residence {
    pub(super) fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running)
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Closed)
    }

    pub(super) fn keeps_instances(&self) -> bool {
        self.has_kept_instances && self.departure.is_none() && !self.is_draining
    }

    /// Called when an instance acts or is lost. An evicted session cannot record that, so its next assignment has to replay.
    pub(super) fn give_up_instances(&mut self) {
        self.has_kept_instances = false;
    }

    pub(super) fn return_from_eviction(&mut self) {
        *self = Residence {
            warned_tenths: self.warned_tenths,
            parks_from_bytes: self.parks_from_bytes,
            ..Residence::default()
        };
    }

    /// Releases the session to the cluster once its running steps have ended.
    pub(crate) fn release(&mut self, release: Release) {
        if self.is_running() {
            self.stage = Stage::Releasing(release);
        }
    }

    /// Finishes, evicts or pauses the session if its roles cannot or need not continue here.
    pub(super) fn decide(&mut self, slots: &mut [Slot], env: &Env, stores: &mut Stores) {
        let must_leave = self.is_draining || stores.checkpointer.is_leaving;
        self.leaving_since = must_leave.then(|| self.leaving_since.unwrap_or(env.now));
        self.warn_of_limit(slots, env, &mut stores.reporter);
        let is_at_checkpoint = |slot| stable_line::is_at_checkpoint(slot, &stores.calls);
        let may_leave = stores.checkpointer.is_leaving && slots.iter().all(is_at_checkpoint);
        let is_rolling_back =
            || coded_roles(slots).any(|role| role.instance.is_rolled_back) || compensation::is_pending(&stores.calls);
        if is_finished(slots, env, &stores.channels) && self.is_running() && !is_rolling_back() {
            let result = env.stop.is_none().then(|| std::mem::take(&mut stores.reporter.result));
            if self.has_stragglers {
                stores.reporter.push(Record::Straggling);
            }
            stores.reporter.push_now(Record::Finish { result });
            self.stage = Stage::Closed;
        } else if let Some(reason) = exceeded_limit(slots, env, &stores.channels) {
            self.release(Release::Paused { reason, retry: None });
        } else if may_leave
            || (self.drain_time(env).is_some_and(|at| at <= env.now) && slots.iter().all(Slot::is_blocked))
        {
            self.release(Release::Moved);
        } else if let Some(reshaped) = self.reach_border(slots, env, stores) {
            self.release(reshaped);
        } else if slots.iter().all(Slot::is_blocked)
            && self.departure.is_none()
            && stores.calls.held.is_empty()
            && coded_roles(slots).all(|role| role.instance.contests.is_empty() && role.compensation.is_none())
        {
            self.all_blocked(slots, env, stores);
        } else {
            self.waiting_since = None;
        }
        if self.is_running() && self.departure.as_mut().is_some_and(|it| it.is_ready(slots, env, stores)) {
            self.release(Release::Moved);
        }
    }

    /// Logs each further tenth that a journal reaches of its limits, from half of them on.
    fn warn_of_limit(&mut self, slots: &[Slot], env: &Env, reporter: &mut Reporter) {
        let Some(longest) = slots.iter().map(|slot| &slot.track).max_by_key(|track| track.len()) else { return };
        let bytes: usize = slots.iter().map(|slot| slot.track.bytes()).sum();
        let tenths = (longest.len() / (limits::JOURNAL_EVENTS / 10)).max(bytes / (limits::JOURNAL_BYTES / 10));
        let tenths = u8::try_from(tenths).unwrap_or(u8::MAX);
        if std::mem::replace(&mut self.warned_tenths, tenths) < tenths && (5..10).contains(&tenths) {
            let text = format!(
                "its journal has reached {tenths}0% of the limit at which the session pauses, with {} events and {} MiB since the \
                 last checkpoint; hint: call `ctx.checkpoint` at the head of every role's loop, also of one that only polls, \
                 because each timeout that expires is an event",
                longest.len(),
                bytes >> 20
            );
            reporter.log(longest.role, "warning", text, env);
        }
    }

    fn reach_border(&mut self, slots: &mut [Slot], env: &Env, stores: &mut Stores) -> Option<Release> {
        env.borders.first().filter(|_| self.is_running())?;
        stable_line::is_settled(slots, &stores.calls).then_some(())?;
        reshaping::complete(slots, env, stores)
    }

    fn all_blocked(&mut self, slots: &mut [Slot], env: &Env, stores: &mut Stores) {
        let is_throttled = coded_roles(slots).any(|role| role.instance.is_out_of_credit() && !role.has_returned());
        if !is_throttled && inheritance::end_vain_wait(slots, env) {
            self.waiting_since = None;
            return;
        }
        let (network, is_stopping) = (&env.network, env.stop.is_some());
        let can_wake = slots.iter().any(|Slot { track, role, .. }| {
            branches::can_wake(track, env)
                || match role {
                    Some(role) if role.absence.can_wake(track) => true,
                    Some(role) => {
                        (!role.instance.sleeps.is_empty() || role.instance.awaits_permit())
                            && (is_stopping || !track.was_ended())
                    }
                    None => !is_stopping && external::awaits_signal(track, network),
                }
        });
        let mut roles = slots.iter_mut().filter_map(|slot| slot.role.as_mut());
        if let Some(throttled) = roles.find(|role| role.instance.is_out_of_credit() && !role.has_returned()) {
            // The receivers may be waiting for this throttled sender, so return its credit to avoid a deadlock.
            self.waiting_since = None;
            if !can_wake && !stores.reporter.is_behind() {
                throttled.return_credit();
            }
        } else if !can_wake {
            let waits = slots.iter().filter(|slot| slot.role.is_some() && !slot.is_complete(env, &stores.channels));
            let describe = |slot: &Slot| {
                format!("`{}` has to {}", network.role_name(slot.track.role), slot.track.expected(network))
            };
            let waits = format!("every role waits; {}", waits.map(describe).collect::<Vec<_>>().join("; "));
            let reason = format!("deadlock: {waits}");
            stores.reporter.diagnose(&reason, Cause::Deadlock { waits: truncated(waits) });
            self.release(Release::Paused { reason: truncated(reason), retry: None });
        } else {
            // The empty queues would be an eighth of a waiting session's memory.
            for role in slots.iter_mut().filter_map(|slot| slot.role.as_mut()) {
                role.instance.actions.shrink_to_fit();
                role.instance.outbox.shrink_to_fit();
            }
            self.waiting_since.get_or_insert(env.now);
            if self.eviction_time(slots, env, &stores.calls).is_some_and(|at| at <= env.now) {
                self.has_kept_instances = self.is_running()
                    && !is_stopping
                    && !self.has_stragglers
                    && !stores.checkpointer.has_stable_line
                    && self.parks_from_bytes.is_some_and(|bytes| parking::weight(slots, &stores.channels) >= bytes)
                    && parking::are_at_rest(slots);
                self.release(Release::Evicted { seen: stores.inbox.version });
            }
        }
    }

    /// When a drain or a pause stops waiting for the checkpoints of roles that only wait. They then roll back.
    pub(super) fn drain_time(&self, env: &Env) -> Option<EntryTime> {
        let since = self.waiting_since?.max(self.leaving_since?);
        Some(EntryTime(since.0.saturating_add(env.spec.abort_timeout_ms)))
    }

    /// A session with a long journal stays longer, because resuming it costs a replay.
    pub(super) fn eviction_time(&self, slots: &[Slot], env: &Env, calls: &CallLog) -> Option<EntryTime> {
        // Only this agent can tell when the key and the permits become free.
        if self.has_stragglers && (env.stop.is_some() || self.holds_permits) {
            return None;
        }
        let events: usize = slots.iter().map(|slot| slot.track.len()).sum();
        let limit_ms = awaits_worker(slots).then_some(MAX_ABSENCE_DELAY_MS);
        let delay = env.spec.evict_after_ms.into_iter().chain(limit_ms).min()?.saturating_add(events as u64);
        let at = EntryTime(self.waiting_since?.0.saturating_add(delay));
        stable_line::is_settled(slots, calls).then_some(at)
    }

    /// Aborts the instances that are no longer wanted, and reports a release once none is left.
    pub(super) fn abort(&mut self, slots: &mut [Slot], env: &Env, stores: &mut Stores, out: &mut Vec<Output>) {
        let keeps_instances = self.keeps_instances();
        let is_leaving = !self.is_running() && !keeps_instances;
        for Slot { track, role, .. } in &mut *slots {
            let Some(role) = role else { continue };
            role.interrupt_overdue_steps(track, env, &mut stores.reporter, &mut stores.calls);
            if is_leaving && role.lifecycle == Lifecycle::Running {
                role.lifecycle = Lifecycle::Draining(env.now);
            }
            if let Lifecycle::Draining(next) = role.lifecycle
                && !role.instance.runs_a_step()
                && !role.performs_duty()
            {
                role.lifecycle = Lifecycle::Aborting(next);
                let abandoned = role.instance.is_abandoned;
                let stopping = abandoned && env.stop.is_some();
                out.push(Output::Abort(track.role, ToWorker::Abort { abandoned, stopping }));
            }
        }
        if let Stage::Releasing(release) = &self.stage
            && stores.calls.held.is_empty()
            && (keeps_instances
                || coded_roles(slots).all(|role| matches!(role.lifecycle, Lifecycle::Absent(_) | Lifecycle::Finished)))
        {
            let release = release.clone();
            if !matches!(release, Release::Reshaped { .. }) {
                if stores.checkpointer.has_stable_line {
                    stable_line::commit(slots, env, stores, true);
                }
                absence::prepare_release(slots, env, stores);
            }
            stores.reporter.push_now(Record::Release(release));
            self.stage = Stage::Closed;
        }
    }

    pub(super) fn release_at_checkpoints(&mut self, slots: &[Slot], env: &Env, checkpointer: &mut Checkpointer) {
        let has_instance = coded_roles(slots).any(|role| !matches!(role.lifecycle, Lifecycle::Absent(_)));
        if env.spec.has_nondeterministic_role() && has_instance {
            checkpointer.is_leaving = true;
        } else {
            self.release(Release::Moved);
        }
    }
}

fn exceeded_limit(slots: &[Slot], env: &Env, channels: &Channels) -> Option<String> {
    let longest = slots.iter().map(|slot| &slot.track).max_by_key(|track| track.len())?;
    let journal_bytes: usize = slots.iter().map(|slot| slot.track.bytes()).sum();
    let (what, limit) = if env.stop.is_some() {
        return None;
    } else if longest.len() > limits::JOURNAL_EVENTS {
        ("events of a role", limits::JOURNAL_EVENTS)
    } else if journal_bytes > limits::JOURNAL_BYTES {
        ("bytes of step outcomes and signals", limits::JOURNAL_BYTES)
    } else if channels.retained_bytes() > limits::RETAINED_BYTES {
        ("bytes of messages", limits::RETAINED_BYTES)
    } else {
        return None;
    };
    Some(format!(
        "limit reached: more than {limit} {what} since the last checkpoint (role `{}` has the longest journal); \
         call `ctx.checkpoint` at the head of every role's loop",
        env.network.role_name(longest.role)
    ))
}
