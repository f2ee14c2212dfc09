//! Decides which messages can be delivered again after a rollback, which limits where a recovery line can lie.

use crate::counts::Counts;
use crate::recovery::channels::{Ledger, QueriedRole, role_id};
use crate::recovery::policy::{FailureKind, Retention};
use crate::recovery::run::{Lost, RoleRun, Run};

/// Whether message `index` of the channel can be delivered again whatever the cut is.
pub(super) fn kept(run: &Run<'_>, from: usize, to: usize, index: usize) -> bool {
    let (sender, receiver) = (run.roles[from].as_ref(), run.roles[to].as_ref());
    let at_receiver =
        |gone| index as u64 > lost_through(receiver, from, |lost| &lost.received) && !failed(receiver, gone);
    let at_sender = |gone| index as u64 > lost_through(sender, to, |lost| &lost.sent) && !failed(sender, gone);
    match run.retention {
        Retention::Volatile => false,
        Retention::Retained => at_receiver(FailureKind::Supervisor),
        Retention::Durable => at_receiver(FailureKind::Host) || at_sender(FailureKind::Host),
    }
}

/// Whether an earlier failure removed message `index` of the channel from its receiver's store.
pub(super) fn lost_earlier(run: &Run<'_>, from: usize, to: usize, index: usize) -> bool {
    index as u64 <= lost_through(run.roles[to].as_ref(), from, |lost| &lost.received)
}

/// Whether message `index` of the channel, in transit at the ledger's cut, can be delivered there.
pub(super) fn available(run: &Run<'_>, ledger: &Ledger<'_>, from: usize, to: usize, index: usize) -> bool {
    if run.retention != Retention::Volatile {
        return kept(run, from, to, index);
    }
    // A mailbox lives as long as its worker, and holds the messages that the worker has not received. If the cut leaves
    // the receiver at the end of its history, a message in transit is still in its mailbox.
    ledger.role(to).is_none_or(|to| to.run.failed.is_none() && to.position == to.events.len())
}

/// The messages that a role's agent no longer holds once the session resumes at the ledger's cut.
pub(super) fn lost_after(run: &Run<'_>, ledger: &Ledger<'_>, queried: &QueriedRole<'_>) -> Lost {
    let at = (&ledger.sent(queried), &ledger.received(queried));
    queried.run.lost.after(run.retention, queried.run.failed, at).since(&queried.run.history.base)
}

impl Lost {
    /// The messages lost by a role that resumes with these `sent` and `received` counts, given its failure, if any.
    #[must_use]
    pub fn after(
        &self,
        retention: Retention,
        failed: Option<FailureKind>,
        (sent, received): (&Counts, &Counts),
    ) -> Self {
        let gone = |kind| failed.is_some_and(|failure| failure >= kind);
        let (memory, disk) = (gone(FailureKind::Supervisor), gone(FailureKind::Host));
        match retention {
            Retention::Volatile => Lost::default(),
            Retention::Retained => Lost { sent: Counts::default(), received: below(received, &self.received, memory) },
            Retention::Durable => {
                Lost { sent: below(sent, &self.sent, disk), received: below(received, &self.received, disk) }
            }
        }
    }
}

/// The lost messages up to `counts`: all of them if the store is gone, otherwise those lost before. Messages past the
/// cut are sent and stored again.
fn below(counts: &Counts, before: &Counts, gone: bool) -> Counts {
    if gone { counts.clone() } else { counts.iter().map(|(peer, count)| (peer, count.min(before.get(peer)))).collect() }
}

/// Whether a role failed with this kind or a more severe one.
fn failed(role: Option<&RoleRun>, kind: FailureKind) -> bool {
    role.and_then(|role| role.failed).is_some_and(|failure| failure >= kind)
}

fn lost_through(role: Option<&RoleRun>, peer: usize, list: impl Fn(&Lost) -> &Counts) -> u64 {
    role.map_or(0, |role| list(&role.lost).get(role_id(peer)))
}
