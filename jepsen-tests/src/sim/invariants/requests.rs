//! No request is executed twice: a retry gets the same reply and has no effect.

use std::collections::BTreeMap;

use rekindle_model::ids::RequestId;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_state::entry::Entry;
use rekindle_statemachine::Applied;

use super::broken;

pub(crate) const NAME: &str = "requests";

/// The replies given so far.
#[derive(Default)]
pub(crate) struct Requests {
    given: BTreeMap<RequestId, EntryReply>,
    /// The number of duplicate requests.
    pub(crate) repeated: u64,
}

impl Requests {
    pub(crate) fn check(&mut self, entry: &Entry, applied: &Applied) {
        let Some(request) = entry.request else { return };
        let Some(first) = self.given.get(&request) else {
            // A rejected app command changes nothing, so its reply is not cached and a retry is evaluated again.
            if !matches!(applied.reply, EntryReply::Rejected(Rejection::Refused(_))) {
                self.given.insert(request, applied.reply.clone());
            }
            return;
        };
        self.repeated += 1;
        if *first != applied.reply || !applied.lease_effects.is_empty() || !applied.effects.is_empty() {
            let (command, again) = (&entry.command, &applied.reply);
            broken(NAME, format!("the same request returned {first:?}, then {again:?}: {command:?}"));
        }
    }
}
