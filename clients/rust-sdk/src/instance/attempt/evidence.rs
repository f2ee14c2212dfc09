//! Reads from a step's error the facts by which the agent grades the attempt: a lost reply, a failure to connect, a status or a refusal.
//!
//! The SDK depends on neither ureq nor reqwest, and ureq's errors have no sources. So their derived `Debug` texts are read.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use hyper_util::client::legacy::Error as HttpError;
use tonic::{Code, Status};

use crate::error::{self, is_marked, is_terminal, requested_delay};
use crate::frames::{self, ErrorFacts, Facts};
use crate::retry::{Predicate, judge_causes};

type Cause<'a> = &'a (dyn StdError + 'static);

/// On Unix, the read timeout of a blocking socket ends with `WouldBlock`.
const LOST_KINDS: [ErrorKind; 6] = [
    ErrorKind::TimedOut,
    ErrorKind::WouldBlock,
    ErrorKind::ConnectionReset,
    ErrorKind::ConnectionAborted,
    ErrorKind::BrokenPipe,
    ErrorKind::UnexpectedEof,
];
/// reqwest's private type for a timeout, ureq's timeouts after connecting, and the closed connection of tokio-postgres.
const LOST_TEXTS: [&str; 11] = [
    "TimedOut",
    "Timeout(Global)",
    "Timeout(PerCall)",
    "Timeout(PerRead)",
    "Timeout(PerWrite)",
    "Timeout(SendRequest)",
    "Timeout(Await100)",
    "Timeout(SendBody)",
    "Timeout(RecvResponse)",
    "Timeout(RecvBody)",
    "Error { kind: Closed, cause: None }",
];
const UNSENT_TEXTS: [&str; 4] = ["Timeout(Resolve)", "Timeout(Connect)", "HostNotFound", "ConnectionFailed"];
const STATUS_PREFIXES: [&str; 2] = ["StatusCode(", "reqwest::Error { kind: Status("];

pub(super) fn facts_of(error: Cause<'_>, refusals: Option<&Predicate>) -> Facts {
    let chain: Vec<(Cause<'_>, String)> =
        std::iter::successors(Some(error), |error| source_of(*error)).map(|it| (it, format!("{it:?}"))).collect();
    // A failure to connect counts for the whole chain, because its own source may be a timeout.
    let unsent = chain.iter().any(|(error, text)| is_unsent(*error, text));
    let is_unknown = is_marked(error, error::ErrorKind::OutcomeUnknown);
    let cause = if is_unknown || (!unsent && chain.iter().any(|(error, text)| is_lost(*error, text))) {
        frames::Cause::Unsure
    } else if is_terminal(error) {
        frames::Cause::Terminal
    } else {
        frames::Cause::Raised
    };
    // The errors around the root only add context.
    let status = chain.iter().find_map(|(_, text)| status_in(text));
    let errors = vec![ErrorFacts { refusal: is_terminal(error) || requested_delay(error).is_some(), status }];
    let is_declared = !is_unknown && refusals.is_some_and(|predicate| judge_causes(predicate, error));
    let refused = is_declared || is_marked(error, error::ErrorKind::NotExecuted);
    Facts { cause, errors, refused, unsent, ..Facts::default() }
}

fn status_in(text: &str) -> Option<u16> {
    STATUS_PREFIXES.iter().find_map(|prefix| text.strip_prefix(prefix))?.get(..3)?.parse().ok()
}

/// Whether it is an `io::Error` of this kind, or ureq's variant for one.
fn has_kind(error: Cause<'_>, text: &str, kind: ErrorKind) -> bool {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.kind() == kind,
        None => {
            text.starts_with("Io(")
                && [format!("kind: {kind:?},"), format!("Kind({kind:?})")].iter().any(|it| text.contains(it))
        }
    }
}

/// The `source` of an `io::Error` skips the error that it wraps.
fn source_of(error: Cause<'_>) -> Option<Cause<'_>> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

fn is_lost(error: Cause<'_>, text: &str) -> bool {
    LOST_KINDS.iter().any(|kind| has_kind(error, text, *kind))
        || error.is::<tokio::time::error::Elapsed>()
        || error.is::<tonic::TimeoutExpired>()
        // A status with a source is the client's own, for a connection that has broken.
        || error.downcast_ref::<Status>().is_some_and(|it| {
            matches!(it.code(), Code::DeadlineExceeded | Code::Unavailable) || it.source().is_some()
        })
        || error.downcast_ref::<HttpError>().is_some_and(|it| it.connect_info().is_some())
        || (error.source().is_none() && LOST_TEXTS.contains(&text))
}

fn is_unsent(error: Cause<'_>, text: &str) -> bool {
    has_kind(error, text, ErrorKind::ConnectionRefused)
        || error.is::<tonic::ConnectError>()
        || error.downcast_ref::<HttpError>().is_some_and(HttpError::is_connect)
        || UNSENT_TEXTS.contains(&text)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::time::Duration;

    use super::*;
    use crate::client::v1;
    use crate::error::{BoxError, boxed};

    /// The source of a `reqwest::Error` after its `timeout`.
    #[derive(Debug, thiserror::Error)]
    #[error("operation timed out")]
    struct TimedOut;

    #[derive(Debug, thiserror::Error)]
    #[error("sold out")]
    struct SoldOut;

    fn is_lost_reply(error: Cause<'_>) -> bool {
        facts_of(error, None).cause == frames::Cause::Unsure
    }

    /// Reads one request, writes the reply, and closes the connection after the delay.
    fn serve(reply: &'static str, delay: Duration) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a connection");
            drop(socket.read(&mut [0; 4096]).and_then(|_| socket.write_all(reply.as_bytes())));
            std::thread::park_timeout(delay);
        });
        address
    }

    /// No process can listen on this port.
    fn closed_port() -> SocketAddr {
        ([127, 0, 0, 1], 0).into()
    }

    #[tokio::test]
    async fn only_timeouts_and_lost_connections_may_have_acted() {
        let elapsed = tokio::time::timeout(Duration::ZERO, std::future::pending::<()>()).await;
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

    #[test]
    fn the_errors_of_ureq_are_read() {
        let facts = |address: SocketAddr, timeout| {
            let config = ureq::Agent::config_builder().proxy(None).timeout_recv_response(timeout).build();
            let error = config.new_agent().post(format!("http://{address}")).send_empty().expect_err("a failure");
            let Facts { cause, unsent, errors, .. } =
                facts_of(&*boxed(anyhow::Error::new(error).context("no charge")), None);
            (cause == frames::Cause::Unsure, unsent, errors[0].status)
        };
        let declined = "HTTP/1.1 402 Payment Required\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(facts(serve(declined, Duration::from_secs(5)), None), (false, false, Some(402)));
        assert_eq!(facts(serve("", Duration::ZERO), None), (true, false, None));
        assert_eq!(facts(serve("", Duration::from_secs(60)), Some(Duration::from_millis(20))), (true, false, None));
        assert_eq!(facts(closed_port(), None), (false, true, None));
    }

    #[test]
    fn the_status_of_reqwest_is_read() {
        let response = axum::http::Response::builder().status(504).body("").expect("a response");
        let error = reqwest::Response::from(response).error_for_status().expect_err("a failure");
        assert_eq!(facts_of(&error, None).errors[0].status, Some(504));
    }

    #[tokio::test]
    async fn a_broken_connection_of_tonic_is_a_lost_reply() {
        for (address, is_lost) in [(serve("", Duration::from_millis(100)), true), (closed_port(), false)] {
            let channel =
                tonic::transport::Endpoint::from_shared(format!("http://{address}")).expect("a URL").connect_lazy();
            let mut client = v1::applications_client::ApplicationsClient::new(channel);
            let status = client.wait(v1::AppWaitRequest::default()).await.expect_err("a failure");
            assert_eq!((is_lost_reply(&status), facts_of(&status, None).unsent), (is_lost, !is_lost), "{status:?}");
        }
    }

    #[test]
    fn a_declared_refusal_counts_through_its_context() {
        let error = boxed(anyhow::Error::new(SoldOut).context("the booking failed"));
        assert!(facts_of(&*error, Some(&|error| error.is::<SoldOut>())).refused);
        assert!(!facts_of(&*error, Some(&|error| !error.is::<SoldOut>())).refused);
        assert!(!facts_of(&*error, None).refused);
    }
}
