//! Compares the replicated journals, and the frames that restart roles, with what the whole [`Log`] implies.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::Assignment;
use rekindle_model::ids::Epoch;
use rekindle_model::journal::Journal;
use rekindle_model::report::{Record, Report};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde::de::IgnoredAny;

use super::log::{Cut, Log, MessageId, position};
use super::player::State;
use crate::jobs::run::{SESSION, Seen};
use crate::world::{Cluster, id};

#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// States of the journals that were compared, one after each report.
    pub(super) stable_cuts: usize,
    pub(super) stored_messages: usize,
    /// Recovery lines that were found by enumeration, one for each new assignment.
    pub(super) lines: usize,
    pub(super) lines_with_stored_messages: usize,
    pub(super) lines_with_hidden_rounds: usize,
    pub(super) lines_too_large_to_enumerate: usize,
    /// Restart positions that were compared: after a new assignment, and after the failure of a worker.
    pub(super) restarts_together: usize,
    pub(super) restarts_alone: usize,
    /// Runs that were terminated, because their protocol has no end after a crash.
    pub(super) endless_runs: usize,
}

pub(super) struct Observer<'a> {
    network: &'a Network,
    coverage: &'a mut Coverage,
    log: Log<'a>,
    epoch: Epoch,
    /// The stable cut: each role's last checkpoint in the log, with its state.
    checkpoints: Cut,
    states: Vec<Vec<u8>>,
    /// Messages stored for a checkpoint that is in a later report.
    early: BTreeSet<MessageId>,
    /// How far each role has got in this assignment: the recovery line, or the frames since then.
    reached: Cut,
    started: BTreeSet<RoleId>,
    restored: BTreeMap<InstanceId, Vec<u8>>,
    /// The instances whose frames count, with their sends and receives so far.
    instances: BTreeMap<InstanceId, (RoleId, usize)>,
}

fn require<T: PartialEq + std::fmt::Debug>(what: &str, found: &T, expected: &T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what}: found {found:?}, expected {expected:?}")) }
}

fn stored(journals: &[Journal]) -> impl Iterator<Item = (MessageId, &str)> {
    (0..).map(RoleId).zip(journals).flat_map(|(to, journal)| {
        journal.stored.iter().map(move |it| ((it.from, to, it.index), it.message.label.as_str()))
    })
}

/// Nothing is kept for a role that never runs again.
fn is_for_live_role(journals: &[Journal], (_, to, _): MessageId) -> bool {
    journals[to.index()].checkpoint.as_ref().is_none_or(|checkpoint| !checkpoint.progress.down)
}

impl<'a> Observer<'a> {
    pub(super) fn new(network: &'a Network, coverage: &'a mut Coverage) -> Self {
        let (log, epoch, states) = (Log::new(network), Epoch(1), vec![Vec::new(); network.roles.len()]);
        let (checkpoints, reached) = (log.ends(), log.ends());
        let (early, started, restored, instances) = Default::default();
        Observer { network, coverage, log, epoch, checkpoints, states, early, reached, started, restored, instances }
    }

    pub(super) fn observe(&mut self, cluster: &Cluster, seen: Vec<Seen>) -> Result<(), String> {
        let session = cluster.machine.state().apps().find_loaded(&id(SESSION)).expect("it is unfinished");
        for seen in seen {
            match seen {
                Seen::Committed(report) => {
                    self.append(&report)?;
                    self.compare_journals(&Assignment::from(session).journals)?;
                }
                Seen::Written(frame) => self.written(frame)?,
                Seen::Read(instance, FromWorker::Send { .. }) => self.count_event(instance),
                Seen::Read(..) => {}
            }
        }
        if session.placement.epoch > self.epoch {
            self.epoch = session.placement.epoch;
            self.reassign(&Assignment::from(session).journals)?;
        }
        Ok(())
    }

    fn append(&mut self, report: &Report) -> Result<(), String> {
        for record in &report.records {
            match record {
                Record::Event { role, event } => self.log.append(*role, event),
                Record::Checkpoint { role, checkpoint } if self.log.agrees_with(*role, &checkpoint.progress) => {
                    self.checkpoints[role.index()] = position(checkpoint.progress.position);
                    self.states[role.index()] = checkpoint.state.data.to_vec();
                }
                Record::Checkpoint { .. } => return Err(format!("{record:?} differs from the events before it")),
                Record::Recovery(recovery) if recovery.cause.contains("was stopped") => {
                    return Err(recovery.cause.clone());
                }
                _ => {}
            }
        }
        self.early.extend(report.records.iter().rev().map_while(|record| match record {
            Record::Store { to, message } => Some((message.from, *to, message.index)),
            _ => None,
        }));
        Ok(())
    }

