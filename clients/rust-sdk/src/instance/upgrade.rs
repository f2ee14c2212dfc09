//! Decides which journal format a role follows. A journal from an earlier release keeps its rules until the next
//! checkpoint.

use super::{Instance, State};
use crate::edition::{self, Rules};

/// The agent reads it too. Its value is the number of the role's earlier calls of `checkpoint`.
const MEMO: &str = "edition/3";

/// Is called when the role starts, and at each call of `checkpoint`.
pub(crate) fn follow(instance: &Instance, state: &mut State) {
    if state.rules == Rules::CURRENT {
        return;
    }
    let calls = state.requests.progress.checkpoint_calls();
    if edition::writes_current_format() && may_change(instance, state) {
        state.memos.put(MEMO, calls.to_string(), true);
    }
    let since = state.memos.get(MEMO).and_then(|since| since.parse::<u64>().ok());
    if since.is_some_and(|since| calls >= since) {
        state.rules = Rules::CURRENT;
    }
}

fn may_change(instance: &Instance, state: &State) -> bool {
    // A stop treats the role's children by the edition that the cluster has stored.
    let is_quiet = !state.awaits_timer() && !state.children.is_awaited() && state.stop.cleanups == 0;
    let is_behind = state.requests.backlog.is_outstanding(state.requests.progress.round());
    is_quiet && !is_behind && !state.is_stopping() && !instance.start.stopping
}
