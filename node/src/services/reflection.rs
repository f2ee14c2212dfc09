//! gRPC reflection, through which tools such as `grpcurl` discover the services.

use rekindle_proto::v1;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

/// Requests need no authentication: the responses are the published `.proto` files.
const MAX_REQUEST_BYTES: usize = 1 << 10;

/// Adds both versions of the reflection service, because tools differ in which they use.
pub(crate) fn add(routes: Routes) -> Routes {
    let described = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(v1::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name(v1::cluster_server::SERVICE_NAME)
            .with_service_name(v1::applications_server::SERVICE_NAME)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
    };
    // Invariant: the descriptors are those that this build was compiled from.
    let current = described().build_v1().expect("descriptors of this build");
    let earlier = described().build_v1alpha().expect("descriptors of this build");
    routes
        .add_service(current.max_decoding_message_size(MAX_REQUEST_BYTES))
        .add_service(earlier.max_decoding_message_size(MAX_REQUEST_BYTES))
}
