//! A list that finds its items by key and by tag, however long it grows.
//!
//! Most sessions have a handful of timers or steps, and some have thousands. A short list is therefore searched, and only a long one pays
//! for an index. The index changes no result, and is not stored.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::{Deref, DerefMut, RangeInclusive};

use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const MAX_UNINDEXED: usize = 8;

pub trait Listed {
    type Tag: Copy + Ord;

    /// Need not be unique.
    fn key(&self) -> &str;

    fn tags(&self) -> impl Iterator<Item = Self::Tag>;
}

/// The place of an item. Valid until the item is removed or another is added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(usize);

/// Keeps its items in the order in which they were added. It is compared and serialized like a `Vec`.
#[derive(Clone)]
pub struct Listing<T: Listed> {
    slots: Vec<Option<T>>,
    len: usize,
    index: Option<Box<Index<T::Tag>>>,
}

#[derive(Clone)]
struct Index<Tag> {
    keys: BTreeSet<(u64, usize)>,
    tags: BTreeSet<(Tag, usize)>,
}

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

impl<Tag: Copy + Ord> Index<Tag> {
    fn add(&mut self, at: usize, item: &impl Listed<Tag = Tag>) {
        self.keys.insert((hash(item.key()), at));
        self.tags.extend(item.tags().map(|tag| (tag, at)));
    }

    fn remove(&mut self, at: usize, item: &impl Listed<Tag = Tag>) {
        self.keys.remove(&(hash(item.key()), at));
        item.tags().for_each(|tag| _ = self.tags.remove(&(tag, at)));
    }
}

impl<T: Listed> Listing<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.slots.iter().flatten()
    }

    pub fn last_place(&self) -> Option<Place> {
        self.slots.iter().rposition(Option::is_some).map(Place)
    }

    /// The items with this key, oldest first.
    pub fn with_key<'a>(&'a self, key: &str) -> impl Iterator<Item = (Place, &'a T)> {
        let indexed = self.index.iter().flat_map(move |index| {
            let hash = hash(key);
            index.keys.range((hash, 0)..=(hash, usize::MAX)).map(|(_, at)| *at)
        });
        let places = indexed.chain(0..if self.index.is_none() { self.slots.len() } else { 0 });
        places.filter_map(move |at| Some((Place(at), self.slots[at].as_ref().filter(|it| it.key() == key)?)))
    }

    /// The items with this tag, oldest first.
    pub fn tagged(&self, tag: T::Tag) -> impl Iterator<Item = (Place, &T)> {
        let mut indexed = self.index.as_ref().map(|index| index.tags.range((tag, 0)..=(tag, usize::MAX)));
        let mut cursor = Place::default();
        let places = std::iter::from_fn(move || match &mut indexed {
            Some(indexed) => indexed.next().map(|(_, at)| Place(*at)),
            None => self.next_tagged(tag, &mut cursor),
        });
        places.map(|at| (at, &self[at]))
    }

    /// The oldest item with this tag.
    pub fn find(&self, tag: T::Tag) -> Option<Place> {
        self.next_tagged(tag, &mut Place::default())
    }

    /// Finds the next item with this tag, and moves the cursor past it. Items may be changed and removed between calls.
    pub fn next_tagged(&self, tag: T::Tag, cursor: &mut Place) -> Option<Place> {
        let has_tag = |at: &usize| self.slots[*at].as_ref().is_some_and(|it| it.tags().any(|own| own == tag));
        let at = match &self.index {
            Some(index) => index.tags.range((tag, cursor.0)..=(tag, usize::MAX)).next()?.1,
            None => (cursor.0..self.slots.len()).find(has_tag)?,
        };
        *cursor = Place(at + 1);
        Some(Place(at))
    }

    /// The oldest item with the lowest tag of the range.
    pub fn lowest(&self, tags: RangeInclusive<T::Tag>) -> Option<Place> {
        match &self.index {
            Some(index) => {
                index.tags.range((*tags.start(), 0)..=(*tags.end(), usize::MAX)).next().map(|it| Place(it.1))
            }
            None => self.find(self.iter().flat_map(T::tags).filter(|tag| tags.contains(tag)).min()?),
        }
    }

    pub fn push(&mut self, item: T) {
        if self.slots.len() > 2 * self.len || (self.index.is_none() && self.len >= MAX_UNINDEXED) {
            self.rebuild();
        }
        match &mut self.index {
            Some(index) => index.add(self.slots.len(), &item),
            None => self.slots.reserve_exact(1),
        }
        self.slots.push(Some(item));
        self.len += 1;
    }

    /// # Panics
    /// If the place is no longer valid.
    pub fn remove(&mut self, Place(at): Place) -> T {
        let item = self.slots[at].take().expect("a valid place");
        self.index.iter_mut().for_each(|index| index.remove(at, &item));
        self.len -= 1;
        if self.len == 0 {
            self.clear();
        }
        item
    }

    /// # Panics
    /// If the place is no longer valid.
    pub fn get_mut(&mut self, Place(at): Place) -> ItemMut<'_, T> {
        let item = self.slots[at].as_mut().expect("a valid place");
        self.index.iter_mut().for_each(|index| index.remove(at, &*item));
        ItemMut { item, at, index: self.index.as_deref_mut() }
    }

    /// Changes the items that match.
    pub fn update_all(&mut self, matches: impl Fn(&T) -> bool, mut change: impl FnMut(&mut T)) {
        for at in self.places(matches) {
            change(&mut self.get_mut(at));
        }
    }

    /// For changes of every item. The list is searched without an index until the next item is added.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.index = None;
        self.slots.iter_mut().flatten()
    }

    /// Removes the items that match, and returns them.
    pub fn extract(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        self.places(matches).into_iter().map(|at| self.remove(at)).collect()
    }

    /// Removes the items with this key that match.
    pub fn remove_key(&mut self, key: &str, matches: impl Fn(&T) -> bool) {
        let places: Vec<Place> = self.with_key(key).filter(|(_, it)| matches(it)).map(|(at, _)| at).collect();
        for at in places {
            self.remove(at);
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    fn places(&self, matches: impl Fn(&T) -> bool) -> Vec<Place> {
        (0..self.slots.len()).filter(|at| self.slots[*at].as_ref().is_some_and(&matches)).map(Place).collect()
    }

    fn rebuild(&mut self) {
        self.slots.retain(Option::is_some);
        self.index = (self.len >= MAX_UNINDEXED).then(|| {
            let mut index = Index { keys: BTreeSet::new(), tags: BTreeSet::new() };
            self.iter().enumerate().for_each(|(at, item)| index.add(at, item));
            Box::new(index)
        });
    }
}

/// An item that is being changed. Dropping it brings the index up to date.
pub struct ItemMut<'a, T: Listed> {
    item: &'a mut T,
    at: usize,
    index: Option<&'a mut Index<T::Tag>>,
}

