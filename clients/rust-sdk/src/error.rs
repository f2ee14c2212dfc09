//! Defines the SDK's `Error`, its kinds and their stable codes.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use nix::libc::{SIGINT, SIGTERM};

/// The error of a role, a step or a compensation. `?` converts any error to it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The return type of roles, steps and compensations.
pub type Result<T = (), E = BoxError> = std::result::Result<T, E>;

/// Names the value of a `Result`, whatever its alias is called.
#[diagnostic::on_unimplemented(message = "a step or a role returns a `Result`, not `{Self}`")]
pub trait Fallible {
    /// The type in `Ok`.
    type Value;
}

impl<T, E> Fallible for Result<T, E> {
    type Value = T;
}

/// Converts an error as `?` does, except that `anyhow` does not hide the type of the outermost error.
pub fn boxed<E: Into<BoxError> + 'static>(mut error: E) -> BoxError {
    match (&mut error as &mut dyn Any).downcast_mut::<anyhow::Error>() {
        Some(error) => {
            std::mem::replace(error, anyhow::Error::msg("")).reallocate_into_boxed_dyn_error_without_backtrace()
        }
        None => error.into(),
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $code:literal,)*) => {
        /// The class of an [`Error`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $($(#[$doc])* $kind,)*
            /// A rejection that this release does not know. [`Error::code`] names it.
            Other,
        }

        impl ErrorKind {
            pub(crate) fn code(self) -> &'static str {
                match self {
                    $(Self::$kind => $code,)*
                    Self::Other => "ERROR",
                }
            }

            fn from_code(code: &str) -> Self {
                match code {
                    $($code => Self::$kind,)*
                    _ => Self::Other,
                }
            }
        }
    };
}

kinds! {
    /// The declaration of the app is invalid.
    InvalidApp = "INVALID_APP",
    /// A call was made where it is not allowed.
    Usage = "USAGE",
    /// A value cannot be encoded or decoded.
    Payload = "PAYLOAD",
    /// A value or a request exceeds a size limit.
    Limit = "LIMIT",
    /// Made by [`Error::terminal`].
    Terminal = "TERMINAL",
    /// The last attempt of a step returned an error or panicked.
    Step = "STEP",
    /// The last attempt of a step exceeded its timeout.
    StepTimeout = "STEP_TIMEOUT",
    /// A crash interrupted a step, and its effect may have happened.
    OutcomeUnknown = "OUTCOME_UNKNOWN",
    /// Made by [`Error::not_executed`].
    NotExecuted = "NOT_EXECUTED",
    /// A replay cannot repeat what the first run did. The role stops, whether or not it returns this error.
    ReplayDiffers = "REPLAY_DIFFERS",
    /// A wait exceeded its timeout.
    Timeout = "TIMEOUT",
    /// In a role: the session is stopping. In a client: the session was cancelled.
    Cancelled = "CANCELLED",
    /// The session failed.
    Failed = "FAILED",
    /// The session exceeded its timeout.
    TimedOut = "TIMED_OUT",
    /// The session was terminated.
    Terminated = "TERMINATED",
    /// The session is paused.
    Paused = "PAUSED",
    /// No leader answered within the client's timeout. The request may have been applied.
    Unavailable = "UNAVAILABLE",
    /// The nodes were overloaded throughout the client's timeout.
    Overloaded = "OVERLOADED",
    /// The token exceeded its rate limit throughout the client's timeout.
    RateLimited = "RATE_LIMITED",
    /// The leader's disk is full.
    DiskFull = "DISK_FULL",
    /// No app of this name is deployed.
    UnknownApp = "UNKNOWN_APP",
    /// The app has no workflow of this name, or has several and none was named.
    UnknownWorkflow = "UNKNOWN_WORKFLOW",
    /// No session has this id.
    UnknownSession = "UNKNOWN_SESSION",
    /// The id belongs to a session of another app, workflow or deployment file.
    SessionExists = "SESSION_EXISTS",
    /// The id belongs to a session with another input, which [`Error::session`] names.
    InputMismatch = "INPUT_MISMATCH",
    /// The session has finished.
    SessionEnded = "SESSION_ENDED",
    /// The session has finished, and its values were erased.
    SessionErased = "SESSION_ERASED",
    /// The session has not finished.
    SessionLives = "SESSION_LIVES",
    /// The session is not paused.
    NotPaused = "NOT_PAUSED",
    /// The question is no longer open.
    StaleQuestion = "STALE_QUESTION",
    /// The app's queue is full; see [`Error::retry_after`].
    QueueFull = "QUEUE_FULL",
    /// The disk budget for finished sessions is used up.
    HistoryFull = "HISTORY_FULL",
    /// An argument or a setting is invalid.
    Invalid = "INVALID",
    /// The protocol does not allow the request.
    Protocol = "PROTOCOL",
    /// The token or secret is missing or wrong.
    Unauthenticated = "UNAUTHENTICATED",
    /// The token lacks the permission.
    Forbidden = "FORBIDDEN",
    /// In a test: a replay differed, or a crash changed the result or the outputs.
    Nondeterminism = "NONDETERMINISM",
    /// In a test: all roles wait, and no message, signal or timer can arrive.
    Deadlock = "DEADLOCK",
    /// In a test with strict mocks: a function without a mock was about to run.
    UnmockedStep = "UNMOCKED_STEP",
}

