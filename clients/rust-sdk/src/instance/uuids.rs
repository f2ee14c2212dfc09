//! Tells the agent where a role generates UUIDs, so that those after a rollback's or a fork's line get new values.

use super::lineage::Lineage;
use super::requests::Requests;
use crate::frames::{Start, ToAgent};

/// Reports the first new draw after each call, answer or checkpoint.
#[derive(Default)]
pub(crate) struct Uuids {
    /// The numbers of the role's calls and answers at the last report.
    moment: Option<(u64, usize)>,
    /// The renewal that this instance has begun past the line of a fork.
    forked: Option<(u64, String)>,
}

impl Uuids {
    /// The suffix of the text from which the UUID with this number derives.
    pub(crate) fn draw(&mut self, number: u64, start: &Start, requests: &mut Requests, lineage: &Lineage) -> String {
        let is_new = requests.progress.note_uuid(number);
        let ledger = &start.ledger;
        let moment = (requests.progress.calls(), lineage.answers);
        if is_new && self.moment.replace(moment) != Some(moment) {
            let is_own = ledger.uuids.borrowed.is_some_and(|last| number > last) && lineage.original(start).is_none();
            let forked = is_own && self.forked.is_none();
            if forked {
                self.forked = ledger.fork.as_ref().map(|fork| (number, fork.execution.clone()));
            }
            requests.port.write(ToAgent::Drawn { number, saved: false, forked });
        }
        let renewal = ledger.uuids.renewals.iter().chain(&self.forked).rfind(|(first, _)| *first <= number);
        renewal.map_or_default(|(_, execution)| format!("@{execution}"))
    }

    /// The draws just before a checkpoint precede a line at that checkpoint.
    pub(crate) fn pass_checkpoint(&mut self, requests: &Requests) {
        if self.moment.take().is_some_and(|(calls, _)| calls == requests.progress.calls()) {
            requests.port.write(ToAgent::Drawn { number: requests.progress.last_uuid(), saved: true, forked: false });
        }
    }
}