impl<T: Listed> Drop for ItemMut<'_, T> {
    fn drop(&mut self) {
        if let Some(index) = &mut self.index {
            index.add(self.at, &*self.item);
        }
    }
}

impl<T: Listed> Deref for ItemMut<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.item
    }
}

impl<T: Listed> DerefMut for ItemMut<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.item
    }
}

impl<T: Listed + Debug> Debug for ItemMut<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.item.fmt(f)
    }
}

impl<T: Listed> std::ops::Index<Place> for Listing<T> {
    type Output = T;

    fn index(&self, Place(at): Place) -> &T {
        self.slots[at].as_ref().expect("a valid place")
    }
}

impl<T: Listed> Default for Listing<T> {
    fn default() -> Self {
        Listing { slots: Vec::new(), len: 0, index: None }
    }
}

impl<T: Listed> FromIterator<T> for Listing<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let slots: Vec<_> = items.into_iter().map(Some).collect();
        let mut listing = Listing { len: slots.len(), slots, index: None };
        listing.rebuild();
        listing
    }
}

impl<T: Listed> IntoIterator for Listing<T> {
    type Item = T;
    type IntoIter = std::iter::Flatten<std::vec::IntoIter<Option<T>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.slots.into_iter().flatten()
    }
}

impl<'a, T: Listed> IntoIterator for &'a Listing<T> {
    type Item = &'a T;
    type IntoIter = std::iter::Flatten<std::slice::Iter<'a, Option<T>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: Listed + PartialEq> PartialEq for Listing<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Listed + Eq> Eq for Listing<T> {}

impl<T: Listed + Debug> Debug for Listing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<T: Listed + Serialize> Serialize for Listing<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut items = serializer.serialize_seq(Some(self.len))?;
        self.iter().try_for_each(|item| items.serialize_element(item))?;
        items.end()
    }
}

impl<'de, T: Listed + Deserialize<'de>> Deserialize<'de> for Listing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<T>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Item = (String, u64);

    impl Listed for Item {
        type Tag = u64;

        fn key(&self) -> &str {
            &self.0
        }

        fn tags(&self) -> impl Iterator<Item = u64> {
            std::iter::once(self.1)
        }
    }

    #[test]
    fn it_answers_like_a_searched_vec_while_it_grows_and_shrinks() {
        let (mut listing, mut model) = (Listing::<Item>::default(), Vec::<Item>::new());
        for round in 0..4_000 {
            let draw = |name: &str, bound: u64| hash(&format!("{name}{round}")) % bound;
            let (key, tag) = (draw("key", 20).to_string(), draw("tag", 6));
            let found = listing.find(tag).zip(model.iter().position(|it| it.1 == tag));
            match (draw("action", if round / 100 % 2 == 0 { 12 } else { 4 }), found) {
                (0, Some((place, at))) => assert_eq!(listing.remove(place), model.remove(at)),
                (1, Some((place, at))) => {
                    model[at] = (key.clone(), draw("other", 6));
                    listing.get_mut(place).clone_from(&model[at]);
                }
                (..=3, _) => {
                    listing.remove_key(&key, |_| true);
                    model.retain(|it| it.0 != key);
                }
                _ => {
                    listing.push((key.clone(), tag));
                    model.push((key.clone(), tag));
                }
            }
            assert!(listing.iter().eq(&model) && listing.len() == model.len());
            assert!(listing.with_key(&key).map(|it| it.1).eq(model.iter().filter(|it| it.0 == key)));
            assert!(listing.tagged(tag).map(|it| it.1).eq(model.iter().filter(|it| it.1 == tag)));
            let lowest = model.iter().filter(|it| it.1 >= tag).min_by_key(|it| it.1);
            assert_eq!(listing.lowest(tag..=6).map(|at| &listing[at]), lowest);
        }
    }
}
