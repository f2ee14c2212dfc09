//! Recognises the errors after which a request may have taken effect: timeouts and lost connections.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use hyper_util::client::legacy::Error as HttpError;
use tonic::{Code, Status};

type Cause<'a> = &'a (dyn StdError + 'static);

/// A failure to connect counts for the whole chain, because its own source may be a timeout.
pub(super) fn is_lost_reply(error: Cause<'_>) -> bool {
    let causes = || std::iter::successors(Some(error), |error| source_of(*error));
    causes().any(is_lost) && !causes().any(is_unsent)
}

/// The `source` of an `io::Error` skips the error that it wraps.
fn source_of(error: Cause<'_>) -> Option<Cause<'_>> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

fn is_lost(error: Cause<'_>) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        // On Unix, the read timeout of a blocking socket ends with `WouldBlock`.
        return matches!(
            error.kind(),
            ErrorKind::TimedOut
                | ErrorKind::WouldBlock
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted
                | ErrorKind::BrokenPipe
                | ErrorKind::UnexpectedEof
        );
    }
    error.is::<tokio::time::error::Elapsed>()
        || error.is::<tonic::TimeoutExpired>()
        || error
            .downcast_ref::<Status>()
            .is_some_and(|it| matches!(it.code(), Code::DeadlineExceeded | Code::Unavailable))
        || error.downcast_ref::<HttpError>().is_some_and(|it| it.connect_info().is_some())
        // reqwest keeps the type of its timeout private, and the derived `Debug` prints the name of that type.
        || (error.source().is_none() && format!("{error:?}") == "TimedOut")
}

fn is_unsent(error: Cause<'_>) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == ErrorKind::ConnectionRefused)
        || error.is::<tonic::ConnectError>()
        || error.downcast_ref::<HttpError>().is_some_and(HttpError::is_connect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{BoxError, boxed};

    /// The source of a `reqwest::Error` after its `timeout`.
    #[derive(Debug, thiserror::Error)]
    #[error("operation timed out")]
    struct TimedOut;

    #[tokio::test]
    async fn only_timeouts_and_lost_connections_may_have_acted() {
        let elapsed = tokio::time::timeout(std::time::Duration::ZERO, std::future::pending::<()>()).await;
        let io = |kind: ErrorKind| io::Error::from(kind);
        let cases: [(BoxError, bool); 13] = [
            (elapsed.expect_err("the future never ends").into(), true),
            (boxed(anyhow::Error::new(TimedOut).context("error sending request")), true),
            ("TimedOut".into(), false),
            (io(ErrorKind::ConnectionReset).into(), true),
            (io(ErrorKind::TimedOut).into(), true),
            (boxed(anyhow::Error::new(io(ErrorKind::BrokenPipe)).context("the charge failed")), true),
            (io::Error::other(io(ErrorKind::UnexpectedEof)).into(), true),
            (Status::deadline_exceeded("").into(), true),
            (io(ErrorKind::ConnectionRefused).into(), false),
            (tonic::ConnectError(io(ErrorKind::TimedOut).into()).into(), false),
            (io(ErrorKind::NotFound).into(), false),
            (Status::invalid_argument("").into(), false),
            ("timed out: connection reset".into(), false),
        ];
        for (error, expected) in cases {
            assert_eq!(is_lost_reply(&*error), expected, "{error:?}");
        }
    }
}
