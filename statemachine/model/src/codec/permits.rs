//! Encodes a step's permit to run under rate or concurrency limits. One with a single limit and no cost has only the fields of level 6.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::extension::is_set;
use crate::interactions::permits::{Need, Permit, Stage, StepLimit};

#[derive(Serialize, Deserialize)]
struct Stored {
    role: RoleId,
    attempt: String,
    /// That of its first need.
    limit: StepLimit,
    number: u64,
    since: u64,
    turn: u64,
    stage: Stage,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    needs: Vec<Need>,
    #[serde(default, skip_serializing_if = "is_unset")]
    reserved: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start_allowance_ms: Option<u64>,
}

fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    !is_set(value)
}

impl Serialize for Permit {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Permit { role, attempt, mut needs, reserved, number, since, turn, stage, start_allowance_ms } =
            self.clone();
        let limit = needs.first().ok_or_else(|| ser::Error::custom("a permit has no limit"))?.limit.clone();
        if needs == [Need::plain(limit.clone())] {
            needs.clear();
        }
        Stored { role, attempt, limit, number, since, turn, stage, needs, reserved, start_allowance_ms }.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Permit {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Stored { role, attempt, limit, number, since, turn, stage, needs, reserved, start_allowance_ms } =
            Stored::deserialize(from)?;
        let needs = if needs.is_empty() { vec![Need::plain(limit)] } else { needs };
        if reserved >= needs.len() {
            return Err(de::Error::custom("a waiting permit has reserved all of its limits"));
        }
        Ok(Permit { role, attempt, needs, reserved, number, since, turn, stage, start_allowance_ms })
    }
}
