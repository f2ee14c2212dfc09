//! Entries and snapshots, read only as far as this node speaks their feature level.
//!
//! Invariant: what a node cannot apply by the rules that are in force it neither takes nor applies.

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::codec::{self, DecodeError};
use rekindle_statemachine::command::{Command, Entry};
use rekindle_statemachine::features::Level;

/// The highest feature level that the node supports.
#[derive(Clone, Copy, Debug)]
pub(super) struct SupportedLevel(pub(super) Level);

impl SupportedLevel {
    pub(super) fn entry(self, bytes: &[u8]) -> Result<Entry, DecodeError> {
        let entry = codec::decode_entry(bytes)?;
        if let Command::RaiseLevel { to } = entry.command {
            self.check(to)?;
        }
        Ok(entry)
    }

    pub(super) fn state(self, bytes: &[u8]) -> Result<StateMachine, DecodeError> {
        let state = StateMachine::restore(bytes)?;
        self.check(state.level())?;
        Ok(state)
    }

    fn check(self, found: Level) -> Result<(), DecodeError> {
        if found > self.0 { Err(DecodeError::Level { found, highest: self.0 }) } else { Ok(()) }
    }
}
