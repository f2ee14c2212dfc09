//! Interns a protocol's messages: each distinct label and payload gets one id.

use std::collections::HashMap;

use crate::program::{DeclarationId, ProtocolId};
use crate::syntax::names::Name;

/// A label with payload types, as an index into [`Messages`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MessageId(u32);

impl MessageId {
    /// For events that carry no message.
    pub(crate) const NONE: MessageId = MessageId(u32::MAX);

    /// Encodes the id for a channel slot, where 0 means empty.
    pub(crate) fn in_slot(self) -> u32 {
        self.0 + 1
    }

    /// The inverse of [`MessageId::in_slot`].
    pub(crate) fn from_slot(slot: u32) -> Option<MessageId> {
        slot.checked_sub(1).map(MessageId)
    }
}

/// The identity of a payload type: types with equal keys are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TypeKey {
    /// A declared type, however it is spelled.
    Declared(DeclarationId),
    /// A type without declaration: a parameter of the outermost protocol, or of a dialect without declarations.
    Free(Name),
    /// A role of a delegated session.
    Delegated(ProtocolId, Name),
}

/// A payload type with its spelling.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PayloadType {
    pub(crate) key: TypeKey,
    pub(crate) text: String,
}

/// All messages of one protocol.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    index: HashMap<(Option<Name>, Vec<TypeKey>), MessageId>,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    label: Option<Name>,
    payload: Vec<String>,
}

impl Messages {
    /// Returns a message's id, allocating one if it is new. The first spelling of its types is kept.
    pub(crate) fn intern(&mut self, label: Option<Name>, payload: &[PayloadType]) -> MessageId {
        let key = (label, payload.iter().map(|element| element.key).collect());
        if let Some(&id) = self.index.get(&key) {
            return id;
        }
        let id = MessageId(u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        self.entries.push(Entry { label, payload: payload.iter().map(|element| element.text.clone()).collect() });
        self.index.insert(key, id);
        id
    }

    /// The label; `None` for the empty one.
    pub(crate) fn label(&self, id: MessageId) -> Option<Name> {
        self.entries[id.0 as usize].label
    }

    /// The payload types as spelled at the message's first occurrence.
    pub(crate) fn payload(&self, id: MessageId) -> &[String] {
        &self.entries[id.0 as usize].payload
    }
}
