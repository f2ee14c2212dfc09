//! Prints the error that ends a command, as text or JSON, and chooses the exit status: 0 success, 1 rejected or invalid, 2 usage, 3 outcome
//! unknown, 4 no leader reachable. A node has further ones that tell its process supervisor whether a restart helps
//! (`docs/reference/cli.md`).

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use rekindle_model::printable;
use rekindle_protocol::diagnostics::Located;
use rekindle_rpc::ClientError;
use serde::Serialize;

use crate::protocols::InvalidProtocol;
use crate::terminal::format::Format;
use crate::terminal::output::{Output, Tone};
use crate::terminal::stderr_log::print_error;

/// The most characters of an error that are shown.
const MAX_ERROR_CHARS: usize = 20_000;
/// The most characters that are shown of each of its lines.
const MAX_LINE_CHARS: usize = 2_000;
const USAGE_EXIT_CODE: u8 = 2;

/// A mistake on the command line that clap cannot see: exit status 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UsageError(String);

/// The watcher of a session went away before the session ended: exit status 3.
#[derive(Debug, thiserror::Error)]
#[error(
    "standard output was closed before session `{session}` ended, so its outcome is unknown\n\
     hint: the session continues; `rekindle session show {}` shows its status",
    printable::positional(.session)
)]
struct WatchAbandoned {
    session: String,
}

/// The error for a session whose watch was abandoned.
pub fn unwatched(session: &str) -> anyhow::Error {
    anyhow::Error::new(WatchAbandoned { session: session.to_owned() })
}

/// An error with exit status 2.
pub fn usage(message: impl Into<String>) -> anyhow::Error {
    anyhow::Error::new(UsageError(message.into()))
}

/// An error as it is reported, in text or JSON.
#[derive(Debug, Serialize)]
pub struct Failure {
    /// What went wrong, with its causes.
    error: String,
    /// What to do next.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hints: Vec<String>,
    /// The reason code, if the cluster rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The findings, if a protocol is invalid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Located>,
    exit_status: u8,
}

impl Failure {
    pub fn new(error: &anyhow::Error) -> Self {
        let refusal = error.chain().find_map(|cause| cause.downcast_ref::<ClientError>());
        let reason = match refusal {
            Some(ClientError::Refused { reason, .. }) => Some(reason.clone()),
            Some(_) | None => None,
        };
        let exit_status = status(error);
        if let Some(invalid) = error.downcast_ref::<InvalidProtocol>() {
            let (error, errors) = ("the protocol is invalid".to_owned(), invalid.located());
            return Failure { error, hints: Vec::new(), reason, errors, exit_status };
        }
        let (error, hints) = message_and_hints(error);
        let (error, hints) = (bounded(&error), hints.iter().map(|hint| bounded(hint)).collect());
        Failure { error, hints, reason, errors: Vec::new(), exit_status }
    }

    fn text(&self) -> String {
        let hints = self.hints.iter().map(|hint| format!("{HINT_PREFIX}{hint}"));
        std::iter::once(self.error.clone()).chain(hints).collect()
    }
}

/// An error message of limited length, however much input it repeats.
pub fn bounded(message: &str) -> String {
    let lines: Vec<_> = message.split('\n').map(|line| rekindle_files::abridge(line, MAX_LINE_CHARS)).collect();
    rekindle_files::abridge(&lines.join("\n"), MAX_ERROR_CHARS).into_owned()
}

const HINT_PREFIX: &str = "\nhint: ";

/// Reports an error on standard error and returns its exit status. With JSON output, the error also goes to standard
/// output. `status` overrides the exit status that is derived from the error.
pub fn report(error: &anyhow::Error, status: Option<u8>, output: &Output) -> ExitCode {
    let mut failure = Failure::new(error);
    failure.exit_status = status.unwrap_or(failure.exit_status);
    if let Some(invalid) = error.downcast_ref::<InvalidProtocol>() {
        print_error(invalid.render(output.colour_on_stderr()).trim_end());
    } else {
        // The message may quote untrusted names, so escape control characters.
        let text = printable::lines(&failure.text(), MAX_ERROR_CHARS);
        // A diagnostic that a node has rendered already starts with `error[…]`.
        let label = output.paint_error(Tone::Bad, "error:");
        print_error(&if text.starts_with("error[") { text } else { format!("{label} {text}") });
    }
    if output.format() == Format::Json
        && let Err(error) = output.value(&failure, Failure::text)
    {
        print_error(&format!("{error:#}"));
    }
    ExitCode::from(failure.exit_status)
}

