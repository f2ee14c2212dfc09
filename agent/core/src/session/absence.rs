//! Lets a session continue while one of its services has no workers. A role of that service is then like a slow one.
//!
//! Journals hold only digests of messages, and do not show what a role does after its last event. So a session of several services
//! stores its messages when it leaves its agent, and notes which roles only wait or have returned. The next agent takes an unserved
//! role to the end of its journal without its code. Its receivers can then replay, and its `after` and `on signal` branches fire.
//!
//! The session waits for the role's worker if the role has something to do, or may have: after the loss of an agent, and for messages
//! beyond [`MAX_STORED_BYTES`], nothing else can tell. Such a wait is no failure and no deadlock, and no claim times out during it.

use rekindle_model::journal::{DEADLINE_KEY, Event};
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::session::absence::{AwaitedRoles, Need, Rest, RestKind, Rests};
use rekindle_model::values::blobs::REFERENCE;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::declared_name;

use super::{PendingRestart, Session, review};
use crate::journal::{Env, Track};
use crate::supervisor::effects::compensation;
use crate::supervisor::{Failure, Gate, Lifecycle, Role, Slot, Stores, awaits_worker, branches, coded_roles};

/// A session stores no further messages for an absence once it has so many bytes of them.
const MAX_STORED_BYTES: usize = 2 << 20;

impl Session {
    /// Whether it can run although one of its services has no workers.
    pub(crate) fn tolerates_absence(&self) -> bool {
        self.env.rules.absent_roles && self.env.spec.has_several_services() && !self.stores.calls.state.is_rehearsal
    }

    pub(crate) fn set_unserved(&mut self, id: RoleId, is_unserved: bool) {
        if let Some(role) = &mut self.slots[id.index()].role {
            role.absence.is_unserved = is_unserved;
        }
    }

    /// The restarts that have not happened because some role had no worker.
    pub(crate) fn postponed_restarts(&self) -> Vec<PendingRestart> {
        let of_slot = |Slot { track, role, .. }: &Slot| {
            let role = role.as_ref().filter(|it| it.absence.is_unserved || it.absence.is_held_back)?;
            Some(self.pending_restart(track.role, role.restart.clone()?))
        };
        self.slots.iter().filter_map(of_slot).collect()
    }
}

/// Gives the roles of a new assignment the rests that still hold.
pub(super) fn restore(slots: &mut [Slot], env: &Env, stores: &mut Stores, mut rests: Rests) {
    let result_role = env.spec.result_role_in(&env.network);
    let has_waited_for_worker = stores.awaited.as_ref().is_some_and(|roles| !roles.is_empty());
    for Slot { track, role, .. } in slots {
        let Some(role) = role else { continue };
        let Some(rest) = rests.remove(&track.role).filter(|rest| rest.position == track.end()) else {
            // It has not reached the end of its journal before that eviction, so its log lines are new.
            role.repeats_logs &= !has_waited_for_worker;
            role.waited_at.take_if(|_| has_waited_for_worker && !role.steps.has_open_attempts());
            continue;
        };
        if track.role == result_role && has_returned(rest.kind) {
            let Some(result) = rest.result else { continue };
            stores.reporter.result = result;
        }
        role.absence.rest = Some((rest.position, rest.kind));
    }
}

fn has_returned(kind: RestKind) -> bool {
    matches!(kind, RestKind::Returned | RestKind::Finished)
}

/// Notes whether an instance that is about to be lost has come to rest.
pub(super) fn note_rest(slot: &mut Slot, env: &Env, failure: Option<&Failure>) {
    let Slot { track, role: Some(role), .. } = slot else { return };
    if failure.is_some_and(|it| !matches!(it, Failure::Process { charged: false, .. })) {
        role.absence.rest = None;
    } else if let Some(kind) = rest_of(role, track, env) {
        role.absence.rest = Some((track.end(), kind));
    }
}

