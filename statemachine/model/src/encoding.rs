//! Groups the serialization helpers that any type may use. The layouts of stored types are in [`codec`](crate::codec).

pub mod arc;
pub mod bytes;
pub mod named;
pub mod tagged;

/// For `skip_serializing_if`: a field that a released format lacks is omitted while it has its default value.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
