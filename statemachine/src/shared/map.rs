//! An ordered map that a view shares with the state: an AVL tree whose nodes are copied only if somebody else holds them.
//!
//! Invariants
//! * keys stand in order, and the subtrees of a node differ by at most one in height: so a look, a change, and the first
//!   change after a clone cost the logarithm of the size;
//! * its bytes are those of any other ordered map.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cost;

/// A map that is cloned by counting one reference.
pub(crate) struct SharedMap<K, V> {
    root: Link<K, V>,
    len: usize,
}

type Link<K, V> = Option<Arc<Node<K, V>>>;

#[derive(Clone)]
struct Node<K, V> {
    key: K,
    value: V,
    height: u8,
    /// What is less than the key, and what is greater.
    below: [Link<K, V>; 2],
}

const LESS: usize = 0;
const GREATER: usize = 1;

impl<K, V> Node<K, V> {
    fn measure(&mut self) {
        self.height = 1 + height(&self.below[LESS]).max(height(&self.below[GREATER]));
    }
}

fn height<K, V>(link: &Link<K, V>) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

fn side(order: Ordering) -> Option<usize> {
    match order {
        Ordering::Less => Some(LESS),
        Ordering::Equal => None,
        Ordering::Greater => Some(GREATER),
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let mut link = &self.root;
        while let Some(node) = link {
            cost::look();
            match side(key.cmp(&node.key)) {
                Some(side) => link = &node.below[side],
                None => return Some(&node.value),
            }
        }
        None
    }

    /// The pairs from a key on.
    pub(crate) fn iter_from(&self, key: &K) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V> {
        let mut iter = Iter { above: Vec::new(), left: self.len };
        let mut link = &self.root;
        while let Some(node) = link {
            let is_included = node.key >= *key;
            iter.above.extend(is_included.then_some(&**node));
            link = &node.below[if is_included { LESS } else { GREATER }];
        }
        // `left` is only an upper bound here.
        std::iter::from_fn(move || iter.next())
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
}

impl<K, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The value of the least key.
    pub(crate) fn first(&self) -> Option<&V> {
        cost::look();
        let least = std::iter::successors(self.root.as_ref(), |node| node.below[LESS].as_ref()).last()?;
        Some(&least.value)
    }

    /// Every pair, by key.
    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { above: Vec::new(), left: self.len };
        iter.descend(&self.root);
        iter
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// To change a value.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut link = &mut self.root;
        loop {
            cost::look();
            let node = Arc::make_mut(link.as_mut()?);
            match side(key.cmp(&node.key)) {
                Some(side) => link = &mut node.below[side],
                None => return Some(&mut node.value),
            }
        }
    }

    /// Gives the value that was there before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let before = insert(&mut self.root, key, value);
        self.len += usize::from(before.is_none());
        before
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let removed = remove(&mut self.root, key);
        self.len -= usize::from(removed.is_some());
        removed
    }

    /// Takes the pair with the least key out.
    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let Node { key, value, .. } = Arc::unwrap_or_clone(take_first(&mut self.root)?);
        self.len -= 1;
        Some((key, value))
    }
}

fn insert<K: Ord + Clone, V: Clone>(link: &mut Link<K, V>, key: K, value: V) -> Option<V> {
    cost::look();
    let Some(node) = link else {
        *link = Some(Arc::new(Node { key, value, height: 1, below: [None, None] }));
        return None;
    };
    let node = Arc::make_mut(node);
    let Some(side) = side(key.cmp(&node.key)) else { return Some(std::mem::replace(&mut node.value, value)) };
    let (before, grew) = changing(&mut node.below[side], |below| insert(below, key, value));
    if grew {
        balance(link);
    }
    before
}

fn remove<K: Ord + Clone, V: Clone>(link: &mut Link<K, V>, key: &K) -> Option<V> {
    cost::look();
    let removed = if let Some(side) = side(key.cmp(&link.as_ref()?.key)) {
        let (removed, shrank) = changing(&mut Arc::make_mut(link.as_mut()?).below[side], |below| remove(below, key));
        if !shrank {
            return removed;
        }
        removed?
    } else {
        let Node { value, below: [less, mut greater], .. } = Arc::unwrap_or_clone(link.take()?);
        *link = match take_first(&mut greater) {
            Some(mut next) => {
                Arc::make_mut(&mut next).below = [less, greater];
                Some(next)
            }
            None => less,
        };
        value
    };
    balance(link);
    Some(removed)
}

