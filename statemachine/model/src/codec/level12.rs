//! Converts notices and refusals to and from the forms that they have below feature level 13.
//!
//! An agent of that level gets permits, receipts and an operator's requests as further fired timers. That conversion can be deleted once
//! [`Level::LOWEST_SERVED`] is 13. Such an agent also leaves the reason for a refusal in the session's log, which stored entries still do.

use rekindle_protocol::image::RoleId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::features::{Feature, Level};
use crate::directive::{Notices, ToAgent};
use crate::encoding::bytes;
use crate::ids::{EntryTime, SessionId};
use crate::interactions::permits::Grant;
use crate::journal::{ChildOutcome, FiredTimer};
use crate::rollback::Change;
use crate::session::activity::Log;
use crate::session::lifecycle::Status;
use crate::session::rule_set::Rules;
use crate::values::payload::Payload;

const GRANT_KEY: &str = "@permit/";
const RECEIPTS_KEY: &str = "@receipts";
const REQUESTS_KEY: &str = "@requests";
const CHECKPOINT_KEY: &str = "@checkpoint";

/// The timer's time is 0 without a start allowance, and otherwise one more than the allowance.
fn encode_grant(Grant { role, attempt, number, start_allowance_ms }: &Grant) -> (RoleId, FiredTimer) {
    let time = EntryTime(start_allowance_ms.map_or(0, |ms| ms + 1));
    (*role, FiredTimer { key: format!("{GRANT_KEY}{number}/{attempt}"), time, outcome: None })
}

fn decode_grant((role, timer): &(RoleId, FiredTimer)) -> Option<Grant> {
    let (number, attempt) = timer.key.strip_prefix(GRANT_KEY)?.split_once('/')?;
    let start_allowance_ms = timer.time.0.checked_sub(1);
    Some(Grant { role: *role, attempt: attempt.to_owned(), number: number.parse().ok()?, start_allowance_ms })
}

fn encode_attachment(key: &str, value: &impl Serialize) -> (RoleId, FiredTimer) {
    let result = Payload { content_type: String::new(), data: bytes::encode(value).into() };
    let outcome = ChildOutcome { id: SessionId::default(), status: Status::Completed, reason: String::new(), result };
    (RoleId(0), FiredTimer { key: key.to_owned(), time: EntryTime::default(), outcome: Some(Box::new(outcome)) })
}

/// Removes the last entry if it is the attachment with this key.
fn take_attachment<T: DeserializeOwned>(key: &str, fired: &mut Vec<(RoleId, FiredTimer)>) -> Option<T> {
    let (_, timer) = fired.last()?;
    let outcome = timer.outcome.as_ref().filter(|it| timer.key == key && it.id.0.is_empty())?;
    let value = bytes::decode(&outcome.result.data).ok()?;
    fired.pop();
    Some(value)
}

impl Notices {
    fn move_into_timers(&mut self) {
        let Notices { fired, grants, receipts, requests, checkpoint, .. } = self;
        fired.extend(std::mem::take(grants).iter().map(encode_grant));
        if !receipts.is_empty() {
            fired.push(encode_attachment(RECEIPTS_KEY, &std::mem::take(receipts)));
        }
        if !requests.is_empty() {
            fired.push(encode_attachment(REQUESTS_KEY, &std::mem::take(requests)));
        }
        fired.extend(checkpoint.take().map(|request| encode_attachment(CHECKPOINT_KEY, &request)));
    }

    pub(super) fn take_from_timers(&mut self) {
        self.checkpoint = take_attachment(CHECKPOINT_KEY, &mut self.fired);
        self.requests = take_attachment(REQUESTS_KEY, &mut self.fired).unwrap_or_default();
        self.receipts = take_attachment(RECEIPTS_KEY, &mut self.fired).unwrap_or_default();
        self.grants = self.fired.iter().filter_map(decode_grant).collect();
        self.fired.retain(|entry| decode_grant(entry).is_none());
    }
}

impl ToAgent {
    /// Gives the directive the form that every agent of a cluster at this level can decode. Call it just before encoding.
    pub fn adapt_to(&mut self, level: Level) {
        if level.has(Feature::TypedNotices) {
            return;
        }
        match self {
            ToAgent::Assign(assignment) | ToAgent::Trial(assignment) => assignment.notices.move_into_timers(),
            ToAgent::Notify { notices, .. } => notices.move_into_timers(),
            _ => {}
        }
    }
}

impl Change {
    /// The refusal of the pending rewind, in the form that the session's rules allow. The agent has just logged the reason as an error.
    pub fn refusal(reason: String, rules: Rules) -> Self {
        if rules.refusal_reasons { Change::Refused { reason } } else { Change::RefusedInLog }
    }

    /// The reason, if this is a refusal in either form.
    pub fn refusal_reason(&self, log: &Log) -> Option<String> {
        match self {
            Change::Refused { reason } => Some(reason.clone()),
            Change::RefusedInLog => {
                let last = log.after(0).last().filter(|(_, line)| line.level == "error");
                Some(last.map_or_default(|(_, line)| line.text.clone()))
            }
            _ => None,
        }
    }
}
