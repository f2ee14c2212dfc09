//! Implements the `SaveCluster` RPC, which streams a backup of the cluster's whole state to a client.

use std::io;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use rekindle_net::encryption;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use tonic::{Request, Response, Status};

use super::ClusterService;
use crate::backup::file::{FileWriter, Header};
use crate::leader::handle::{stopping, unreadable};

type Pieces = BoxStream<'static, Result<v1::SavedPiece, Status>>;

const PIECE_BYTES: usize = 256 << 10;
/// A history up to this size is measured before the header is written; a larger one is streamed.
const LOOKAHEAD_BYTES: usize = 16 << 20;
/// The lookahead for a client of an earlier release, which cannot verify a streamed file.
const LEGACY_LOOKAHEAD_BYTES: usize = 2 << 30;

pub(crate) async fn save(
    service: &ClusterService,
    request: Request<v1::SaveClusterRequest>,
) -> Result<Response<Pieces>, Status> {
    let (_, v1::SaveClusterRequest { streamed, encrypts }) = service.admission.admit(request).await?;
    if encryption::is_enabled() && !encrypts {
        let message = "the cluster is encrypted, and this backup would not be\nhint: pass --key-file or --key-command";
        return Err(RequestError::Unfit { reason: "NO_KEY", message: message.to_owned() }.into());
    }
    service.handle.before_reading(false).await?;
    let pieces = pieces(service, if streamed { LOOKAHEAD_BYTES } else { LEGACY_LOOKAHEAD_BYTES })?;
    Ok(Response::new(pieces.take_until(service.handle.stop.clone().cancelled_owned()).boxed()))
}

/// Streams a backup of the current state. The history is read as fast as the client receives it, and entries are applied meanwhile.
fn pieces(
    service: &ClusterService,
    lookahead_bytes: usize,
) -> Result<impl Stream<Item = Result<v1::SavedPiece, Status>> + Send + use<>, Status> {
    let history = service.handle.consensus.history();
    let (view, pages, index) = service.handle.replica.with_machine(|machine, index| {
        (machine.state().clone(), history.frozen_pages(machine.state().apps().clone()), index)
    });
    let header = Header::new(
        service.handle.cluster.clone(),
        service.handle.members.participation.affiliation().identity(),
        index,
    );
    let pages = pages.map_err(unreadable)?;
    let start = (FileWriter::new(header, view, pages, lookahead_bytes), service.clone());
    let parts = stream::try_unfold(start, |(mut writer, service)| async move {
        let (parts, writer) = service.saving.work(move || (writer.next_parts(), writer)).await.ok_or_else(stopping)?;
        if parts.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            service.handle.consensus.check_all_records().await?;
        }
        let parts = parts.map_err(unreadable)?;
        Ok::<_, Status>((!parts.is_empty()).then_some((parts, (writer, service))))
    });
    Ok(parts.map_ok(|parts| stream::iter(parts.into_iter().flat_map(cut).map(Ok).collect::<Vec<_>>())).try_flatten())
}

fn cut(part: Bytes) -> impl Iterator<Item = v1::SavedPiece> {
    let starts = (0..part.len()).step_by(PIECE_BYTES);
    starts.map(move |start| v1::SavedPiece { data: part.slice(start..part.len().min(start + PIECE_BYTES)) })
}
