//! The stored layout of a token's permissions.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::extension::Head;
use crate::cluster::access::Access;

/// The fields of [`Access`] since feature level 6.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct AccessExtension {
    apps: String,
    /// From level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<BTreeSet<String>>,
    /// From level 8.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    only_serves: bool,
    /// From level 10.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    hides_values: bool,
    /// From level 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

impl Serialize for Access {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Access { permission, sessions, apps, worker, only_serves, hides_values, expires_at_ms } = self.clone();
        let extension = AccessExtension { apps, worker, only_serves, hides_values, expires_at_ms };
        (permission, Head::of(sessions.as_str(), &extension)).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Access {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (permission, Head::<String, AccessExtension>(sessions, extension)) = Deserialize::deserialize(from)?;
        let AccessExtension { apps, worker, only_serves, hides_values, expires_at_ms } = extension.unwrap_or_default();
        Ok(Access { permission, sessions, apps, worker, only_serves, hides_values, expires_at_ms })
    }
}
