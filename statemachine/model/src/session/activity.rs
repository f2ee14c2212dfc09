//! Defines the bounded record of a session's past steps, branches, recoveries, worker deaths and log lines.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Trigger;
use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;
use crate::journal::{LogLine, Recovery};
use crate::limits;
use crate::session::absence::Rests;
use crate::session::steps::{Reruns, StepSummary};
use crate::session::timeline::Timeline;

/// A session's bounded record of its past.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Summaries of the steps before the roles' checkpoints.
    pub past_steps: Vec<StepSummary>,
    pub reruns: Reruns,
    pub branches: Vec<BranchSummary>,
    pub recoveries: Vec<Recovery>,
    pub recovered: u64,
    pub deaths: BTreeMap<RoleId, Deaths>,
    /// Those with which the session last left an agent.
    pub rests: Rests,
    pub log: Log,
    pub timeline: Timeline,
}

/// The deaths of attached workers in which a role was busy, since it last made progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deaths {
    pub count: u32,
    /// The role's highest position at the last one.
    pub position: u64,
    /// How many suspected sessions may run at once while this one does.
    pub concurrency: usize,
    /// The keys of the attempts whose worker was stopped because they outlasted their timeouts.
    pub timed_out: Vec<String>,
}

impl Activity {
    pub fn note_deaths(&mut self, role: RoleId, deaths: &Deaths) {
        self.deaths.remove(&role);
        self.deaths.extend((*deaths != Deaths::default()).then(|| (role, deaths.clone())));
    }

    pub fn note_branch(&mut self, branch: BranchSummary) {
        if self.branches.len() >= limits::SUMMARY_ENTRIES {
            self.branches.remove(0);
        }
        self.branches.push(branch);
    }

    pub fn note_recovery(&mut self, recovery: Recovery) {
        self.recovered += 1;
        if self.recoveries.iter_mut().rev().any(|earlier| earlier.absorb(&recovery)) {
            return;
        }
        if self.recoveries.len() >= limits::SUMMARY_ENTRIES {
            self.recoveries.remove(0);
        }
        self.recoveries.push(recovery);
    }
}

/// The most recent log lines of a session's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    count: u64,
    pub bytes: u64,
    lines: VecDeque<LogLine>,
}

impl Log {
    /// Returns by how much the log has grown.
    pub fn push(&mut self, line: LogLine) -> u64 {
        let before = self.bytes;
        self.count += 1;
        self.bytes += line.bytes() as u64;
        self.lines.push_back(line);
        while self.bytes > limits::LOG_BYTES as u64
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes = self.bytes.saturating_sub(oldest.bytes() as u64);
        }
        self.bytes.saturating_sub(before)
    }

    pub fn roles_mut(&mut self) -> impl Iterator<Item = &mut RoleId> {
        self.lines.iter_mut().map(|line| &mut line.role)
    }

    /// The lines after a number, with their numbers.
    pub fn after(&self, after: u64) -> impl Iterator<Item = (u64, &LogLine)> {
        let first = self.count.saturating_sub(self.lines.len() as u64) + 1;
        (first..).zip(&self.lines).filter(move |(number, _)| *number > after)
    }
}

/// A branch that the runtime took for a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BranchSummary {
    pub time: EntryTime,
    pub role: RoleId,
    pub trigger: Trigger,
    /// The number of the question that it closed.
    pub question: Option<u64>,
}
