//! Computes the recovery line with a worklist: moves roles back until their positions form a valid cut, from which all can resume.

use std::collections::VecDeque;

use crate::mutants::Mutant;
use crate::recovery::availability::{available, lost_earlier};
use crate::recovery::channels::{Ledger, role_id};
use crate::recovery::points::Points;
use crate::recovery::run::{Cause, Run};

struct Fixpoint<'r, 'a> {
    run: &'r Run<'r>,
    ledger: &'r mut Ledger<'a>,
    points: &'r [Option<Points>],
    causes: Vec<Cause>,
    queue: VecDeque<usize>,
    queued: Vec<bool>,
}

/// Moves the ledger to the greatest valid cut. Returns the cause of each role's position.
pub(super) fn settle(run: &Run<'_>, ledger: &mut Ledger<'_>, points: &[Option<Points>]) -> Vec<Cause> {
    let causes = run.roles.iter().map(|role| match role {
        None => Cause::NotConcerned,
        Some(role) => match role.failed {
            None => Cause::NothingUndone,
            Some(kind) => Cause::Failed { kind, mode: role.mode },
        },
    });
    let roles = run.roles.len();
    let causes = causes.collect();
    let mut fixpoint = Fixpoint { run, ledger, points, causes, queue: (0..roles).collect(), queued: vec![true; roles] };
    fixpoint.start();
    while let Some(role) = fixpoint.queue.pop_front() {
        fixpoint.queued[role] = false;
        fixpoint.undo_orphans(role);
        fixpoint.undo_lost(role);
    }
    fixpoint.name_senders();
    fixpoint.causes
}

impl Fixpoint<'_, '_> {
    /// Moves every role to its latest recovery point.
    fn start(&mut self) {
        for (role, points) in self.points.iter().enumerate() {
            if let Some(points) = points {
                self.ledger.move_back(role, points.at_most(usize::MAX));
            }
        }
    }

    /// Moves back each peer that has received a message which `role` has not sent.
    fn undo_orphans(&mut self, role: usize) {
        for number in self.ledger.outgoing(role) {
            let channel = self.ledger.channel(number);
            let (to, index) = (channel.to, channel.sent + 1 + usize::from(Mutant::LineOffByOne.is_injected()));
            let Some(bound) = channel.receive(index).filter(|_| channel.received >= index) else { continue };
            let label = self.ledger.label(channel, index);
            let cause = Cause::Orphan { from: role_id(role), index: index as u64, label, sender_at: 0 };
            self.move_back(to, bound, cause);
        }
    }

    /// Moves back each peer whose message to `role` cannot be delivered again.
    ///
    /// A channel always loses a prefix of its messages, so checking the oldest one in transit is enough.
    fn undo_lost(&mut self, role: usize) {
        for number in self.ledger.incoming(role) {
            let channel = self.ledger.channel(number);
            let index = channel.received + 1;
            let from = channel.from;
            let Some(bound) = channel.send(index).filter(|_| channel.sent >= index) else { continue };
            if available(self.run, self.ledger, from, role, index) {
                continue;
            }
            let cause = Cause::Lost {
                to: role_id(role),
                index: index as u64,
                label: self.ledger.label(channel, index),
                receiver_failed: self.run.roles[role].as_ref().is_some_and(|to| to.failed.is_some()),
                consumed: channel.receive(index).is_some(),
                earlier: lost_earlier(self.run, from, role, index),
                retention: self.run.retention,
            };
            self.move_back(from, bound, cause);
        }
    }

    fn move_back(&mut self, role: usize, bound: usize, cause: Cause) {
        let target = self.points[role].as_ref().map_or(0, |points| points.at_most(bound));
        self.ledger.move_back(role, target);
        self.causes[role] = cause;
        if !self.queued[role] {
            self.queued[role] = true;
            self.queue.push_back(role);
        }
    }

    /// Updates each orphan cause with its sender's final position, which may have moved back further.
    fn name_senders(&mut self) {
        for cause in &mut self.causes {
            if let Cause::Orphan { from, sender_at, .. } = cause {
                *sender_at = self.ledger.role(from.index()).map_or(0, |sender| sender.absolute(sender.position));
            }
        }
    }
}