/// Why a call of this crate failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    code: String,
    message: String,
    retry_after: Option<Delay>,
    /// The error of a step as JSON, for [`Step::catch`](crate::Step::catch).
    caught: Option<Box<str>>,
    /// What the error means for a role that returns it.
    mark: Option<ErrorKind>,
    /// The name of the step of a cleanup that has failed with it.
    pub(crate) cleanup_step: Option<Box<str>>,
    session: Option<Box<str>>,
}

impl Error {
    /// An error that is never retried. A role that returns it fails its session, and the compensations run.
    pub fn terminal(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Terminal, message)
    }

    /// The answer of a [lookup](macro@crate::step) which finds that the step's effect did not happen. The step then runs.
    pub fn not_executed() -> Self {
        Self::new(ErrorKind::NotExecuted, "the step did not take effect")
    }

    /// A step that returns this error may have taken effect. It is in doubt, as after a timeout.
    pub fn outcome_unknown(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::OutcomeUnknown, message)
    }

    /// A step that returns this error is attempted again after `delay`, under the same idempotency key.
    ///
    /// The delay replaces the wait of the step's [`Retry`](crate::Retry), and the attempt counts against its `attempts`. A step without
    /// a policy gets ten attempts.
    pub fn retry_in(delay: Duration, message: impl fmt::Display) -> Self {
        Self::coded(ErrorKind::Step.code(), message, Some(delay))
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::from_code(&self.code)
    }

    /// The stable code, such as `UNKNOWN_APP`. Every SDK and API uses the same codes.
    pub fn code(&self) -> &str {
        &self.code
    }

    /// When the cluster expects that a retry can succeed.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after.as_ref().map(|delay| delay.0)
    }

    /// For [`ErrorKind::InputMismatch`], the id of the existing session, which [`Client::session`](crate::Client::session) takes.
    pub fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }

    /// Completes the error of a start with this id.
    pub(crate) fn of_start(self, id: &str) -> Self {
        Error { session: (self.kind() == ErrorKind::InputMismatch).then(|| id.into()), ..self }
    }

    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self::coded(kind.code(), message, None)
    }

    pub(crate) fn coded(code: &str, message: impl fmt::Display, retry_after: Option<Duration>) -> Self {
        Error {
            code: code.to_owned(),
            message: message.to_string(),
            retry_after: retry_after.map(Delay),
            caught: None,
            mark: None,
            cleanup_step: None,
            session: None,
        }
    }

    pub(crate) fn with_caught(self, json: Option<&str>) -> Self {
        Error { caught: json.map(Box::from), ..self }
    }

    /// Makes [`is_marked`] recognise the error as [`ErrorKind::Terminal`] or [`ErrorKind::Cancelled`], whatever its own kind is.
    pub(crate) fn marked(self, mark: Option<ErrorKind>) -> Self {
        Error { mark, ..self }
    }

    pub(crate) fn caught(&self) -> Option<&str> {
        self.caught.as_deref()
    }

    pub(crate) fn context(self, context: impl fmt::Display) -> Self {
        Error { message: format!("{context}: {}", self.message), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self.mark.unwrap_or_else(|| self.kind()) {
            ErrorKind::Terminal => Some(&Marker(ErrorKind::Terminal)),
            ErrorKind::Cancelled if self.mark.is_some() => Some(&Marker(ErrorKind::Cancelled)),
            ErrorKind::NotExecuted => Some(&Marker(ErrorKind::NotExecuted)),
            ErrorKind::OutcomeUnknown => Some(&Marker(ErrorKind::OutcomeUnknown)),
            ErrorKind::Step => self.retry_after.as_ref().map(|delay| delay as &dyn StdError),
            _ => None,
        }
    }
}

