//! Wraps a gRPC service to finish each reply in one place, so that no handler can omit a step: it hides the values that the caller's token
//! may not see, masks the tokens of callbacks, and completes the call's entry in the audit log.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::server::NamedService;

use super::audit::AuditEntry;
use super::hiding;
use super::redaction::Redactor;

pub(crate) enum Obligation {
    Audit(AuditEntry),
    Redact(Redactor),
}

/// The extension of a request in which its admission leaves the obligation.
#[derive(Clone, Default)]
pub(crate) struct ObligationSlot(Arc<Slot>);

#[derive(Default)]
struct Slot {
    /// Names the method.
    uri: Uri,
    obligation: Mutex<Option<Obligation>>,
    hides_values: AtomicBool,
}

impl ObligationSlot {
    pub(super) fn set(&self, obligation: Obligation) {
        *self.0.obligation.lock().unwrap_or_else(PoisonError::into_inner) = Some(obligation);
    }

    pub(crate) fn take(&self) -> Option<Obligation> {
        self.0.obligation.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Hides the values in the reply. Returns the method's path, which is `/` unless [`Reviewed`] has made this slot.
    pub(super) fn hide_values(&self) -> &str {
        self.0.hides_values.store(true, Ordering::Release);
        self.0.uri.path()
    }
}

fn with_values_hidden(mut response: Response<Body>, uri: Uri) -> Response<Body> {
    hiding::hide_error(response.headers_mut());
    response.map(|body| {
        Body::new(body.map_frame(move |mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                hiding::hide_error(trailers);
            }
            frame.map_data(|chunk| hiding::hide_replies(uri.path(), &chunk))
        }))
    })
}

/// Wraps a generated server directly, whose chunks of a body consist of whole messages.
#[derive(Clone)]
pub(crate) struct Reviewed<S>(pub(crate) S);

impl<S> Service<Request<Body>> for Reviewed<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let uri = request.uri().clone();
        let slot = ObligationSlot(Arc::new(Slot { uri: uri.clone(), ..Slot::default() }));
        request.extensions_mut().insert(slot.clone());
        let response = self.0.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            if slot.0.hides_values.load(Ordering::Acquire) {
                response = with_values_hidden(response, uri.clone());
            }
            match slot.take() {
                None => Ok(response),
                Some(Obligation::Audit(entry)) => {
                    // Only an error has its status in the headers.
                    let status = response.headers().get("grpc-status");
                    entry.log(status.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes())));
                    Ok(response)
                }
                Some(Obligation::Redact(redactor)) => Ok(response.map(|body| {
                    Body::new(body.map_frame(move |frame| frame.map_data(|chunk| redactor.redact(uri.path(), chunk))))
                })),
            }
        })
    }
}

impl<S: NamedService> NamedService for Reviewed<S> {
    const NAME: &'static str = S::NAME;
}
