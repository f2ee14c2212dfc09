//! Parses request ids.

use rekindle_model::ids::RequestId;

use crate::status::RequestError;

/// The id of a request: 16 bytes.
pub fn request_id(bytes: &[u8]) -> Result<RequestId, RequestError> {
    bytes
        .try_into()
        .map(RequestId)
        .map_err(|_| RequestError::invalid(format!("a request id is 16 random bytes, this one has {}", bytes.len())))
}
