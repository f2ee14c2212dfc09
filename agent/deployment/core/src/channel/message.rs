//! The messages between roles, and the acknowledgements that agents exchange for them.

use std::sync::Arc;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;
use serde_json::value::RawValue;

/// Memory that a message takes besides its texts.
const OVERHEAD_BYTES: usize = 64;

/// A message of one channel.
#[derive(Clone, Debug)]
pub struct Message {
    /// Of the sender, when it sent this.
    pub incarnation: Incarnation,
    /// 1 for the first message of the channel.
    pub index: u64,
    /// Number of the last border that the sender had passed.
    pub border: u64,
    /// As the protocol has it.
    pub label: String,
    /// As the worker wrote it.
    pub payload: Box<RawValue>,
}

impl Message {
    /// What it counts against limits, in bytes.
    pub fn size(&self) -> usize {
        OVERHEAD_BYTES + self.label.len() + self.payload.get().len()
    }
}

/// A message in transit to another agent.
#[derive(Clone, Debug)]
pub struct RoutedMessage {
    /// The role that sent it.
    pub from: RoleId,
    /// The role that it is for.
    pub to: RoleId,
    /// What it sent.
    pub message: Arc<Message>,
}

/// What a receiver's agent says of a channel when messages of it came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The role that sends.
    pub from: RoleId,
    /// The role that receives.
    pub to: RoleId,
    /// Messages up to this one are held.
    pub held: u64,
    /// What comes after them is to come again.
    pub again: bool,
    /// The role, or the process that sent, is not known here yet: all is to come again, later.
    pub unknown: bool,
    /// The sender's highest incarnation that is known here.
    pub incarnation: Incarnation,
    /// The receiver's process.
    pub receiver: Incarnation,
}
