//! Passes the commands of apps and sessions to their rules, and finds what a node must read from its history store for each.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::leases::{Host, Leases};
use rekindle_model::command::Command;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::session::offloaded::RecordId;
use rekindle_state::State;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::Query;
use rekindle_state::tables::index::Index;

use crate::StateMachine;
use crate::rules::context::ApplyContext;
use crate::rules::lifecycle::postponement;
use crate::rules::offloading;
use crate::views::audit::Audit;

impl StateMachine {
    /// What the leader must read from its history store for each command of a batch.
    pub fn queries<'a>(&self, commands: impl IntoIterator<Item = &'a EntryCommand>) -> Vec<Option<Query>> {
        let mut wakes = BTreeMap::new();
        let query = |command: &EntryCommand| {
            let of_apps = if let EntryCommand::Engine(command) = command { Some(command) } else { None };
            self.state.apps.query(command.named_session(), of_apps, &mut wakes)
        };
        commands.into_iter().map(query).collect()
    }

    /// The records that every node must read before it applies this command to this state.
    pub fn records_for(&self, command: &EntryCommand) -> Vec<RecordId> {
        self.needed_records(command, false)
    }

    /// The records that the command would need too, if they were not marked as lost.
    pub fn lost_records_for(&self, command: &EntryCommand) -> Vec<RecordId> {
        self.needed_records(command, true)
    }

    fn needed_records(&self, command: &EntryCommand, are_lost: bool) -> Vec<RecordId> {
        let of = |command: &Command| {
            let needed = offloading::needed_by(&self.state.apps, command).into_iter();
            needed.filter(|session| session.past.is_lost() == are_lost).map(|session| session.past.record)
        };
        match command {
            EntryCommand::Engine(command) => of(command).collect(),
            EntryCommand::Batch { members } => {
                let records: BTreeSet<RecordId> = members.iter().flat_map(|(_, command)| of(command)).collect();
                records.into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Begins an audit of a history store against this state, whose last entry is at `index`.
    pub fn begin_audit(&self, index: u64) -> Audit {
        Audit::new(self.state.apps.clone(), self.state.deployments.sessions.keys(), index)
    }

    /// Adopts the totals of an audit that has checked every record.
    pub fn finish_audit(&mut self, audit: &Audit) {
        audit.correct(&mut self.state.apps.history);
    }

    pub fn index(&self) -> &Index {
        &self.index
    }

    fn leases(&self) -> Leases<'_> {
        Leases { agents: &self.state.agents, duties: &self.state.duties }
    }

    pub fn holds_lease(&self, host: &Host) -> bool {
        self.leases().holds_lease(host)
    }

    /// Whether an agent may be given this session, capacity aside.
    pub fn accepts(&self, host: &Host, session: &SessionId) -> bool {
        self.leases().accepts(host, session)
    }

    /// The time of applications at the last entry.
    pub fn app_time(&self) -> EntryTime {
        self.state.apps.clock.at(self.state.time)
    }

    /// The latest time that an application may have seen, below which their clock cannot be set.
    pub fn app_time_floor(&self) -> EntryTime {
        let apps = &self.state.apps;
        let is_unused = apps.apps().next().is_none() && apps.history.count() == 0;
        apps.clock.latest().unwrap_or(if is_unused { EntryTime(0) } else { self.state.time })
    }

    pub(super) fn set_clock(&mut self, offset_ms: i64) {
        let floor = self.app_time_floor();
        let State { apps, time, .. } = &mut self.state;
        if apps.clock.offset_ms().is_none() && offset_ms > 0 {
            postponement::postpone_all(apps, &mut self.index, offset_ms.unsigned_abs());
        }
        apps.clock.set(offset_ms, *time, floor);
    }

    pub(super) fn apply_to_apps(&mut self, entry: u64, command: &Command) -> Result<EntryReply, Rejection> {
        self.with_apps(entry, |context| context.apply(command))
    }

    pub(super) fn with_apps(
        &mut self,
        entry: u64,
        rule: impl FnOnce(&mut ApplyContext<'_>) -> Result<Reply, Refusal>,
    ) -> Result<EntryReply, Rejection> {
        let State { agents, duties, deployments, apps, time, level, .. } = &mut self.state;
        let now = apps.clock.advance(*time);
        let leases = Leases { agents, duties };
        let is_reserved = &|id: &SessionId| deployments.sessions.contains_key(id);
        let (index, effects) = (&mut self.index, &mut self.effects);
        let mut context = ApplyContext { state: apps, index, effects, now, entry, leases, is_reserved, level: *level };
        rule(&mut context).map(EntryReply::Engine).map_err(Rejection::Refused)
    }
}
