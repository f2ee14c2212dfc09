//! Copy-on-write values, shared between the state and its views.
//!
//! Taking a view blocks `apply`, so it must be cheap however large the state is. A later entry copies what it changes,
//! once per view.

pub mod cost;
mod listing;
mod map;
mod small_map;

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use listing::{ItemMut, Listed, Listing, Place};
pub use map::SharedMap;
pub use small_map::SmallMap;

/// A copy-on-write value. It is serialized as the value itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shared<T>(Arc<T>);

impl<T> Shared<T> {
    pub fn new(value: T) -> Self {
        Shared(Arc::new(value))
    }
}

impl<T: Clone> Shared<T> {
    pub fn to_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }

    pub fn into_inner(self) -> T {
        Arc::unwrap_or_clone(self.0)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Shared(Arc::clone(&self.0))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Shared::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_copies_nothing_and_is_unaffected_by_changes() {
        let mut value = Shared::new(vec![1, 2, 3]);
        let clone = value.clone();
        assert!(Arc::ptr_eq(&value.0, &clone.0), "not a byte is copied");
        value.to_mut().push(4);
        assert_eq!((value.len(), clone.len()), (4, 3));
    }

    #[test]
    fn an_unshared_value_is_changed_in_place() {
        let mut value = Shared::new(vec![1, 2, 3]);
        let place = Arc::as_ptr(&value.0);
        value.to_mut()[0] = 5;
        assert_eq!(Arc::as_ptr(&value.0), place);
    }
}