fn rest_of(role: &Role, track: &Track, env: &Env) -> Option<RestKind> {
    let instance = &role.instance;
    let is_live = track.recorded().is_none() && role.compensation.is_none() && env.stop.is_none();
    if !is_live || instance.is_rolled_back || instance.is_abandoned || role.grants.is_suspended {
        return None;
    }
    if instance.has_returned {
        // The next instance of a nondeterministic role starts from its checkpoint, unless its return is stable.
        return (!track.is_nondeterministic()).then_some(RestKind::Returned);
    }
    let only_waits = instance.is_idle()
        && instance.pending() > 0
        && instance.steps.is_empty()
        && instance.actions.is_empty()
        && !instance.is_out_of_credit()
        && instance.sleeps.iter().all(|sleep| sleep.is_admitted && sleep.cause.is_none())
        && review::is_complete(track, instance, env);
    only_waits.then(|| if instance.only_receives() { RestKind::Receiving } else { RestKind::Waiting })
}

/// Takes a role without a worker through its journal, and ends it if it has nothing left to do.
pub(super) fn replay(slot: &mut Slot, env: &Env, stores: &mut Stores) {
    let Slot { track, role: Some(role), .. } = slot else { return };
    // A nondeterministic role that has run is about to roll back.
    if !role.lacks_worker() || (track.is_nondeterministic() && role.has_run && !track.is_retired()) {
        return;
    }
    while !track.is_retired() && pass_event(track, env, stores).is_some() {}

    let is_at_end =
        || track.progress.cursor.is_final(track.machine(&env.network)) || stores.channels.is_stranded(track, env);
    // The session may have moved to a protocol in which the role continues.
    if role.absence.rest_at(track).is_some_and(has_returned) && env.stop.is_none() && !is_at_end() {
        role.absence.rest = None;
    }
    let has_no_cleanup = || {
        let has_begun = role.steps.has_open_attempts() || !role.grants.earlier.is_empty();
        let has_effects = stores.calls.state.calls_of(track.role).any(|(_, call)| call.is_effect());
        let is_blank = track.end() == 0 && !has_begun && !has_effects;
        is_blank || (track.is_retired() && !track.has_compensations())
    };
    if role.absence.rest_at(track) == Some(RestKind::Finished) || (env.stop.is_some() && has_no_cleanup()) {
        role.lifecycle = Lifecycle::Finished;
    }
}

/// `None` at the end of the journal, and if the next event concerns a message that its channel lacks.
fn pass_event(track: &mut Track, env: &Env, Stores { channels, reporter, .. }: &mut Stores) -> Option<()> {
    let network = &*env.network;
    match track.recorded()?.clone() {
        Event::Sent { to, edge, .. } => {
            let transition = track.progress.cursor.transitions_with(track.machine(network), to).nth(edge.into())?;
            channels.skip_send(track, network, transition).then_some(())?;
        }
        Event::Received { from, .. } => {
            drop(channels.receive(track, network, channels.receivable(track, network, from)?));
        }
        Event::Taken(taken) => branches::perform(track, env, reporter, channels, &taken),
        Event::Step(outcome) => _ = track.advance_clock(outcome.time),
        Event::Fired(timer) => _ = track.advance_clock(timer.time),
        Event::Signal(signal) => _ = track.advance_clock(signal.time),
        Event::Output => track.progress.outputs += 1,
        Event::Cancelled | Event::Shown | Event::Stopped(_) | Event::Withdrawn(_) | Event::Elapsed(_) => {}
    }
    track.pass(None);
    Some(())
}

/// Finds the unserved roles that have something to do, and the roles that cannot start until they have done it.
pub(super) fn assess(slots: &mut [Slot], env: &Env, stores: &Stores) {
    if !coded_roles(slots).any(|role| role.absence.is_unserved || role.absence.need.is_some()) {
        return;
    }
    let has_waited = awaits_worker(slots);
    let compensates = match compensation::gate(slots, &stores.calls) {
        Gate::Only(id, _) => slots[id.index()].role.as_ref().is_some_and(|it| it.absence.is_unserved).then_some(id),
        Gate::Open | Gate::Closed => None,
    };
    for at in 0..slots.len() {
        let is_due = compensates == Some(slots[at].track.role);
        let need = if is_due { Some(Need::Work) } else { need_of(&slots[at], slots, env, stores) };
        if let Some(role) = &mut slots[at].role {
            role.absence.need = need;
        }
    }
    let waits = awaits_worker(slots);
    for role in slots.iter_mut().filter_map(|slot| slot.role.as_mut()) {
        role.absence.is_held_back = waits && (compensates.is_some() || role.instance.awaits_provider);
        // The absent role may yet claim the calls that these requests would give up.
        if has_waited || waits {
            role.instance.contests.values_mut().for_each(|contest| contest.since = env.now);
        }
    }
}

