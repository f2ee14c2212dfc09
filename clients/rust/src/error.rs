//! What can go wrong between a worker and its supervisor.

use std::io;

/// Why a call of [`Worker`](crate::Worker) failed.
///
/// Only [`Encode`](Error::Encode), [`CheckpointTooLarge`](Error::CheckpointTooLarge), [`MessageTooLarge`](Error::MessageTooLarge) and
/// [`TooLarge`](Error::TooLarge) leave the worker usable: nothing was written. After any other error the worker should exit with a status other than 0.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// End of file, or nobody reads: the supervisor is gone or does not want this worker any more.
    #[error("the supervisor is gone")]
    Closed,

    /// The supervisor has asked this worker to end. There is the role's time of `grace` for that. SIGTERM comes too, which ends a process
    /// that does not handle it.
    #[error("the worker is not wanted any more: {why}")]
    Stopped {
        /// The reason, for people.
        why: String,
    },

    /// Reading or writing failed in another way.
    #[error("talking to the supervisor failed: {0}")]
    Io(#[source] io::Error),

    /// The supervisor wrote something else than the worker API says.
    #[error("not a line of the worker API ({reason}): {line}")]
    BadLine {
        /// The line, or its beginning.
        line: String,
        /// What is wrong with it.
        reason: String,
    },

    /// A message came with another label than the caller waits for.
    #[error("expected `{expected}`, got `{label}` from {from}")]
    UnexpectedLabel {
        /// The label asked for.
        expected: String,
        /// Who sent the message.
        from: String,
        /// The label that came.
        label: String,
    },

    /// Code that `rekindle protocol codegen` wrote does not fit the session.
    #[error("the generated code does not fit: {why}; generate it again from the deployment file that runs")]
    Outdated {
        /// What it lacks.
        why: String,
    },

    /// A payload or a checkpoint is not of the type asked for.
    #[error("cannot read {what}: {source}")]
    Decode {
        /// What was being read, for people.
        what: String,
        /// What is wrong with it.
        source: serde_json::Error,
    },

    /// A value has no form in JSON, or would be read back as another value. It was not written.
    #[error("cannot write {what} as JSON: {source}")]
    Encode {
        /// What was being written, for people.
        what: String,
        /// What is wrong with it.
        source: serde_json::Error,
    },

    /// The message's line would be longer than the session allows ([`Limits`](crate::Limits)). Nothing was sent.
    #[error("message `{label}` to {to} takes {bytes} bytes, more than {limit} are not allowed")]
    MessageTooLarge {
        /// The receiver.
        to: String,
        /// The label.
        label: String,
        /// Length of the line.
        bytes: usize,
        /// Most that a line may have.
        limit: usize,
    },

    /// The checkpoint is larger than there is a place for ([`Limits`](crate::Limits)). Nothing was saved; the worker may go on.
    #[error("the checkpoint takes {bytes} bytes, more than {limit} are not allowed")]
    CheckpointTooLarge {
        /// Length of its JSON text, or of its file.
        bytes: u64,
        /// Most that is stored.
        limit: u64,
    },

    /// Something for the log of the cluster is larger than is taken: keep it elsewhere, and give its name. If it is the result of a
    /// [step](crate::Worker::step), that was done, and nobody knows what came of it.
    #[error("{what} takes {bytes} bytes, more than {limit} are not taken")]
    TooLarge {
        /// What it is, for people.
        what: String,
        /// Length of its JSON text.
        bytes: usize,
        /// Most that is taken.
        limit: usize,
    },
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof, WriteZero};
        match error.kind() {
            BrokenPipe | ConnectionReset | UnexpectedEof | WriteZero => Self::Closed,
            _ => Self::Io(error),
        }
    }
}
