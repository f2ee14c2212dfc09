//! Wraps [`imbl::OrdMap`], an ordered map that read-only views share with the state, and counts each access for the tests of [`cost`].
//!
//! A clone takes constant time, and a change copies only the path to its key. The encoding is that of a `BTreeMap`.

use std::fmt;
use std::marker::PhantomData;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::shared::cost;

#[derive(Clone)]
pub struct SharedMap<K, V>(OrdMap<K, V>);

impl<K: Ord, V> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        cost::count_access();
        self.0.get(key)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The value of the least key.
    pub fn first(&self) -> Option<&V> {
        cost::count_access();
        self.0.get_min().map(|(_, value)| value)
    }

    /// Every pair, in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().inspect(|_| cost::count_access())
    }

    /// The pairs whose key is at least `key`.
    pub fn iter_from(&self, key: &K) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V>
    where
        K: Clone,
    {
        self.0.range(key.clone()..).inspect(|_| cost::count_access())
    }

    /// The keys that only one of the maps has, or whose values differ. It skips the nodes that the maps share.
    pub(crate) fn differing_keys<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a K>
    where
        V: PartialEq,
    {
        self.0.diff(&other.0).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => key,
        })
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        cost::count_access();
        self.0.get_mut(key)
    }

    /// Returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        cost::count_access();
        self.0.insert(key, value)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        cost::count_access();
        self.0.remove(key)
    }

    /// Removes the pair with the least key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        cost::count_access();
        let key = self.0.get_min()?.0.clone();
        self.0.remove_with_key(&key)
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap(OrdMap::new())
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        SharedMap(pairs.into_iter().collect())
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        for (key, value) in self.iter() {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V> Deserialize<'de> for SharedMap<K, V>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        SharedMap::read(deserializer, &mut |_| {})
    }
}

// imbl's own implementation allocates for the announced length, which damaged input could make arbitrarily large.
impl<'de, K, V> SharedMap<K, V>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    /// Deserializes a map, and passes each value to `adjust` before it reads the next.
    pub fn read<D: Deserializer<'de>>(from: D, adjust: &mut dyn FnMut(&mut V)) -> Result<Self, D::Error> {
        struct Pairs<'a, K, V>(&'a mut dyn FnMut(&mut V), PhantomData<K>);
        impl<'de, K, V> Visitor<'de> for Pairs<'_, K, V>
        where
            K: Deserialize<'de> + Ord + Clone,
            V: Deserialize<'de> + Clone,
        {
            type Value = SharedMap<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Self::Value, A::Error> {
                let mut map = SharedMap::default();
                while let Some((key, mut value)) = pairs.next_entry::<K, V>()? {
                    (self.0)(&mut value);
                    map.insert(key, value);
                }
                Ok(map)
            }
        }
        from.deserialize_map(Pairs(adjust, PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map_and_clones_are_unaffected(
            changes in proptest::collection::vec((0..200u16, proptest::option::of(any::<u32>())), 0..600),
            cloned_at in 0..600usize,
        ) {
            let (mut map, mut known) = (SharedMap::default(), BTreeMap::new());
            let mut clone = None;
            for (step, (key, value)) in changes.into_iter().enumerate() {
                if step == cloned_at {
                    clone = Some((map.clone(), known.clone()));
                }
                let (before, expected) = match value {
                    Some(value) => (map.insert(key, value), known.insert(key, value)),
                    None => (map.remove(&key), known.remove(&key)),
                };
                prop_assert_eq!(before, expected);
                prop_assert_eq!(map.get(&key), known.get(&key));
                if key % 8 == 0 {
                    prop_assert_eq!(map.pop_first(), known.pop_first());
                }
            }
            if let Some((earlier, before)) = &clone {
                let changed: Vec<u16> = (0..200).filter(|key| before.get(key) != known.get(key)).collect();
                prop_assert_eq!(map.differing_keys(earlier).copied().collect::<Vec<_>>(), changed);
            }
            for (map, known) in clone.into_iter().chain([(map, known)]) {
                prop_assert!(map.iter().eq(known.iter()));
                prop_assert!(map.iter_from(&100).eq(known.range(100..)));
                prop_assert_eq!(map.len(), known.len());
                let bytes = crate::encoding::bytes::encode(&map);
                prop_assert_eq!(&bytes, &crate::encoding::bytes::encode(&known));
                prop_assert_eq!(crate::encoding::bytes::decode::<SharedMap<u16, u32>>(&bytes), Ok(map));
            }
        }
    }

    #[test]
    fn a_value_is_changed_in_one_clone_only() {
        let mut map: SharedMap<u16, u32> = (0..100).map(|key| (key, 0)).collect();
        let clone = map.clone();
        *map.get_mut(&70).expect("it is there") = 1;
        assert_eq!((map.get(&70), clone.get(&70)), (Some(&1), Some(&0)));
        assert_eq!(map.get_mut(&100), None);
    }
}
