//! Starts an instance of each role whose start or restart is due, and builds the `start` frame that tells its worker what to run.

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::EntryTime;
use rekindle_model::session::label_origins::Labels;
use rekindle_model::session::trace::TraceContext;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::network::Family;
use rekindle_wire::frames::{FamilyInfo, LedgerInfo, Restart, ToWorker, Trace, Undo};
use rekindle_wire::machine::Machine;

use super::{Output, lineage};
use crate::interactions::matching::shown_values::Shown;
use crate::interactions::matching::{Matcher, memos};
use crate::interactions::waits::native_timers;
use crate::journal::{Env, Marks, Track};
use crate::supervisor::effects::compensation;
use crate::supervisor::{Compensation, Duty, Gate, Lifecycle, Role, Slot, Stores, branches};

/// The session's parameters that every `start` frame carries.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) seed: String,
    pub(super) input: Payload,
    pub(super) level: Level,
    pub(super) stable_keys: bool,
    pub(super) public_url: String,
    pub(super) started: EntryTime,
    pub(super) trace: Option<TraceContext>,
    pub(super) priority: Option<i32>,
    pub(super) scheduled_at: Option<EntryTime>,
    pub(super) labels: Option<Labels>,
}

pub(super) fn launch(
    slots: &mut [Slot],
    identity: &Identity,
    is_trial: bool,
    env: &Env,
    stores: &Stores,
    out: &mut Vec<Output>,
) {
    let gate = compensation::gate(slots, &stores.calls);
    let network = &*env.network;
    let prompts = lineage::prompts(slots, env, stores);
    for Slot { track, role, incarnation, candidate, .. } in slots {
        let Some(role) = role else { continue };
        if role.is_dormant() && track.returned().is_some() {
            track.rewind();
        }
        let (machine, has_run) = (track.machine(network), track.len() > 0 || track.saved().is_some());
        if role.is_dormant() && env.stop.is_some() {
            // A role that has run may have compensations.
            let may_compensate = if track.progress.down { track.describes_undo() } else { has_run };
            role.lifecycle = if may_compensate { Lifecycle::Absent(env.now) } else { Lifecycle::Finished };
        } else if role.is_dormant() && !track.progress.down && stores.channels.has_message_for(track, env) {
            role.lifecycle = Lifecycle::Absent(env.now);
        }
        let is_due = role.start_time().is_some_and(|at| at <= env.now);
        let has_ended = role.is_dormant() || role.lifecycle == Lifecycle::Finished;
        let compensation = match &gate {
            _ if role.absence.is_unserved => continue,
            // The role's next instance must not start before its journal is cut.
            Gate::Open if is_due && !(track.is_nondeterministic() && role.has_run && !track.is_retired()) => None,
            Gate::Only(its, step) if *its == track.role && (is_due || has_ended) => Some(step.clone()),
            _ => continue,
        };
        if compensation.is_none() {
            // A checkpoint must not be committed ahead of the instance that replays towards it.
            *candidate = None;
            *incarnation += 1;
            track.rewind();
        }
        let only_compensates = compensation.is_some() || track.progress.down || branches::ends_at_once(track, machine);
        let info = |family: &Family| FamilyInfo::new(family.members.len(), machine.pools(family));
        let joined = track.base().joined;
        let effects = stores.calls.state.effects_of(track.role);
        let matcher = if compensation.is_none() { role.matcher(track, env, &stores.calls) } else { Matcher::default() };
        let ledger = Some(ledger((track, role, &matcher), compensation.as_deref(), identity, env, stores, &prompts));
        let start = ToWorker::Start {
            session: env.id.0.clone(),
            generation: env.generation.0,
            role: machine.name.clone(),
            incarnation: *incarnation,
            // A member that rejoins must not reuse the idempotency keys from before it left.
            seed: if joined == 0 { identity.seed.clone() } else { format!("{}{joined:016x}", identity.seed) },
            now: track.progress.now.0,
            stopping: env.stop.is_some() || compensation.is_some(),
            content_type: identity.input.content_type.clone(),
            families: network.families.iter().map(|family| (family.name.clone(), info(family))).collect(),
            joined: joined > 0,
            recovery: role
                .restart
                .take_if(|_| compensation.is_none())
                .map(|restart| Box::new(Restart { replay: track.remaining(), ..restart })),
            replay: track.remaining(),
            replica: None,
            stable_keys: identity.stable_keys,
            undo: Some(if only_compensates {
                Undo::Only
            } else if track.may_lose_steps(machine) {
                Undo::Describe
            } else {
                Undo::Try
            }),
            exposed: track.is_exposed,
            workflow: env.spec.workflow.clone(),
            signals: true,
            ledger,
            public_url: identity.public_url.clone(),
            machine: Machine::of(network, machine),
            state: track.progress.cursor.node(),
            trace: Some(Box::new(Trace {
                parent: identity.trace.clone(),
                started: identity.started.0,
                replayed: track.recorded_answers(),
                waited: role.waited_at == Some(track.end()),
                trial: is_trial,
            })),
        };
        match compensation {
            Some(step) => role.start_compensation(step, start, identity.input.data.clone()),
            None => role.start(track, start, identity.input.data.clone()),
        }
        role.instance.matcher = matcher;
        role.instance.shown = Shown::new(track, &stores.calls);
        role.instance.needs_sweep =
            effects.is_some_and(|it| it.was_cut || (track.is_nondeterministic() && !it.calls.is_empty()));
        if env.spec.survives_its_home() {
            role.instance.marks = Some(Box::new(Marks::start(track, stores.calls.state.count, only_compensates)));
        }
        out.push(Output::Launch(track.role));
    }
}

fn ledger(
    (track, role, matcher): (&Track, &Role, &Matcher),
    compensation: Option<&Compensation>,
    identity: &Identity,
    env: &Env,
    Stores { calls, .. }: &Stores,
    prompts: &lineage::Prompts,
) -> Box<LedgerInfo> {
    let messages = || lineage::recorded(track, track.end(), &env.network, prompts);
    Box::new(LedgerInfo {
        extended: true,
        priority: identity.priority,
        scheduled_at: identity.scheduled_at.map(|time| time.0),
        labels: identity.labels.clone(),
        remaining_ms: env.remaining_ms(),
        stops: true,
        links: true,
        posts: true,
        heartbeats: true,
        unreceived: true,
        firings: native_timers::recorded(track, env),
        reference: Some(env.generation.0),
        uuids: calls.uuid_info(track.role),
        fork: lineage::info(track, &calls.state, &env.network, prompts),
        callbacks: calls.state.effects_of(track.role).map_or_default(|it| it.callback_executions.clone()),
        nondeterministic: track.is_nondeterministic(),
        settle: compensation.and_then(|it| match &it.duty {
            Duty::Settle(step) => Some(step.clone()),
            Duty::Undo(_) => None,
        }),
        matching: Some(memos::info((track, matcher), env, calls, &role.waits, messages())),
    })
}
