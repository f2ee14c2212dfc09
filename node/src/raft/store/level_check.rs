//! Decodes entries and snapshots only if this node supports their feature level.
//!
//! Invariant: a node neither accepts nor applies anything that it cannot apply by the cluster's current rules.

use rekindle_model::cluster::features::Level;
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_state::codec;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

/// The highest feature level that the node supports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SupportedLevel(pub(crate) Level);

impl SupportedLevel {
    pub(crate) fn entry(self, bytes: &[u8]) -> Result<Entry, DecodeError> {
        let entry = codec::decode_entry(bytes)?;
        if let EntryCommand::RaiseLevel { to } = entry.command {
            self.check(to)?;
        }
        Ok(entry)
    }

    pub(crate) fn state(self, bytes: &[u8]) -> Result<StateMachine, DecodeError> {
        let machine = StateMachine::restore(bytes)?;
        self.check(machine.state().level())?;
        Ok(machine)
    }

    fn check(self, found: Level) -> Result<(), DecodeError> {
        if found > self.0 { Err(DecodeError::Level { found, highest: self.0 }) } else { Ok(()) }
    }
}
