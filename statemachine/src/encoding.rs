//! Groups the serialization helpers that any type may use. The layouts of entries and snapshots are in [`codec`](crate::codec).

pub(crate) mod arc;
pub(crate) mod bytes;
pub(crate) mod named;
pub(crate) mod tagged;

/// For `skip_serializing_if`: a field that a released format lacks is omitted while it has its default value.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
