//! The layout of a session's notices between nodes and agents. It dates from before permits, so their grants follow the fired timers.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::apps::model::FiredTimer;
use crate::apps::model::interactions::permits::Grant;
use crate::apps::views::directive::Notices;
use crate::ids::EntryTime;

const GRANT_KEY: &str = "@permit/";

fn encode_grant(Grant { role, attempt, number }: &Grant) -> (RoleId, FiredTimer) {
    (*role, FiredTimer { key: format!("{GRANT_KEY}{number}/{attempt}"), time: EntryTime::default(), outcome: None })
}

fn decode_grant((role, timer): &(RoleId, FiredTimer)) -> Option<Grant> {
    let (number, attempt) = timer.key.strip_prefix(GRANT_KEY)?.split_once('/')?;
    Some(Grant { role: *role, attempt: attempt.to_owned(), number: number.parse().ok()? })
}

impl Serialize for Notices {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Notices { version, stop, cuts_replay, pause, fired, grants, signals, reshape, layout } = self;
        let grants: Vec<_> = grants.iter().map(encode_grant).collect();
        let fired: Vec<_> = fired.iter().chain(&grants).collect();
        (version, stop, cuts_replay, pause, fired, signals, reshape, layout).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Notices {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (version, stop, cuts_replay, pause, fired, signals, reshape, layout) =
            Deserialize::deserialize(deserializer)?;
        let mut notices =
            Notices { version, stop, cuts_replay, pause, fired, grants: Vec::new(), signals, reshape, layout };
        notices.grants = notices.fired.iter().filter_map(decode_grant).collect();
        notices.fired.retain(|entry| decode_grant(entry).is_none());
        Ok(notices)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::bytes;

    #[test]
    fn a_grant_has_the_bytes_of_level_6() {
        let timer = FiredTimer { key: "t".to_owned(), time: EntryTime(5), outcome: None };
        let grant = Grant { role: RoleId(1), attempt: "a/1".to_owned(), number: 3 };
        let notices =
            Notices { version: 9, fired: vec![(RoleId(0), timer)], grants: vec![grant], ..Notices::default() };
        let encoded = b"\x09\0\0\0\x02\0\x01t\x05\0\x01\x0d@permit/3/a/1\0\0\0\0\0";
        assert_eq!(bytes::encode(&notices), encoded);
        assert_eq!(bytes::decode::<Notices>(encoded).ok(), Some(notices));
    }
}