fn need_of(slot: &Slot, slots: &[Slot], env: &Env, Stores { channels, inbox, .. }: &Stores) -> Option<Need> {
    let track = &slot.track;
    let role = slot.role.as_ref().filter(|role| role.absence.is_unserved)?;
    if !role.lacks_worker() {
        return (role.grants.is_suspended && role.instance.runs_a_step()).then_some(Need::Work);
    }
    let relies_on_it = |it: &Role| it.providers.contains(&track.role) && !it.has_returned() && !it.is_dormant();
    if env.stop.is_some() || coded_roles(slots).any(relies_on_it) {
        return Some(Need::Work);
    }
    if track.is_retired() || track.progress.down || track.was_ended() {
        return None;
    }
    match track.recorded() {
        // Its sender is still replaying, or is awaited itself.
        Some(Event::Received { .. }) => return None,
        Some(_) => return Some(Need::Messages),
        None => {}
    }
    let has_answer = || {
        inbox.fired.iter().any(|(id, timer)| *id == track.role && !timer.key.starts_with(DEADLINE_KEY))
            || inbox.signals.iter().any(|signal| signal.role == track.role)
    };
    let has_work = match role.absence.rest_at(track) {
        None => true,
        Some(RestKind::Receiving) => channels.has_message_for(track, env),
        Some(RestKind::Waiting) => channels.has_message_for(track, env) || has_answer(),
        Some(RestKind::Returned | RestKind::Finished) => false,
    };
    (has_work || role.steps.has_open_attempts() || !env.borders.is_empty()).then_some(Need::Work)
}

/// Tells the cluster for which roles the session waits, if that has changed.
pub(super) fn report(slots: &[Slot], env: &Env, Stores { awaited, reporter, .. }: &mut Stores) {
    let Some(reported) = awaited else { return };
    let need = |Slot { track, role, .. }: &Slot| {
        let need = role.as_ref()?.absence.need?;
        Some((declared_name(env.network.role_name(track.role)).to_owned(), need))
    };
    let roles: AwaitedRoles = slots.iter().filter_map(need).collect();
    if roles != *reported && !Mutant::AbsentRoleNotAwaited.is_injected() {
        reporter.push_soon(Record::Awaited(roles.clone()), env.now);
        *reported = roles;
    }
}

/// Stores what the session's next agent needs in order to do without a service. No instance is left.
pub(super) fn prepare_release(slots: &[Slot], env: &Env, stores: &mut Stores) {
    if stores.awaited.is_none() {
        return;
    }
    if !Mutant::ReleasedWithoutMessages.is_injected() {
        stores.channels.store_all(|id| slots[id.index()].role.is_some(), MAX_STORED_BYTES, &mut stores.reporter);
    }
    let result_role = env.spec.result_role_in(&env.network);
    let result = &stores.reporter.result;
    let is_inline = result.size() <= limits::INLINE_BYTES && !result.content_type.starts_with(REFERENCE);
    let rest = |Slot { track, role, .. }: &Slot| {
        let role = role.as_ref()?;
        let has_finished = role.lifecycle == Lifecycle::Finished && !track.is_nondeterministic() && !track.is_retired();
        let known = role.absence.rest.filter(|(position, _)| *position == track.end()).map(|(_, kind)| kind);
        let kind = has_finished.then_some(RestKind::Finished).or(known)?;
        let result = (track.role == result_role && has_returned(kind) && is_inline).then(|| result.clone());
        Some((track.role, Rest { position: track.end(), kind, result }))
    };
    let rests = slots.iter().filter_map(rest).collect();
    stores.reporter.push(Record::Rests(rests));
}
