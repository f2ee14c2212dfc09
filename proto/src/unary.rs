//! Unary calls pass through tonic as one pair of types, so that its request path is compiled once instead of once per method.
//!
//! `build.rs` routes the generated clients through [`call`], and the generated servers through [`Method`].

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{DecodeBuf, EncodeBuf};
use tonic::codegen::http::uri::{PathAndQuery, Uri};
use tonic::codegen::{Body, StdError};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{Codec, Decode, Encode, decode};
use crate::schema::SCHEMA;
use crate::status::RequestError;

/// An empty item takes two bytes in a request, and a hundred once it is decoded.
const MAX_ITEMS: usize = 1 << 17;
/// An erasure carries its receipt, whose items are small.
const MAX_ERASURE_ITEMS: usize = 1 << 20;

/// A message of any type.
pub(crate) struct Outgoing(Box<dyn Encode>);

impl Encode for Outgoing {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        self.0.write(buffer);
    }
}

/// A message that is not decoded yet.
pub(crate) struct Incoming(Bytes);

impl Decode for Incoming {
    fn read(buffer: &mut DecodeBuf<'_>) -> Result<Self, Status> {
        Ok(Incoming(buffer.copy_to_bytes(buffer.remaining())))
    }
}

pub(crate) async fn call<T, Q: Encode, R: Message + Default>(
    client: &mut Grpc<T>,
    request: Request<Q>,
    path: PathAndQuery,
    codec: Codec<Outgoing, Incoming>,
) -> Result<Response<R>, Status>
where
    T: GrpcService<tonic::body::Body, ResponseBody: Body<Error: Into<StdError>> + Send + 'static>,
{
    let request = request.map(|message| Outgoing(Box::new(message)));
    let (metadata, Incoming(reply), extensions) = client.unary(request, path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(reply)?, extensions))
}

type Reply = BoxFuture<'static, Result<Response<Outgoing>, Status>>;

/// The handler of any unary method.
pub(crate) struct Method(Box<dyn FnMut(Request<Incoming>) -> Result<Reply, Status> + Send>);

impl Method {
    pub(crate) fn new<Q, S>(mut handler: S, uri: Uri) -> Self
    where
        Q: Message + Default,
        S: UnaryService<Q, Response: Encode, Future: Send + 'static> + Send + 'static,
    {
        Method(Box::new(move |request| {
            let (metadata, extensions, Incoming(message)) = request.into_parts();
            let limit = if uri.path().ends_with("/Erase") { MAX_ERASURE_ITEMS } else { MAX_ITEMS };
            if message.len() > limit && SCHEMA.has_more_items(uri.path(), &message, limit) {
                return Err(RequestError::invalid(format!(
                    "a request has at most {limit} items in its lists and maps"
                ))
                .into());
            }
            let reply = handler.call(Request::from_parts(metadata, extensions, decode(message)?));
            Ok(Box::pin(async { Ok(reply.await?.map(|message| Outgoing(Box::new(message)))) }))
        }))
    }
}

impl UnaryService<Incoming> for Method {
    type Response = Outgoing;
    type Future = Reply;

    fn call(&mut self, request: Request<Incoming>) -> Reply {
        self.0(request).unwrap_or_else(|status| Box::pin(async { Err(status) }))
    }
}
