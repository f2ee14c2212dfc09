//! Adapts a saved state, such as a backup, to a new cluster, and can pause its sessions and schedules so that they repeat no work unasked.
//!
//! The old cluster's agents may still be running and be ahead of the saved state, having garbage-collected data that it
//! needs. None of them may therefore take part in the new cluster. All are declared lost with their disks, and sessions
//! get new secrets, so that messages from the old agents are rejected.

use std::collections::BTreeSet;

use rekindle_model::command::{Action, Command, ScheduleAction, ScheduleControl};
use rekindle_model::effect::Effect;
use rekindle_model::ids::{AgentId, NodeId};
use rekindle_model::reply::Rejection;
use rekindle_model::session::SessionHead;
use rekindle_model::session::provenance::PAUSED_BY_RESTORE_LABEL;

use crate::StateMachine;
use crate::rules::lifecycle::{postponement, schedule_states};
use crate::rules::operations;

const PAUSE_REASON: &str = "restored from a backup: it may have got further since, and resuming repeats that work";

impl StateMachine {
    /// Pauses every session and schedule of a state from the time `saved_at`. Returns the apps and names of the schedules that had no pause.
    /// The empty name stands for all those of clients in an app, which [`ScheduleAction::ResumeRestored`] resumes.
    ///
    /// It applies no entry, so it works at every feature level: all of them can store these pauses.
    pub fn pause_everything(&mut self, by: NodeId, saved_at: &str) -> Result<Vec<(String, String)>, Rejection> {
        let (apps, mut schedules) = (self.state.apps.clone(), Vec::new());
        self.replay(by, |replay, _| replay.pause_all(PAUSE_REASON))?;
        for (name, app) in apps.apps() {
            let mut names = BTreeSet::new();
            for (schedule, row) in app.schedules.rows_from("").filter(|(_, row)| !row.is_paused()) {
                let control =
                    ScheduleControl { app: name.clone(), schedule: schedule.clone(), action: ScheduleAction::Pause };
                self.apply_to_apps(0, &Command::Schedule(Box::new(control)))?;
                if row.client.is_some() {
                    let table = schedule_states::table(&mut self.state.apps, name).map_err(Rejection::Refused)?;
                    table.change(schedule, |row| row.is_paused_by_restore = true);
                }
                names.insert(if row.client.is_some() { "" } else { schedule.as_str() });
            }
            schedules.extend(names.into_iter().map(|schedule| (name.clone(), schedule.to_owned())));
        }
        // Resuming the others would also accept whatever their own pauses ask, or lift the pause that an ancestor shares with them.
        let label = |session: &mut SessionHead| {
            session.labels.insert(PAUSED_BY_RESTORE_LABEL.to_owned(), saved_at.to_owned());
        };
        self.state.apps.change_all(|session| !session.lifecycle.is_halted(), label);
        // A timeout overrides a pause, and would compensate a session that has completed since the backup.
        let when = (self.state.level, self.app_time());
        postponement::suspend_timeouts(&mut self.state.apps, &mut self.index, when);
        for session in apps.sessions() {
            let (id, reason) = (session.id.clone(), PAUSE_REASON.to_owned());
            self.apply_to_apps(0, &Command::Control { id, action: Action::Pause, reason })?;
        }
        Ok(schedules)
    }

    /// Labels every unfinished session of an app with `saved_at`, the time of this state, and says so in its log and timeline.
    pub fn mark_restored(&mut self, saved_at: &str) {
        let when = (self.state.level, self.app_time());
        operations::mark_restored(&mut self.state.apps, &mut self.index, when, saved_at);
    }

    /// Makes this the state of a new cluster, which node `by` bootstraps. `key` must be random and secret. Returns the effects on the
    /// history, to which a session that fails here may move an older one.
    pub fn restore_into_new_cluster(&mut self, by: NodeId, key: &[u8; 32]) -> Vec<Effect> {
        // Declare all agents lost before updating any session, so that no role moves to an agent that is declared lost next.
        let old: BTreeSet<AgentId> = self.state.agents.keys().chain(self.legacy.index.homes.keys()).cloned().collect();
        for agent in &old {
            self.give_up(agent);
        }
        while self.is_behind() {
            if let Err(rejection) = self.catch_up(by) {
                unreachable!("sessions of the state are known: {rejection}");
            }
        }
        // No agent is attached, so the directives are discarded.
        drop(self.legacy.take_replayed());
        // The new cluster has directories of its own, and has written to none of them yet.
        self.state.apps.history.stored.iter_mut().for_each(|index| index.used_stores.clear());
        self.state.deployments.renew_secrets(key);
        std::mem::take(&mut self.effects)
    }
}
