//! Metadata that controls whether a node may forward a call to the leader.
//!
//! A follower forwards calls that only the leader can answer, unless they are marked. A client marks a call to reach
//! the leader directly, and a forwarding node marks it to prevent loops.

use std::net::SocketAddr;

use tonic::Request;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::metadata::{Ascii, MetadataValue};

const NO_RELAY_HEADER: &str = "rekindle-itself";
/// The original source address of a relayed call.
const ORIGIN_HEADER: &str = "rekindle-from";

/// Marks a call so that the receiving node answers it itself, if only with a redirect to the leader.
pub fn disable_relay<T>(request: &mut Request<T>) {
    request.metadata_mut().insert(NO_RELAY_HEADER, MetadataValue::<Ascii>::from_static("1"));
}

/// Marks an undecoded call as not to be forwarded, and records its origin.
pub fn mark(headers: &mut HeaderMap, from: Option<SocketAddr>) {
    headers.insert(NO_RELAY_HEADER, HeaderValue::from_static("1"));
    match from.and_then(|from| HeaderValue::try_from(from.to_string()).ok()) {
        Some(from) => drop(headers.insert(ORIGIN_HEADER, from)),
        None => drop(headers.remove(ORIGIN_HEADER)),
    }
}

/// Records the source address of a call that is made on behalf of a request that arrived by another protocol.
pub fn set_origin<T>(request: &mut Request<T>, from: SocketAddr) {
    if let Ok(from) = from.to_string().parse::<MetadataValue<Ascii>>() {
        request.metadata_mut().insert(ORIGIN_HEADER, from);
    }
}

/// A call's origin, for logs. The origin that a forwarding node reports is not verified.
pub fn origin<T>(request: &Request<T>) -> String {
    let peer = request.remote_addr().map_or_else(|| "somewhere".to_owned(), |peer| peer.to_string());
    let first = request.metadata().get(ORIGIN_HEADER).and_then(|from| from.to_str().ok()?.parse::<SocketAddr>().ok());
    first.map_or_else(|| peer.clone(), |first| format!("{first} via {peer}"))
}

/// Whether a call is marked as not to be forwarded.
pub fn is_marked(headers: &HeaderMap) -> bool {
    headers.contains_key(NO_RELAY_HEADER)
}
