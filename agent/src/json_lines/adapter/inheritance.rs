//! Reads the first checkpoint of a role that was imported from a deployment session of a release up to 0.8.0.
//!
//! The steps that the role had begun past that checkpoint are in no journal. Each later checkpoint keeps those that the
//! worker has not reached again, so they have no order and cause no discrepancy.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::import::{FILE_STATE, ImportedCheckpoint, SavedStep, StableRole};
use rekindle_model::values::payload::JSON;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Adapter, Output, Saved, json};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct InheritedSteps {
    results: BTreeMap<String, Box<RawValue>>,
    /// The keys of the steps that have begun and have no result.
    doubts: BTreeSet<String>,
}

impl InheritedSteps {
    pub(super) fn is_empty(&self) -> bool {
        self.results.is_empty() && self.doubts.is_empty()
    }

    pub(super) fn has_result(&self, key: &str) -> bool {
        self.results.contains_key(key)
    }

    pub(super) fn is_in_doubt(&self, key: &str) -> bool {
        self.doubts.contains(key)
    }

    /// Removes a step that the role has reached again, and returns its key with its result.
    pub(super) fn take(&mut self, key: &str) -> Option<(String, Box<RawValue>)> {
        self.results.remove_entry(key)
    }

    /// Removes a step whose result the journal has.
    pub(super) fn forget(&mut self, key: &str) {
        self.results.remove(key);
        self.doubts.remove(key);
    }
}

impl Adapter {
    pub(super) fn inherit(&mut self, body: &[u8]) -> Result<(), String> {
        let checkpoint = ImportedCheckpoint::decode(body);
        let ImportedCheckpoint { origin, place, role: StableRole { base, state, steps } } =
            checkpoint.map_err(|error| format!("has an imported checkpoint that cannot be read: {error}"))?;
        self.saved = Saved {
            events: base.position,
            sent: base.sent.sum(),
            borders: base.border,
            place: base.state,
            origin,
            ..Saved::default()
        };
        self.imported_place = Some(place);
        self.is_at_restored_point = true;
        for SavedStep { key, result } in steps {
            let inherited = &mut self.saved.steps.inherited;
            match result {
                Some(result) => _ = inherited.results.insert(key, json(JSON, &result, "a step result")?),
                None => _ = inherited.doubts.insert(key),
            }
        }
        match state {
            Some(state) if state.content_type == FILE_STATE => {
                self.has_file = true;
                self.out.outputs.push(Output::WriteFile(state.data));
            }
            Some(state) => self.saved.state = Some(json(&state.content_type, &state.data, "a checkpoint")?),
            None => {}
        }
        Ok(())
    }

    /// The generation that the worker sees. External systems may know its effects by the one from before the import.
    pub(super) fn generation(&self, session: &str, own: u64) -> u64 {
        let origin = self.saved.origin.as_ref().filter(|(id, _)| id.0 == session);
        origin.map_or(own, |(_, generation)| generation.0)
    }
}
