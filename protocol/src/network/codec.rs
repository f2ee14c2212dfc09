//! Serializes and deserializes a compiled protocol, a [`Network`], for storage.
//!
//! Binary formats cannot gain a field, so the answers to the patches follow the name, as in `Review +legal -audit`. No protocol's name
//! has a space, and a network without patches has the bytes that it always had.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Family, Network, Participant};

#[derive(Serialize, Deserialize)]
#[serde(rename = "Network")]
struct Binary<'a> {
    name: Cow<'a, str>,
    roles: Cow<'a, [Participant]>,
    families: Cow<'a, [Family]>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Network")]
struct Readable<'a> {
    name: Cow<'a, str>,
    roles: Cow<'a, [Participant]>,
    families: Cow<'a, [Family]>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    patches: BTreeMap<String, bool>,
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut name = Cow::from(&self.name);
        let (roles, families) = (Cow::from(&self.roles), Cow::from(&self.families));
        if serializer.is_human_readable() {
            return Readable { name, roles, families, patches: self.patches.clone() }.serialize(serializer);
        }
        for (patch, is_on) in &self.patches {
            name.to_mut().extend([if *is_on { " +" } else { " -" }, patch]);
        }
        Binary { name, roles, families }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let Readable { name, roles, families, patches } = Readable::deserialize(deserializer)?;
            return Ok(Network { name: name.into(), roles: roles.into(), families: families.into(), patches });
        }
        let Binary { name, roles, families } = Binary::deserialize(deserializer)?;
        let (mut name, mut patches) = (name.into_owned(), BTreeMap::new());
        while let Some((rest, last)) = name.rsplit_once(' ')
            && let Some(patch) = last.strip_prefix(['+', '-'])
        {
            patches.insert(patch.to_owned(), last.starts_with('+'));
            name.truncate(rest.len());
        }
        Ok(Network { name, roles: roles.into(), families: families.into(), patches })
    }
}
