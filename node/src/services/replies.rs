//! Applies to each reply what the admission of its request has decided, so that no handler can omit it.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

use super::audit::AuditEntry;
use super::redaction::Redactor;

pub(super) enum Obligation {
    Audit(AuditEntry),
    Redact(Redactor),
}

/// The extension of a request in which its admission leaves the obligation.
#[derive(Clone, Default)]
pub(super) struct ObligationSlot(Arc<Mutex<Option<Obligation>>>);

impl ObligationSlot {
    pub(super) fn set(&self, obligation: Obligation) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(obligation);
    }

    pub(super) fn take(&self) -> Option<Obligation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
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
        let (slot, uri) = (ObligationSlot::default(), request.uri().clone());
        request.extensions_mut().insert(slot.clone());
        let response = self.0.call(request);
        Box::pin(async move {
            let response = response.await?;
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
