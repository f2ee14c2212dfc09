//! Whether a node may pass a call on to the leader.
//!
//! A node that does not lead passes on what only the leader can answer, unless the call says that the node is to answer
//! itself. Two say so: whoever hopes to reach the leader without a detour, and a node that passes a call on, so that no
//! call goes round in circles.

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

/// The same, for a call that is not decoded, which came from somewhere.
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

/// Where a call comes from, for people: what a node says that passed it on is not checked.
pub fn origin<T>(request: &Request<T>) -> String {
    let peer = request.remote_addr().map_or_else(|| "somewhere".to_owned(), |peer| peer.to_string());
    let first = request.metadata().get(ORIGIN_HEADER).and_then(|from| from.to_str().ok()?.parse::<SocketAddr>().ok());
    first.map_or_else(|| peer.clone(), |first| format!("{first} via {peer}"))
}

/// Whether a call is marked so.
pub fn is_marked(headers: &HeaderMap) -> bool {
    headers.contains_key(NO_RELAY_HEADER)
}