    fn compare_journals(&mut self, journals: &[Journal]) -> Result<(), String> {
        let base = |journal: &Journal| journal.checkpoint.as_ref().map_or(0, |it| position(it.progress.position));
        require("the stable cut", &journals.iter().map(base).collect(), &self.checkpoints)?;
        let ends = journals.iter().map(|journal| base(journal) + journal.events.len()).collect();
        require("the ends of the journals", &ends, &self.log.ends())?;

        let needed = self.log.to_store(&self.checkpoints);
        let counts = |id: &MessageId| is_for_live_role(journals, *id);
        let expected: Vec<_> = needed.iter().copied().filter(counts).map(|id| (id, self.log.label(id))).collect();
        let is_early = |id: &MessageId| self.early.contains(id) && !needed.contains(id);
        let mut found: Vec<_> = stored(journals).filter(|(id, _)| counts(id) && !is_early(id)).collect();
        found.sort_unstable();
        self.coverage.stable_cuts += 1;
        self.coverage.stored_messages += found.len();
        require("the stored messages", &found, &expected)
    }

    /// Handles a new assignment: the agent's in-memory state is lost, but no committed event may be lost.
    fn reassign(&mut self, journals: &[Journal]) -> Result<(), String> {
        (self.started, self.restored, self.instances) = Default::default();
        self.reached = self.log.ends();
        let stored: BTreeSet<_> = stored(journals).map(|(id, _)| id).collect();
        let exists = |id| stored.contains(&id) || !is_for_live_role(journals, id);
        let Some(line) = self.log.recovery_line(&self.checkpoints, exists) else {
            self.coverage.lines_too_large_to_enumerate += 1;
            return Ok(());
        };
        self.coverage.lines += 1;
        self.coverage.lines_with_stored_messages += usize::from(!stored.is_empty());
        self.coverage.lines_with_hidden_rounds += usize::from(self.log.hides_after(&self.checkpoints));
        require("the recovery line", &self.reached, &line)
    }

    fn written(&mut self, Frame { instance, header, body }: Frame<ToWorker>) -> Result<(), String> {
        match header {
            ToWorker::Restore { .. } => drop(self.restored.insert(instance, body.to_vec())),
            ToWorker::Start { role, recovery, .. } => {
                let role = self.network.role(&role).expect("a role");
                return self.start(instance, role, recovery.map(|restart| restart.replay));
            }
            ToWorker::Message { .. } => self.count_event(instance),
            ToWorker::Abort { .. } => drop(self.instances.remove(&instance)),
            _ => {}
        }
        Ok(())
    }

    /// `replay` is the number of events that the instance has to repeat, if the agent states it.
    fn start(&mut self, instance: InstanceId, role: RoleId, replay: Option<usize>) -> Result<(), String> {
        let (at, restored) = (role.index(), self.restored.remove(&instance).unwrap_or_default());
        let state = serde_json::from_slice::<(State, IgnoredAny)>(&restored);
        let events = state.map_or(0, |(state, _)| position(state.events));
        self.instances.insert(instance, (role, events));
        let is_first = self.started.insert(role);
        if is_first {
            require("the restored state", &restored, &self.states[at])?;
        }
        // Frames do not show the branches that the runtime takes.
        let counts_its_events = self.network.roles[at].nodes.iter().all(|node| node.fallbacks.is_empty());
        let Some(replay) = replay.filter(|_| is_first || counts_its_events) else { return Ok(()) };
        *if is_first { &mut self.coverage.restarts_together } else { &mut self.coverage.restarts_alone } += 1;
        let base = if counts_its_events { events } else { self.checkpoints[at] };
        require("the restart position", &(role, base + replay), &(role, self.reached[at]))
    }

    fn count_event(&mut self, instance: InstanceId) {
        if let Some((role, events)) = self.instances.get_mut(&instance) {
            *events += 1;
            self.reached[role.index()] = self.reached[role.index()].max(*events);
        }
    }
}
