//! The RPCs that change the cluster's membership. [`Members`] carries them out.
//!
//! Adding a node decides where the log and the cluster secret are sent, so it needs the highest permission.

use rekindle_proto::v1;
use rekindle_statemachine::ids::NodeId;
use tonic::{Request, Response, Status};

use super::authorization::ClientRequest;
use super::cluster::ClusterService;
use crate::membership::members::Members;
use crate::membership::participation::ClusterIdentity;
use crate::membership::peer_info::level_from_wire;

type Answer<T> = Result<Response<T>, Status>;

/// Authorizes a membership request, and returns it with the [`Members`] that carries it out.
async fn admitted<T: ClientRequest>(service: &ClusterService, request: Request<T>) -> Result<(&Members, T), Status> {
    let (_, request) = service.admission.admit(request).await?;
    Ok((&service.members, request))
}

pub(super) async fn add(service: &ClusterService, request: Request<v1::AddNodeRequest>) -> Answer<v1::AddNodeReply> {
    let (members, request) = admitted(service, request).await?;
    let node = members.add(&request.endpoint).await?;
    Ok(Response::new(v1::AddNodeReply { node: node.0 }))
}

pub(super) async fn join(service: &ClusterService, request: Request<v1::JoinRequest>) -> Answer<v1::JoinReply> {
    let (members, request) = admitted(service, request).await?;
    let node = members.join(&request.endpoint, NodeId(request.node), level_from_wire(request.highest_level)).await?;
    let identity = members.participation.affiliation().identity();
    let identity = identity.map(ClusterIdentity::to_wire).unwrap_or_default();
    Ok(Response::new(v1::JoinReply { node: node.0, cluster: service.cluster.clone(), identity }))
}

pub(super) async fn promote(
    service: &ClusterService,
    request: Request<v1::PromoteNodeRequest>,
) -> Answer<v1::PromoteNodeReply> {
    let (members, request) = admitted(service, request).await?;
    members.promote(NodeId(request.node)).await?;
    Ok(Response::new(v1::PromoteNodeReply {}))
}

pub(super) async fn remove(
    service: &ClusterService,
    request: Request<v1::RemoveNodeRequest>,
) -> Answer<v1::RemoveNodeReply> {
    let (members, request) = admitted(service, request).await?;
    members.remove(NodeId(request.node)).await?;
    Ok(Response::new(v1::RemoveNodeReply {}))
}

pub(super) async fn replace(
    service: &ClusterService,
    request: Request<v1::ReplaceNodeRequest>,
) -> Answer<v1::AddNodeReply> {
    let (members, request) = admitted(service, request).await?;
    let node = members.replace(NodeId(request.node), &request.endpoint).await?;
    Ok(Response::new(v1::AddNodeReply { node: node.0 }))
}

pub(super) async fn relocate(
    service: &ClusterService,
    request: Request<v1::MoveNodeRequest>,
) -> Answer<v1::MoveNodeReply> {
    let (members, request) = admitted(service, request).await?;
    members.relocate(NodeId(request.node), &request.endpoint).await?;
    Ok(Response::new(v1::MoveNodeReply {}))
}

pub(super) async fn transfer(
    service: &ClusterService,
    request: Request<v1::TransferLeaderRequest>,
) -> Answer<v1::TransferLeaderReply> {
    let (members, request) = admitted(service, request).await?;
    let node = members.transfer(Some(NodeId(request.node)).filter(|node| node.0 != 0)).await?;
    Ok(Response::new(v1::TransferLeaderReply { node: node.0 }))
}

pub(super) async fn raise_level(
    service: &ClusterService,
    request: Request<v1::RaiseLevelRequest>,
) -> Answer<v1::RaiseLevelReply> {
    service.admission.admit(request).await?;
    Ok(Response::new(v1::RaiseLevelReply { level: service.levels.raise_now().await?.0 }))
}
