//! The stored layout of a token's permissions.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::extension::Head;
use crate::cluster::access::Access;

/// The fields of [`Access`] since feature level 6.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct AccessExtension {
    apps: String,
}

impl Serialize for Access {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.permission, Head::of(self.sessions.as_str(), &AccessExtension { apps: self.apps.clone() })).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Access {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (permission, Head::<String, AccessExtension>(sessions, extension)) = Deserialize::deserialize(from)?;
        Ok(Access { permission, sessions, apps: extension.unwrap_or_default().apps })
    }
}
