//! The state that all roles of a session share, such as the message channels, the ledger of calls and the queue of records for the leader.

use rekindle_model::session::absence::AwaitedRoles;

use super::Checkpointer;
use crate::channels::Channels;
use crate::interactions::{CallLog, Inbox, Permits};
use crate::journal::Reporter;

/// A handler borrows only the stores that it uses. Cuts and commits rewrite most of them together, and so borrow the group.
#[derive(Debug)]
pub(crate) struct Stores {
    pub(crate) reporter: Reporter,
    pub(crate) channels: Channels,
    pub(crate) calls: CallLog,
    pub(crate) inbox: Inbox,
    pub(crate) permits: Permits,
    pub(crate) checkpointer: Checkpointer,
    /// The awaited roles that the cluster has been told. `None` for a trial, and for a session that needs all its workers.
    pub(crate) awaited: Option<AwaitedRoles>,
}
