//! How requests get to S3: with the HTTP client that the workspace has, on threads that may wait.

use std::io::{ErrorKind, Read};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::http::{Request, Response};
use ureq::Agent;

/// How long the service may say nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT: Duration = Duration::from_secs(5);
/// Of an answer that is read at once, and how many such pieces wait for whoever wants it.
const CHUNK: usize = 256 << 10;
const CHUNKS: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Http(Agent);

impl Http {
    pub(super) fn new() -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT))
            .timeout_recv_response(Some(IDLE_TIMEOUT))
            .timeout_per_read(Some(IDLE_TIMEOUT))
            .timeout_per_write(Some(IDLE_TIMEOUT));
        Http(config.build().into())
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let agent = self.0.clone();
        let answer = spawn_blocking(move || {
            if body.is_empty() {
                agent.run(Request::from_parts(parts, ()))
            } else {
                agent.run(Request::from_parts(parts, &*body))
            }
        });
        let answer = answer.await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let (parts, body) = answer.map_err(|error| HttpError::new(kind(&error), error))?.into_parts();
        let (pieces, body_of_answer) = mpsc::channel(CHUNKS);
        spawn_blocking(move || hand_on(body.into_reader(), &pieces));
        let body = StreamBody::new(ReceiverStream::new(body_of_answer));
        Ok(Response::from_parts(parts, HttpResponseBody::new(body)))
    }
}

type Piece = Result<http_body::Frame<Bytes>, HttpError>;

/// Reads until the end, or until nobody wants it.
fn hand_on(mut body: impl Read, pieces: &mpsc::Sender<Piece>) {
    loop {
        let mut chunk = vec![0; CHUNK];
        let piece = match body.read(&mut chunk) {
            Ok(0) => return,
            Ok(count) => {
                chunk.truncate(count);
                Ok(http_body::Frame::data(chunk.into()))
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => Err(HttpError::new(HttpErrorKind::Interrupted, error)),
        };
        let ends = piece.is_err();
        if pieces.blocking_send(piece).is_err() || ends {
            return;
        }
    }
}

/// Decides whether the request is made again.
fn kind(error: &ureq::Error) -> HttpErrorKind {
    match error {
        ureq::Error::Timeout(_) => HttpErrorKind::Timeout,
        ureq::Error::ConnectionFailed | ureq::Error::HostNotFound => HttpErrorKind::Connect,
        ureq::Error::Io(error) if error.kind() == ErrorKind::ConnectionRefused => HttpErrorKind::Connect,
        ureq::Error::Io(_) => HttpErrorKind::Interrupted,
        _ => HttpErrorKind::Unknown,
    }
}
