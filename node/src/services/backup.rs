//! `SaveCluster`: the whole state, for a file.

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use rekindle_proto::v1;
use tonic::{Request, Response, Status};

use super::archived::unreadable;
use super::cluster::{ClusterService, stopping};
use crate::backup;

type Pieces = BoxStream<'static, Result<v1::SavedPiece, Status>>;

const PIECE_BYTES: usize = 256 << 10;

pub(super) async fn save(
    service: &ClusterService,
    request: Request<v1::SaveClusterRequest>,
) -> Result<Response<Pieces>, Status> {
    let (_, v1::SaveClusterRequest {}) = service.admission.admit(request).await?;
    service.before_reading(false).await?;
    Ok(Response::new(pieces(service).take_until(service.stop.clone().cancelled_owned()).boxed()))
}

/// The file, as of now. It is made when the first piece is asked for, and entries are applied meanwhile.
fn pieces(service: &ClusterService) -> impl Stream<Item = Result<v1::SavedPiece, Status>> + Send + use<> {
    let (view, index) = service.replica.with_state(|state, index| (state.view(), index));
    let (cluster, identity) = (service.cluster.clone(), service.members.participation.affiliation().identity());
    let limiter = service.saving.clone();
    let store = service.consensus.history().clone();
    let assemble =
        move || backup::history(&store).map(|history| backup::parts(cluster, identity, index, &view, history));
    let made = async move { limiter.work(assemble).await.ok_or_else(stopping)?.map_err(unreadable) };
    stream::once(made).flat_map(|parts| match parts {
        Ok(parts) => stream::iter(parts.into_iter().flat_map(|part| {
            let starts = (0..part.len()).step_by(PIECE_BYTES);
            starts.map(move |start| Ok(v1::SavedPiece { data: part.slice(start..part.len().min(start + PIECE_BYTES)) }))
        }))
        .left_stream(),
        Err(error) => stream::iter([Err(error.into())]).right_stream(),
    })
}