/// The error for a step whose subprocess has failed. If that died of the signal which also shuts the worker down, the step counts as
/// interrupted and not as failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandFailed(pub ExitStatus);

impl fmt::Display for CommandFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command failed ({})", self.0)
    }
}

impl StdError for CommandFailed {}

/// Whether the error or one of its sources is that of a subprocess which SIGINT or SIGTERM has ended.
pub(crate) fn died_of_signal(error: &(dyn StdError + 'static)) -> bool {
    // A shell reports the death of its command as 128 plus the signal.
    let signal = find::<CommandFailed>(error)
        .and_then(|CommandFailed(status)| status.signal().or(status.code().map(|code| code - 128)));
    matches!(signal, Some(SIGINT | SIGTERM))
}

/// The first of the error and its sources that is an `E`.
pub(crate) fn find<'a, E: StdError + 'static>(error: &'a (dyn StdError + 'static)) -> Option<&'a E> {
    chain(error).find_map(|cause| cause.downcast_ref())
}

/// The source of an error that the runtime has to recognise. Wrappers such as `anyhow` hide the type of an error but keep its source.
#[derive(Debug)]
struct Marker(ErrorKind);

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            ErrorKind::Terminal => "terminal error",
            ErrorKind::Cancelled => "stopped",
            ErrorKind::OutcomeUnknown => "outcome unknown",
            _ => "not executed",
        })
    }
}

impl StdError for Marker {}

/// The time until a retry. It is the source of [`Error::retry_in`], for the same reason as [`Marker`].
#[derive(Clone, Debug, PartialEq, Eq)]
struct Delay(Duration);

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "retry in {:?}", self.0)
    }
}

impl StdError for Delay {}

/// The delay, if the error or one of its sources was made by [`Error::retry_in`].
pub(crate) fn requested_delay(error: &(dyn StdError + 'static)) -> Option<Duration> {
    find::<Delay>(error).map(|delay| delay.0)
}

fn chain<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Whether the error or one of its sources was made by [`Error::terminal`].
pub(crate) fn is_terminal(error: &(dyn StdError + 'static)) -> bool {
    is_marked(error, ErrorKind::Terminal)
}

/// Whether the error or one of its sources was made by the constructor for this kind.
pub(crate) fn is_marked(error: &(dyn StdError + 'static), kind: ErrorKind) -> bool {
    chain(error).any(|cause| cause.downcast_ref::<Marker>().is_some_and(|marker| marker.0 == kind))
}

/// The error and its sources, as the app has made them.
pub(crate) fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    chain(error).filter(|cause| !cause.is::<Marker>() && !cause.is::<Delay>())
}

/// The error and its sources, shortened to fit a frame's header.
pub(crate) fn summary(error: &(dyn StdError + 'static)) -> String {
    let causes: Vec<_> = causes(error).map(ToString::to_string).collect();
    shortened(&causes.join(": "), 8000).to_owned()
}

/// The start of `text`, with at most `bytes` bytes.
pub(crate) fn shortened(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}
