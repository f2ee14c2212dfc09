//! gRPC server reflection, for clients without the `.proto` files.

use futures::{StreamExt, stream};
use prost::Message;
use prost_types::FileDescriptorProto;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest::{FileContainingSymbol, ListServices};
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse::{
    FileDescriptorResponse, ListServicesResponse,
};

use crate::support::harness::Cluster;

#[tokio::test]
async fn the_services_for_clients_are_described() {
    let cluster = Cluster::start(1, |config| config);
    let mut node = ServerReflectionClient::new(cluster.client().find_leader().await.expect("a leader").channel);
    let questions = [ListServices(String::new()), FileContainingSymbol("rekindle.v1.Cluster".to_owned())];
    let questions = questions.map(|it| ServerReflectionRequest { host: String::new(), message_request: Some(it) });
    let answers = node.server_reflection_info(stream::iter(questions)).await.expect("answers").into_inner();
    let answers: Vec<_> = answers.map(|answer| answer.expect("no error").message_response).collect().await;
    let [Some(ListServicesResponse(listed)), Some(FileDescriptorResponse(files))] = &answers[..] else {
        panic!("{answers:?}")
    };
    let names: Vec<_> = listed.service.iter().map(|service| service.name.as_str()).collect();
    assert_eq!(names, ["rekindle.v1.Cluster", "rekindle.v1.Applications", "grpc.health.v1.Health"]);
    let file = FileDescriptorProto::decode(&files.file_descriptor_proto[0][..]).expect("a file");
    assert!(file.service[0].method.iter().any(|method| method.name() == "GetStatus"));
}
