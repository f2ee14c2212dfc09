//! Encodes the notices that tell a session's agent of events such as fired timers.
//!
//! The layout of level 6 has a flag for a pause. From level 13 on, a second bit of that byte announces an extension with named fields.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::{self, Deserializer, SeqAccess, Visitor};
use serde::ser::{SerializeTuple, Serializer};
use serde::{Deserialize, Serialize};

use super::extension::Head;
use crate::directive::Notices;
use crate::encoding::tagged::next;
use crate::interactions::outgoing_signals::Receipt;
use crate::interactions::permits::Grant;
use crate::session::placement::CheckpointRequest;

const PAUSE: u8 = 1;
const EXTENDED: u8 = 2;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Extension<'a> {
    grants: Cow<'a, [Grant]>,
    receipts: Cow<'a, BTreeMap<u64, Receipt>>,
    requests: Cow<'a, [u64]>,
    checkpoint: Cow<'a, Option<Box<CheckpointRequest>>>,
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
        let extension = Extension {
            grants: grants.into(),
            receipts: Cow::Borrowed(receipts),
            requests: requests.into(),
            checkpoint: Cow::Borrowed(checkpoint),
        };
        let is_extended = extension != Extension::default();
        let flags = if *pause { PAUSE } else { 0 } | if is_extended { EXTENDED } else { 0 };
        let mut parts = serializer.serialize_tuple(1 + usize::from(is_extended))?;
        parts.serialize_element(&(version, stop, cuts_replay, flags, fired, signals, reshape, layout))?;
        if is_extended {
            parts.serialize_element(&Head("", Some(&extension)))?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Notices {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, Parts)
    }
}

struct Parts;

impl<'de> Visitor<'de> for Parts {
    type Value = Notices;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("notices")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Notices, A::Error> {
        let (version, stop, cuts_replay, flags, fired, signals, reshape, layout): (_, _, _, u8, _, _, _, _) =
            next(&mut parts)?;
        if flags > PAUSE | EXTENDED {
            return Err(de::Error::custom("the notices have an unknown flag"));
        }
        let pause = flags & PAUSE != 0;
        let mut notices =
            Notices { version, stop, cuts_replay, pause, fired, signals, reshape, layout, ..Notices::default() };
        if flags & EXTENDED == 0 {
            notices.take_from_timers();
            return Ok(notices);
        }
        let Head::<String, Extension<'static>>(_, extension) = next(&mut parts)?;
        let Extension { grants, receipts, requests, checkpoint } = extension.unwrap_or_default();
        Ok(Notices {
            grants: grants.into_owned(),
            receipts: receipts.into_owned(),
            requests: requests.into_owned(),
            checkpoint: checkpoint.into_owned(),
            ..notices
        })
    }
}

#[cfg(test)]
mod tests {
    use rekindle_protocol::image::RoleId;

    use super::*;
    use crate::cluster::features::Level;
    use crate::directive::ToAgent;
    use crate::encoding::bytes;
    use crate::ids::{EntryTime, Epoch, Generation};
    use crate::journal::FiredTimer;
    use crate::reply::Refusal;

    fn encoded_at(level: u32, notices: &Notices) -> Vec<u8> {
        let mut directive = ToAgent::Notify { session: Generation(1), epoch: Epoch(1), notices: notices.clone() };
        directive.adapt_to(Level(level));
        let ToAgent::Notify { notices, .. } = directive else { unreachable!("the kind stays") };
        bytes::encode(&notices)
    }

    #[test]
    fn every_field_is_read_back_and_is_a_timer_only_below_level_13() {
        let grants = vec![Grant { role: RoleId(1), attempt: "a/1".to_owned(), number: 3, start_allowance_ms: Some(0) }];
        let receipts =
            BTreeMap::from([(4, Ok(2)), (9, Err(Refusal::QueueFull("full".to_owned()))), (10, Err(Refusal::Stale))]);
        let checkpoint = Some(Box::new(CheckpointRequest { number: 7, role: None, waits_for: vec!["a".to_owned()] }));
        let notices = Notices { pause: true, grants, receipts, checkpoint, requests: vec![2, 5], ..Notices::default() };
        for (level, has_timers) in [(12, true), (13, false)] {
            let encoded = encoded_at(level, &notices);
            assert_eq!(encoded.contains(&b'@'), has_timers, "at level {level}");
            let followed = [&encoded[..], &[7]].concat();
            assert_eq!(bytes::decode::<(Notices, u8)>(&followed), Ok((notices.clone(), 7)), "at level {level}");
        }
    }

    #[test]
    fn a_grant_has_the_bytes_of_level_6_at_level_12() {
        let timer = FiredTimer { key: "t".to_owned(), time: EntryTime(5), outcome: None };
        let grant = Grant { role: RoleId(1), attempt: "a/1".to_owned(), number: 3, start_allowance_ms: None };
        let notices =
            Notices { version: 9, fired: vec![(RoleId(0), timer)], grants: vec![grant], ..Notices::default() };
        let encoded = b"\x09\0\0\0\x02\0\x01t\x05\0\x01\x0d@permit/3/a/1\0\0\0\0\0";
        assert_eq!(encoded_at(12, &notices), encoded);
        assert_eq!(bytes::decode::<Notices>(encoded), Ok(notices));
    }
}
