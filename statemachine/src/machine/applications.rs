//! Implements the state machine's methods for applications, such as finding what a node must read from its history store for a command.

use std::collections::{BTreeMap, BTreeSet};

use crate::apps::history::{Kind, Query};
use crate::apps::model::{AppCommand, RecordId};
use crate::apps::rules::context::ApplyContext;
use crate::apps::rules::lifecycle::postponement;
use crate::apps::rules::offloading;
use crate::apps::state::index::AppIndex;
use crate::apps::views::audit::Audit;
use crate::cluster::leases::{Host, Leases};
use crate::command::Command;
use crate::deployment::session::{Phase, Session};
use crate::ids::{EntryTime, Generation, SessionId};
use crate::limits;
use crate::machine::StateMachine;
use crate::machine::state::State;
use crate::reply::{AppReply, Outcome, Refusal, Rejection, Reply};
use crate::shared::{Shared, SharedMap};

/// A history entry stores the index into this list.
const OUTCOMES: [Outcome; 3] = [Outcome::Completed, Outcome::Failed, Outcome::Cancelled];

impl Command {
    /// The id whose presence in the history decides the command's result.
    pub(super) fn named_session(&self) -> Option<&SessionId> {
        match self {
            Command::StartSession { session, .. }
            | Command::StartSessionWithSteps { session, .. }
            | Command::DeleteSession { session, .. } => Some(session),
            Command::ImportSession { restore, .. } => Some(&restore.id),
            Command::App(command) => command.named_session(),
            _ => None,
        }
    }
}

impl StateMachine {
    /// What the leader must read from its history store for each command of a batch.
    pub fn queries<'a>(&self, commands: impl IntoIterator<Item = &'a Command>) -> Vec<Option<Query>> {
        let mut wakes = BTreeMap::new();
        let query = |command: &Command| {
            let of_apps = if let Command::App(command) = command { Some(command) } else { None };
            self.state.apps.query(command.named_session(), of_apps, &mut wakes)
        };
        commands.into_iter().map(query).collect()
    }

    /// The records that every node must read before it applies this command to this state.
    pub fn records_for(&self, command: &Command) -> Vec<RecordId> {
        self.needed_records(command, false)
    }

    /// The records that the command would need too, if they were not marked as lost.
    pub fn lost_records_for(&self, command: &Command) -> Vec<RecordId> {
        self.needed_records(command, true)
    }

    fn needed_records(&self, command: &Command, are_lost: bool) -> Vec<RecordId> {
        let of = |command: &AppCommand| {
            let needed = offloading::needed_by(&self.state.apps, command).into_iter();
            needed.filter(|session| session.past.is_lost() == are_lost).map(|session| session.past.record)
        };
        match command {
            Command::App(command) => of(command).collect(),
            Command::Batch { members } => {
                let records: BTreeSet<RecordId> = members.iter().flat_map(|(_, command)| of(command)).collect();
                records.into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Begins an audit of a history store against this state, whose last entry is at `index`.
    pub fn begin_audit(&self, index: u64) -> Audit {
        Audit::new(self.state.apps.clone(), self.state.sessions.keys(), index)
    }

    /// Adopts the totals of an audit that has checked every record.
    pub fn finish_audit(&mut self, audit: &Audit) {
        audit.correct(&mut self.state.apps.history);
    }

    pub fn app_index(&self) -> &AppIndex {
        &self.app_index
    }

    fn leases(&self) -> Leases<'_> {
        Leases { agents: &self.state.agents, duties: &self.state.duties }
    }

    pub fn holds_lease(&self, host: &Host) -> bool {
        self.leases().holds_lease(host)
    }

    /// Whether an agent may be given this application session, capacity aside.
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
            postponement::postpone_all(apps, &mut self.app_index, offset_ms.unsigned_abs());
        }
        apps.clock.set(offset_ms, *time, floor);
    }

    pub(super) fn apply_to_apps(&mut self, entry: u64, command: &AppCommand) -> Result<Reply, Rejection> {
        self.with_apps(entry, |context| context.apply(command))
    }

    pub(super) fn with_apps(
        &mut self,
        entry: u64,
        rule: impl FnOnce(&mut ApplyContext<'_>) -> Result<AppReply, Refusal>,
    ) -> Result<Reply, Rejection> {
        let State { agents, duties, sessions, apps, time, level, .. } = &mut self.state;
        let now = apps.clock.advance(*time);
        let leases = Leases { agents, duties };
        let is_reserved = &|id: &SessionId| sessions.contains_key(id);
        let (index, effects) = (&mut self.app_index, &mut self.app_effects);
        let mut context = ApplyContext { state: apps, index, effects, now, entry, leases, is_reserved, level: *level };
        rule(&mut context).map(Reply::App).map_err(Rejection::App)
    }

    /// Rejects the start of a session from a deployment file if its id belongs to an application or is in the history.
    pub(super) fn check_id_is_free(&self, id: &SessionId) -> Result<(), Rejection> {
        match self.state.apps.history().in_state(id).map(|finished| finished.kind) {
            Some(Kind::Deployment { outcome }) => {
                let outcome = OUTCOMES.get(usize::from(outcome)).copied().unwrap_or(Outcome::Failed);
                Err(Rejection::NameTaken { session: id.clone(), outcome, reason: None })
            }
            None if self.state.apps.find(id).is_none() => Ok(()),
            _ => Err(Rejection::App(Refusal::IdInUse(id.clone()))),
        }
    }

    /// Copies an ended session of a deployment file into the history, before it leaves memory.
    pub(super) fn archive(&mut self, id: &SessionId) {
        let Some(session) = self.state.sessions.get(id) else { return };
        let Phase::Ended { outcome, time, .. } = session.phase else { return };
        let Some(image) = self.state.protocols.get(&session.protocol) else { return };
        let mut copy = Session::clone(session);
        copy.orders.clear();
        let alone = State {
            time: self.state.time,
            level: self.state.level,
            protocols: SharedMap::from_iter([(session.protocol.clone(), image.clone())]),
            sessions: SharedMap::from_iter([(id.clone(), Shared::new(copy))]),
            ended: Shared::new([id.clone()].into()),
            ..State::default()
        };
        let outcome = (0..).zip(OUTCOMES).find_map(|(number, known)| (known == outcome).then_some(number));
        let name = (id, session.generation, outcome.unwrap_or_default());
        let expires = EntryTime(self.state.apps.clock.at(time).0.saturating_add(limits::KEEP_MS));
        self.state.apps.history.add_snapshot(name, alone.snapshot(), expires, &mut self.app_effects);
    }

    /// Deletes a session of a deployment file from the history, and returns whether it was there.
    pub(super) fn delete_archived(&mut self, id: &SessionId, named: Generation) -> bool {
        let found = self.state.apps.history().in_state(id).is_some_and(|finished| {
            matches!(finished.kind, Kind::Deployment { .. })
                && [Generation::UNNAMED, finished.generation].contains(&named)
        });
        if found {
            self.state.apps.history.delete(id, &mut self.app_effects);
        }
        found
    }
}