/// The error with its causes, deduplicated because some errors include their cause; and the hints of all of them.
fn message_and_hints(error: &anyhow::Error) -> (String, Vec<String>) {
    let (mut text, mut hints) = (String::new(), Vec::new());
    for cause in error.chain().map(ToString::to_string) {
        let mut parts = cause.split(HINT_PREFIX);
        let said = parts.next().unwrap_or_default();
        if text.is_empty() {
            said.clone_into(&mut text);
        } else if !text.contains(said) {
            text = format!("{text}: {said}");
        }
        for hint in parts.map(str::to_owned) {
            if !hints.contains(&hint) {
                hints.push(hint);
            }
        }
    }
    (text, hints)
}

fn status(error: &anyhow::Error) -> u8 {
    if error.is::<UsageError>() {
        return USAGE_EXIT_CODE;
    }
    if error.is::<WatchAbandoned>() {
        return 3;
    }
    match error.chain().find_map(|cause| cause.downcast_ref::<ClientError>()) {
        Some(ClientError::OutcomeUnknown { .. }) => 3,
        Some(ClientError::NoLeader { .. }) => 4,
        Some(ClientError::BadEndpoint { .. } | ClientError::NoEndpoint) => USAGE_EXIT_CODE,
        Some(_) | None => 1,
    }
}

/// Prints clap's help, version or usage error, and returns the exit status.
pub fn clap(answer: &clap::Error) -> ExitCode {
    let (full, said) = (answer.to_string(), bounded(&answer.to_string()));
    let printed = if answer.use_stderr() && said != full { write!(io::stderr(), "{said}") } else { answer.print() };
    if answer.use_stderr() && wants_json(std::env::args_os().skip(1)) {
        let error = said.trim().trim_start_matches("error: ").to_owned();
        let failure =
            Failure { error, hints: Vec::new(), reason: None, errors: Vec::new(), exit_status: USAGE_EXIT_CODE };
        // Ignore a write error: the message is also on standard error, and the status shows the failure.
        let _ = serde_json::to_string(&failure).map(|line| writeln!(io::stdout(), "{}", printable::json(&line)));
    }
    match (u8::try_from(answer.exit_code()), printed) {
        // A reader that closes the pipe while help is printed is not an error.
        (Ok(0), Err(error)) if error.kind() != std::io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        (Ok(code), _) => ExitCode::from(code),
        (Err(_), _) => ExitCode::FAILURE,
    }
}

/// Whether a command line that failed to parse asks for JSON.
fn wants_json(arguments: impl Iterator<Item = OsString>) -> bool {
    let words: Vec<String> = arguments.map(|word| word.to_string_lossy().into_owned()).collect();
    let pair = |pair: &[String]| ["-o", "--output"].contains(&pair[0].as_str()) && pair[1] == "json";
    words.iter().any(|word| ["-ojson", "-o=json", "--output=json"].contains(&word.as_str()))
        || words.windows(2).any(pair)
        || std::env::var("REKINDLE_OUTPUT").is_ok_and(|format| format == "json")
}

/// Ends the process at once, without flushing any output and without running exit handlers.
pub fn end(code: ExitCode) -> ! {
    // `ExitCode` does not reveal its number.
    rekindle_os::exit((0..=u8::MAX).find(|status| ExitCode::from(*status) == code).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use anyhow::Context;
    use rekindle_node::StartError;

    use super::*;

    #[test]
    fn a_cause_is_reported_once() {
        let source = std::io::Error::other("it is a link");
        let refused = StartError::DataDir { path: "/data".into(), source };
        let (said, _) = message_and_hints(&anyhow::Error::new(refused).context("the node does not start"));
        assert_eq!(said.matches("it is a link").count(), 1, "{said}");
        assert!(said.starts_with("the node does not start: "), "{said}");
        let endpoint = ClientError::BadEndpoint { endpoint: "here".to_owned() };
        assert_eq!(status(&anyhow::Error::new(endpoint)), USAGE_EXIT_CODE);
        let plain = Err::<(), _>(std::io::Error::other("why")).context("what").expect_err("an error");
        assert_eq!(message_and_hints(&plain).0, "what: why");
    }

    #[test]
    fn hints_from_every_level_come_last() {
        let cause = anyhow::anyhow!("the port is taken\nhint: by whom?").context("cannot listen\nhint: take another");
        let failure = Failure::new(&cause.context("no node"));
        assert_eq!(failure.text(), "no node: cannot listen: the port is taken\nhint: take another\nhint: by whom?");
        assert_eq!((failure.exit_status, failure.hints.len()), (1, 2));
    }
}
