//! Provides the macro that declares and serializes the enums of commands, whose variants have explicit tags in the log.
//!
//! A command is stored as its tag followed by its fields, which is how postcard stores a derived enum. All commands share one range
//! of tags, whichever enum declares them. A tag is never changed or reused.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, Deserialize, Deserializer, SeqAccess, Visitor};

pub trait Tagged: Sized {
    /// Reads the fields of the variant with this tag. `None` if the enum has no such variant.
    fn read<'de, A: SeqAccess<'de>>(tag: u32, input: &mut A) -> Result<Option<Self>, A::Error>;
}

pub fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(input: &mut A) -> Result<T, A::Error> {
    input.next_element()?.ok_or_else(|| de::Error::custom("a command is truncated"))
}

pub fn deserialize<'de, T: Tagged, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    struct TagAndFields<T>(PhantomData<T>);

    impl<'de, T: Tagged> Visitor<'de> for TagAndFields<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a command")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<T, A::Error> {
            let tag: u32 = next(&mut input)?;
            T::read(tag, &mut input)?.ok_or_else(|| de::Error::custom(format_args!("no command has the tag {tag}")))
        }
    }

    deserializer.deserialize_tuple(2, TagAndFields(PhantomData))
}

/// Declares an enum with `Variant { fields } = tag`. After `;` follows a variant that wraps another such enum, whose tags it shares,
/// and optionally `Variant(Type) = tag` for a type with its own encoding.
#[macro_export]
macro_rules! tagged {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident {
            $(
                $(#[$doc:meta])*
                $variant:ident $({ $($(#[$field_doc:meta])* $field:ident: $type:ty),* $(,)? })? = $tag:literal,
            )*
            $(; $group:ident($members:ty), $($wrapper:ident($wrapped:ty) = $wrapper_tag:literal,)?)?
        }
    ) => {
        $(#[$attribute])*
        pub enum $name {
            $($(#[$doc])* $variant $({ $($(#[$field_doc])* $field: $type),* })?,)*
            $($group($members), $($wrapper($wrapped),)?)?
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        let tag: u32 = $tag;
                        serde::Serialize::serialize(&(tag, ($($($field,)*)?)), serializer)
                    })*
                    $(
                        Self::$group(member) => serde::Serialize::serialize(member, serializer),
                        $(Self::$wrapper(value) => {
                            let tag: u32 = $wrapper_tag;
                            serde::Serialize::serialize(&(tag, value), serializer)
                        })?
                    )?
                }
            }
        }

        impl $crate::encoding::tagged::Tagged for $name {
            #[deny(unreachable_patterns, reason = "two variants with one tag")]
            fn read<'de, A: serde::de::SeqAccess<'de>>(tag: u32, input: &mut A) -> Result<Option<Self>, A::Error> {
                use $crate::encoding::tagged::next;
                match tag {
                    $($tag => {
                        $(let ($($field,)*) = next(input)?;)?
                        Ok(Some(Self::$variant $({ $($field),* })?))
                    })*
                    $($($wrapper_tag => next(input).map(Self::$wrapper).map(Some),)?)?
                    _ => Ok(None $(.or(<$members as $crate::encoding::tagged::Tagged>::read(tag, input)?.map(Self::$group)))?),
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::encoding::tagged::deserialize(deserializer)
            }
        }
    };
}
