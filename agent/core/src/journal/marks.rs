//! Produces the *marks* that tell another agent, which runs one of the session's roles, the journal positions of that role's start and
//! checkpoints. With them, the role can keep running if the session's own agent is lost.

use std::collections::VecDeque;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::{Reporter, Ticket, Track};

/// A message from the home agent to the agent that runs an instance, which relates the instance's transcript to its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// Precedes the instance's frames. An instance that only runs compensations has no stamp.
    Started { role: RoleId, stamp: Option<Stamp> },
    /// The stamp of the instance's checkpoint with this number, counted from 1.
    Saved { number: u64, stamp: Stamp },
    /// The checkpoint with this number is durable.
    Stable { number: u64 },
}

/// A position in one version of a role's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub(crate) position: u64,
    /// The number of rollbacks of the session so far.
    pub(crate) rollbacks: u64,
    /// The number of branches that the runtime has taken for the role.
    pub(crate) branches: u64,
}

/// The marks of one instance.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// The number of checkpoints that the instance has taken.
    saved: u64,
    /// The number of branches that the runtime has taken for the role. It is constant, because such a branch ends the instance.
    branches: u64,
    /// The number and position of each checkpoint that is not committed.
    uncommitted: VecDeque<(u64, u64)>,
    /// The number of a committed checkpoint, which is durable with this ticket.
    committed: Option<(u64, Ticket)>,
    due: Vec<Mark>,
}

impl Marks {
    pub(crate) fn new(track: &Track, saved: u64) -> Self {
        Marks { saved, branches: track.branches_taken(), ..Marks::default() }
    }

    pub(crate) fn start(track: &Track, rollbacks: u64, only_compensates: bool) -> Self {
        let mut marks = Marks::new(track, 0);
        let stamp = (!only_compensates).then(|| marks.stamp(track, rollbacks));
        marks.due.push(Mark::Started { role: track.role, stamp });
        marks
    }

    fn stamp(&self, track: &Track, rollbacks: u64) -> Stamp {
        Stamp { position: track.progress.position, rollbacks, branches: self.branches }
    }

    pub(crate) fn note_checkpoint(&mut self, track: &Track, rollbacks: u64) {
        self.saved += 1;
        let stamp = self.stamp(track, rollbacks);
        self.uncommitted.pop_back_if(|(_, position)| *position == stamp.position);
        self.uncommitted.push_back((self.saved, stamp.position));
        self.due.push(Mark::Saved { number: self.saved, stamp });
    }

    pub(crate) fn take(&mut self, track: &Track, reporter: &Reporter) -> Vec<Mark> {
        let durable = self.committed.take_if(|(_, ticket)| reporter.is_durable(*ticket));
        self.due.extend(durable.map(|(number, _)| Mark::Stable { number }));
        let base = track.base().position;
        while self.committed.is_none()
            && let Some((number, position)) = self.uncommitted.pop_front_if(|(_, position)| *position <= base)
        {
            self.committed = (position == base).then(|| (number, reporter.last()));
        }
        std::mem::take(&mut self.due)
    }
}
