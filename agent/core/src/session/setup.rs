//! Builds a session's state from the directive in which the leader assigns it to this agent.

use std::sync::Arc;

use rekindle_model::directive::Assignment;
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::session::rule_set::Rules;
use rekindle_wire::frames::{Restart, RestartKind};

use super::launch::Identity;
use super::residence::Residence;
use super::{Session, absence, lineage};
use crate::channels::Channels;
use crate::interactions::{CallLog, Inbox, Permits};
use crate::journal::{Env, Recorder, Reporter, Track};
use crate::supervisor::effects::unrecorded;
use crate::supervisor::{Checkpointer, Lifecycle, NEVER, Role, Slot, Stores, dependencies};

impl Session {
    pub(crate) fn new(mut assignment: Assignment, spec: Arc<RevisionSpec>, now: EntryTime, lag_ms: u64) -> Self {
        let Assignment { id, generation, epoch, seed, started, input, journals, steps, sequence, .. } = assignment;
        let network = assignment.network.unwrap_or_else(|| spec.network.clone());
        let restart = assignment.loss.map(|cause| Restart::new(RestartKind::Agent, &cause));
        let mut channels = Channels::restore(&journals);
        let rollbacks = *assignment.rollbacks.unwrap_or_default();
        let returned = |role| rollbacks.effects_of(role).and_then(|it| it.returned.clone());
        let table = spec.recovery_table_for(&network);
        let parts = network.role_ids().zip(&network.roles).zip(journals);
        let slots = parts.map(|((id, machine), mut journal)| {
            let past = (std::mem::take(&mut journal.begun).into_iter().collect(), journal.failures);
            let interval_ms = spec.settings(&machine.name).and_then(|settings| settings.checkpoint_interval_ms);
            let mut track = Track::new(id, machine, journal, started);
            (track.policy, track.is_exposed) = (spec.policy(&machine.name), table.records_intents(id));
            if let Some(returned) =
                returned(id).filter(|it| !track.base().down && it.progress.joined == track.base().joined)
            {
                track.set_returned(Some(returned));
                track.rewind();
                channels.skip_received(&track);
            }
            let mut role = (!spec.is_external(&machine.name)).then(|| Role::new(past, interval_ms, epoch.0 > 1, now));
            match &mut role {
                Some(role) if track.progress.down && track.describes_undo() => role.restart_at(NEVER),
                Some(role) if track.progress.down => role.lifecycle = Lifecycle::Finished,
                Some(role) if machine.on_demand && track.len() == 0 && track.saved().is_none() => {
                    role.restart_at(NEVER);
                }
                Some(role) => {
                    role.restart = restart.clone().or_else(|| lineage::first_restart(id, &rollbacks, &network, epoch));
                    role.repeats_logs = assignment.follows_eviction;
                    role.waits = assignment.waits.remove(&id).unwrap_or_default();
                    role.steps.reruns = assignment.reruns.of_role(id);
                    let was_in_step = role.steps.has_open_attempts() || role.steps.reruns.is_pending(track.events());
                    // A lost agent cannot tell, but roles spend nearly all their time waiting.
                    let was_lost = restart.is_some() && track.len() > 0;
                    role.waited_at = (role.repeats_logs || was_in_step || was_lost).then(|| track.end());
                }
                None => {}
            }
            if let Some(role) = &mut role {
                role.grants.earlier = assignment.grants.extract_if(.., |_, grant| grant.role == id).collect();
                role.providers = dependencies::providers(spec.settings(&machine.name), &network);
            }
            // Higher than any before: each earlier instance ended with a recovery or with its assignment.
            let incarnation = epoch.0.saturating_sub(1) + assignment.recoveries;
            Slot { track, candidate: None, role, incarnation, deadline: None }
        });
        let slots: Vec<Slot> = slots.collect();

        // The last checkpoint of a role whose return is stable holds its result.
        let result = slots.get(spec.result_role_in(&network).index()).map(|slot| &slot.track);
        let result =
            result.filter(|track| track.policy != Policy::Replay && track.base().down && !track.describes_undo());
        let result = returned(spec.result_role_in(&network))
            .map(|it| it.state)
            .or_else(|| result?.saved().cloned())
            .unwrap_or_default();
        let timeline = Recorder::new(&spec);
        let rules = Rules::of(assignment.level);
        let stores = Stores {
            awaited: (rules.absent_roles && spec.spans_services()).then_some(assignment.awaited),
            reporter: Reporter::new(epoch, sequence, timeline, result),
            channels,
            checkpointer: Checkpointer::new(&spec, rollbacks.held_outputs().collect()),
            calls: CallLog::new(rollbacks, assignment.children, steps),
            inbox: Inbox::default(),
            permits: Permits::default(),
        };
        let env = Env {
            rules,
            grants_attempts: spec.is_attached(),
            holds_key: assignment.holds_key,
            generation,
            revision: assignment.revision,
            spec,
            id,
            network,
            now,
            lag_ms,
            deadline: assignment.deadline,
            stop: None,
            cuts_replay: false,
            seeks_unrecorded: restart.is_some().then(|| unrecorded::deadline(now)),
            reshape: None,
            borders: Vec::new(),
        };
        let identity = Identity {
            priority: assignment.priority,
            scheduled_at: assignment.scheduled_at,
            labels: assignment.labels,
            level: assignment.level,
            seed: format!("{:032x}", u128::from_be_bytes(seed)),
            input,
            started,
            trace: assignment.trace,
            stable_keys: assignment.stable_keys,
            public_url: assignment.public_url,
        };
        let mut session = Session { identity, slots, env, stores, residence: Residence::default(), trial: None };
        absence::restore(&mut session.slots, &session.env, &mut session.stores, assignment.rests);
        session.notify(assignment.notices);
        session.slots.iter().for_each(|slot| session.stores.inbox.skip_journaled(&slot.track));
        session
    }
}
