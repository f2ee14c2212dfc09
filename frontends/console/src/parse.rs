//! Parses an enum's variant from its name, such as a retention policy, so that flags accept the same words as deployment files.

use rekindle_protocol::recovery::policy::Retention;

pub fn from_name<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    let value = serde::de::value::StrDeserializer::<serde::de::value::Error>::new(text);
    T::deserialize(value).map_err(|error| error.to_string())
}

pub fn retention(text: &str) -> Result<Retention, String> {
    from_name(text)
}