/// Takes the least node out, without what is below it.
fn take_first<K: Clone, V: Clone>(link: &mut Link<K, V>) -> Link<K, V> {
    cost::look();
    let node = Arc::make_mut(link.as_mut()?);
    if node.below[LESS].is_some() {
        let (first, shrank) = changing(&mut node.below[LESS], take_first);
        if shrank {
            balance(link);
        }
        return first;
    }
    let rest = node.below[GREATER].take();
    std::mem::replace(link, rest)
}

/// Changes a subtree, and says whether its height is another one. Mostly it is not, and nothing above it needs a look.
fn changing<K, V, T>(link: &mut Link<K, V>, change: impl FnOnce(&mut Link<K, V>) -> T) -> (T, bool) {
    let before = height(link);
    (change(link), height(link) != before)
}

/// Makes a node right whose subtrees are, and differ by at most two in height.
fn balance<K: Clone, V: Clone>(link: &mut Link<K, V>) {
    let Some(node) = link.as_mut().map(Arc::make_mut) else { return };
    let [less, greater] = node.below.each_ref().map(height);
    let high = if less > greater + 1 {
        LESS
    } else if greater > less + 1 {
        GREATER
    } else {
        return node.measure();
    };
    let leans_inwards = |node: &Arc<Node<K, V>>| height(&node.below[1 - high]) > height(&node.below[high]);
    if node.below[high].as_ref().is_some_and(leans_inwards) {
        raise(&mut node.below[high], 1 - high);
    }
    raise(link, high);
}

/// Puts the subtree of one side in the place of its parent.
fn raise<K: Clone, V: Clone>(link: &mut Link<K, V>, side: usize) {
    let Some(mut parent) = link.take() else { return };
    let lowered = Arc::make_mut(&mut parent);
    // Invariant: the side that is raised is the higher one, so there is something.
    let mut child = lowered.below[side].take().expect("the higher side has a node");
    let risen = Arc::make_mut(&mut child);
    lowered.below[side] = risen.below[1 - side].take();
    lowered.measure();
    risen.below[1 - side] = Some(parent);
    risen.measure();
    *link = Some(child);
}

/// See [`SharedMap::iter`].
pub(crate) struct Iter<'a, K, V> {
    /// Nodes that are still to come, with what is greater than them; the next one last.
    above: Vec<&'a Node<K, V>>,
    left: usize,
}

impl<'a, K, V> Iter<'a, K, V> {
    fn descend(&mut self, mut link: &'a Link<K, V>) {
        while let Some(node) = link {
            self.above.push(node);
            link = &node.below[LESS];
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        cost::look();
        let node = self.above.pop()?;
        self.descend(&node.below[GREATER]);
        self.left -= 1;
        Some((&node.key, &node.value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        SharedMap { root: self.root.clone(), len: self.len }
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: None, len: 0 }
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut map = SharedMap::default();
        for (key, value) in pairs {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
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
        struct Pairs<K, V>(PhantomData<(K, V)>);
        impl<'de, K, V> Visitor<'de> for Pairs<K, V>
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
                while let Some((key, value)) = pairs.next_entry()? {
                    map.insert(key, value);
                }
                Ok(map)
            }
        }
        deserializer.deserialize_map(Pairs(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// The height of a subtree whose heights and order are right.
    fn check(link: &Link<u16, u32>) -> u8 {
        let Some(node) = link else { return 0 };
        let [less, greater] = node.below.each_ref().map(check);
        assert!(less.abs_diff(greater) <= 1 && node.height == 1 + less.max(greater), "{less} and {greater}");
        node.height
    }

    proptest! {
        #[test]
        fn it_is_a_map_and_a_clone_of_it_stays_as_it_was(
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
                check(&map.root);
            }
            for (map, known) in clone.into_iter().chain([(map, known)]) {
                prop_assert!(map.iter().eq(known.iter()));
                prop_assert_eq!(map.len(), known.len());
                let bytes = crate::bytes::encode(&map);
                prop_assert_eq!(&bytes, &crate::bytes::encode(&known));
                prop_assert_eq!(crate::bytes::decode::<SharedMap<u16, u32>>(&bytes), Ok(map));
            }
        }
    }

    #[test]
    fn a_value_is_changed_in_one_clone_only() {
        let mut map: SharedMap<u16, u32> = (0..100).map(|key| (key, 0)).collect();
        let clone = map.clone();
        cost::looks();
        *map.get_mut(&70).expect("it is there") = 1;
        assert!(cost::looks() <= 8, "the way to it is copied, not the rest");
        assert_eq!((map.get(&70), clone.get(&70)), (Some(&1), Some(&0)));
        assert_eq!(map.get_mut(&100), None);
    }
}
