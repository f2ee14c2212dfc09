//! Defines the messages of the stream on which the leader uses an agent's blob store, and splits them into pieces and joins them again.
//! Each message is one piece, followed by the pieces of its body.

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use rekindle_model::ids::SessionKey;
use rekindle_model::limits::BLOB_BYTES;
use rekindle_model::values::blobs::{Name, Reference};
use rekindle_model::values::checkpoint_files::Blob;
use rekindle_protocol::image::RoleId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::payload::Format;
use crate::v1::BatchPiece;

const MESSAGE: Format = Format::wire("message about large values", 1);
const CHUNK_BYTES: usize = 256 << 10;
pub const MAX_NAMES_PER_MESSAGE: usize = 16_384;

#[derive(Debug, Serialize, Deserialize)]
pub enum ToStore {
    /// Stores the value in the message's body.
    Save {
        request: u64,
        name: Name,
        content_type: String,
    },
    Load {
        request: u64,
        reference: Reference,
    },
    /// History has been deleted, so blobs may have become garbage.
    Sweep,
    /// Answers [`FromStore::Found`].
    Garbage(Vec<Name>),
    /// From level 10 on: lists every blob, also the archives. The answer's body has one name per line.
    List {
        request: u64,
    },
    /// From level 10 on: like `Garbage`, but with an answer.
    Delete {
        request: u64,
        names: Vec<Name>,
    },
    /// For agents of level 11: the answer's body has those of the paths that exist, one per line.
    Find {
        request: u64,
        paths: Vec<String>,
    },
    /// For agents of level 11: copies a value of an earlier cluster to this cluster's directory.
    Inherit {
        request: u64,
        reference: Reference,
    },
    /// For agents of level 11: the answer's body is the store's id and URL, with a space between them. With `once_used`, the agent
    /// answers only when the store has the cluster's directory, or when it begins to write a value.
    Describe {
        request: u64,
        once_used: bool,
    },
    /// For agents of level 11: the answer's body has the paths of the values in other clusters' directories, one per line.
    ListOthers {
        request: u64,
    },
    /// From level 12 on: like `Save`, for the message's body followed by a checkpoint of a stored deployment session.
    ImportCheckpoint {
        request: u64,
        name: Name,
        session: SessionKey,
        role: RoleId,
        blob: Blob,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum FromStore {
    /// On success, `outcome` is the content type of the body. The body is the reference for `Save` and the value for `Load`.
    Done {
        request: u64,
        outcome: Result<String, String>,
    },
    Found(Vec<Name>),
}

/// Encodes the messages from a channel as a stream of pieces.
pub fn pieces<T: Serialize>(mut messages: mpsc::Receiver<(T, Bytes)>) -> impl Stream<Item = BatchPiece> {
    stream::poll_fn(move |context| messages.poll_recv(context)).flat_map(|(message, body)| {
        let head = BatchPiece { data: MESSAGE.encode(&message).into(), more: !body.is_empty() };
        let rest = (0..body.len()).step_by(CHUNK_BYTES).map(move |start| {
            let end = body.len().min(start + CHUNK_BYTES);
            BatchPiece { data: body.slice(start..end), more: end < body.len() }
        });
        stream::iter([head].into_iter().chain(rest))
    })
}

/// The next message and its body. Not cancel-safe.
pub async fn receive<T: DeserializeOwned>(incoming: &mut Streaming<BatchPiece>) -> Result<(T, Bytes), Status> {
    let ended = || Status::unavailable("the stream has ended");
    let mut piece = incoming.message().await?.ok_or_else(ended)?;
    let message = MESSAGE.decode(&piece.data).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut body = Vec::new();
    while piece.more {
        piece = incoming.message().await?.ok_or_else(ended)?;
        if body.len() + piece.data.len() > BLOB_BYTES {
            return Err(Status::invalid_argument(format!("a value exceeds {BLOB_BYTES} bytes")));
        }
        body.extend_from_slice(&piece.data);
    }
    Ok((message, body.into()))
}
