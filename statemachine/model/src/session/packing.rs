//! Keeps a waiting session's record of calls and rollbacks (its *ledger*) in its stored encoding, in about a quarter of the memory.
//!
//! Invariant: packing changes no result. Two nodes may hold the same ledger in different forms.

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::encoding::named;
use crate::rollback::Rollbacks;

/// A larger ledger is not packed, because each entry for its session would decode all of it.
const MAX_CALLS: usize = 64;
const MAX_BYTES: usize = 32 << 10;

/// A ledger in either form. Code that reads many sessions uses [`PackedRollbacks::peek`], which leaves each one packed.
#[derive(Clone)]
pub struct PackedRollbacks {
    decoded: OnceLock<Box<Rollbacks>>,
    /// Empty if `decoded` has changed since it was packed.
    encoded: Box<[u8]>,
}

impl PackedRollbacks {
    /// Reads the ledger, and leaves it packed.
    pub fn peek(&self) -> Cow<'_, Rollbacks> {
        self.decoded.get().map_or_else(|| Cow::Owned(self.decode()), |decoded| Cow::Borrowed(&**decoded))
    }

    /// Decodes the ledger if it is packed, and keeps the result until its session changes.
    pub fn unpacked(&self) -> &Rollbacks {
        self.decoded.get_or_init(|| Box::new(self.decode()))
    }

    /// Decodes the ledger if it is packed, and discards the encoding.
    pub fn unpacked_mut(&mut self) -> &mut Rollbacks {
        if !self.encoded.is_empty() {
            *self = self.decoded.take().unwrap_or_else(|| Box::new(self.decode())).into();
        }
        let Some(decoded) = self.decoded.get_mut() else { unreachable!("a ledger has one of its forms") };
        decoded
    }

    pub fn unpack(mut self) -> Box<Rollbacks> {
        self.decoded.take().unwrap_or_else(|| Box::new(self.decode()))
    }

    /// The ledger, unless it is known to list no step. This decodes nothing.
    pub(crate) fn with_listed_steps(&self) -> Option<&Rollbacks> {
        self.encoded.is_empty().then(|| self.unpacked())
    }

    pub fn pack(&mut self) {
        if self.encoded.is_empty() {
            let ledger = self.unpacked();
            let is_large = || ledger.calls().nth(MAX_CALLS).is_some() || ledger.bytes() > MAX_BYTES;
            if !ledger.history.is_empty()
                || is_large()
                || !ledger.resolutions.is_empty()
                || ledger.orphaned().next().is_some()
            {
                return;
            }
            let Ok(encoded) = named::write(&[], ledger) else { return };
            self.encoded = encoded.as_slice().into();
            debug_assert_eq!(self.decode(), *self.unpacked());
        }
        self.decoded.take();
    }

    fn decode(&self) -> Rollbacks {
        named::read(&self.encoded).expect("a ledger decodes from its own encoding")
    }
}

impl From<Box<Rollbacks>> for PackedRollbacks {
    fn from(rollbacks: Box<Rollbacks>) -> Self {
        PackedRollbacks { decoded: rollbacks.into(), encoded: Box::default() }
    }
}

impl Default for PackedRollbacks {
    fn default() -> Self {
        Box::<Rollbacks>::default().into()
    }
}

impl PartialEq for PackedRollbacks {
    fn eq(&self, other: &Self) -> bool {
        self.peek() == other.peek()
    }
}

impl Eq for PackedRollbacks {}

impl fmt::Debug for PackedRollbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.peek().fmt(f)
    }
}

impl Serialize for PackedRollbacks {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.peek().serialize(to)
    }
}

/// Packs at once, so that a node needs no more memory to load a snapshot than to hold it.
impl<'de> Deserialize<'de> for PackedRollbacks {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut rollbacks = Self::from(Box::<Rollbacks>::deserialize(from)?);
        rollbacks.pack();
        Ok(rollbacks)
    }
}
