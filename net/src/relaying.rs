//! Whether a node may pass a call on to the leader.
//!
//! A node that does not lead passes on what only the leader can answer, unless the call says that the node is to answer
//! itself. Two say so: whoever hopes to reach the leader without a detour, and a node that passes a call on, so that no
//! call goes round in circles.

use std::net::SocketAddr;

use tonic::Request;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::metadata::{Ascii, MetadataValue};

const ITSELF: &str = "rekindle-itself";
/// Where a call came from that is passed on.
const FROM: &str = "rekindle-from";

/// Marks a call: the node that gets it is to answer itself, if only to say who leads.
pub fn ask_the_node_itself<T>(request: &mut Request<T>) {
    request.metadata_mut().insert(ITSELF, MetadataValue::<Ascii>::from_static("1"));
}

/// The same, for a call that is not decoded, which came from somewhere.
pub fn mark(headers: &mut HeaderMap, from: Option<SocketAddr>) {
    headers.insert(ITSELF, HeaderValue::from_static("1"));
    match from.and_then(|from| HeaderValue::try_from(from.to_string()).ok()) {
        Some(from) => drop(headers.insert(FROM, from)),
        None => drop(headers.remove(FROM)),
    }
}

/// Says for whom a call is made that came from elsewhere in another way.
pub fn pass_on<T>(request: &mut Request<T>, from: SocketAddr) {
    if let Ok(from) = from.to_string().parse::<MetadataValue<Ascii>>() {
        request.metadata_mut().insert(FROM, from);
    }
}

/// Where a call comes from, for people: what a node says that passed it on is not checked.
pub fn origin<T>(request: &Request<T>) -> String {
    let peer = request.remote_addr().map_or_else(|| "somewhere".to_owned(), |peer| peer.to_string());
    let first = request.metadata().get(FROM).and_then(|from| from.to_str().ok()?.parse::<SocketAddr>().ok());
    first.map_or_else(|| peer.clone(), |first| format!("{first} via {peer}"))
}

/// Whether a call is marked so.
pub fn is_marked(headers: &HeaderMap) -> bool {
    headers.contains_key(ITSELF)
}
