//! Encodes the notices that tell a session's agent of events such as fired timers. The layout dates from before permits and outgoing
//! signals, so their grants and receipts, and requests to restart, move or checkpoint roles, are encoded as further fired timers.

use rekindle_protocol::image::RoleId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::apps::model::interactions::permits::Grant;
use crate::apps::model::{ChildOutcome, FiredTimer, Payload, Status};
use crate::apps::views::directive::Notices;
use crate::encoding::bytes;
use crate::ids::{EntryTime, SessionId};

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

impl Serialize for Notices {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Notices {
            version,
            stop,
            cuts_replay,
            pause,
            fired,
            grants,
            receipts,
            signals,
            requests,
            reshape,
            layout,
            checkpoint,
        } = self;
        let grants: Vec<_> = grants.iter().map(encode_grant).collect();
        let receipts = (!receipts.is_empty()).then(|| encode_attachment(RECEIPTS_KEY, receipts));
        let requests = (!requests.is_empty()).then(|| encode_attachment(REQUESTS_KEY, requests));
        let checkpoint = checkpoint.as_ref().map(|request| encode_attachment(CHECKPOINT_KEY, request));
        let fired: Vec<_> = fired.iter().chain(&grants).chain(&receipts).chain(&requests).chain(&checkpoint).collect();
        (version, stop, cuts_replay, pause, fired, signals, reshape, layout).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Notices {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (version, stop, cuts_replay, pause, fired, signals, reshape, layout) =
            Deserialize::deserialize(deserializer)?;
        let mut notices =
            Notices { version, stop, cuts_replay, pause, fired, signals, reshape, layout, ..Notices::default() };
        notices.checkpoint = take_attachment(CHECKPOINT_KEY, &mut notices.fired);
        notices.requests = take_attachment(REQUESTS_KEY, &mut notices.fired).unwrap_or_default();
        notices.receipts = take_attachment(RECEIPTS_KEY, &mut notices.fired).unwrap_or_default();
        notices.grants = notices.fired.iter().filter_map(decode_grant).collect();
        notices.fired.retain(|entry| decode_grant(entry).is_none());
        Ok(notices)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::apps::model::CheckpointRequest;
    use crate::reply::Refusal;

    #[test]
    fn receipts_and_requests_are_read_back_beside_grants() {
        let grants = vec![Grant { role: RoleId(1), attempt: "a/1".to_owned(), number: 3, start_allowance_ms: Some(0) }];
        let receipts = BTreeMap::from([(4, Ok(2)), (9, Err(Refusal::QueueFull("full".to_owned())))]);
        let checkpoint = Some(Box::new(CheckpointRequest { number: 7, role: None, waits_for: vec!["a".to_owned()] }));
        let notices = Notices { grants, receipts, checkpoint, requests: vec![2, 5], ..Notices::default() };
        assert_eq!(bytes::decode::<Notices>(&bytes::encode(&notices)).ok(), Some(notices));
    }

    #[test]
    fn a_grant_has_the_bytes_of_level_6() {
        let timer = FiredTimer { key: "t".to_owned(), time: EntryTime(5), outcome: None };
        let grant = Grant { role: RoleId(1), attempt: "a/1".to_owned(), number: 3, start_allowance_ms: None };
        let notices =
            Notices { version: 9, fired: vec![(RoleId(0), timer)], grants: vec![grant], ..Notices::default() };
        let encoded = b"\x09\0\0\0\x02\0\x01t\x05\0\x01\x0d@permit/3/a/1\0\0\0\0\0";
        assert_eq!(bytes::encode(&notices), encoded);
        assert_eq!(bytes::decode::<Notices>(encoded).ok(), Some(notices));
    }
}
