//! Declares the subcommands and flags of `rekindle session`, which starts, inspects and controls sessions.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::apps::{Bulk, SessionFilter, SessionOperation, StartOptions, Why, id_or_filters};
use super::{Sizes, variable};

/// `session`
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Session {
    /// Start a session on the cluster
    Start {
        /// The deployment file, whose directory is deployed first
        #[arg(required_unless_present = "app")]
        file: Option<PathBuf>,
        #[command(flatten)]
        app: Box<StartOptions>,
        /// Id of the session; random by default
        #[arg(long)]
        session: Option<String>,
        /// Show the session's events until it ends or pauses
        #[arg(long)]
        watch: bool,
        /// With --watch: print plain lines, which is the default
        #[arg(long, requires = "watch")]
        plain: bool,
        /// Environment variable for every worker, overriding those in the file; may be repeated. The value is stored and
        /// displayed, so put secrets in the file's `secrets` instead
        #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
        env: Vec<(String, String)>,
        #[command(flatten)]
        sizes: Sizes,
        /// Time until the deadline, such as `30s`. Workers receive the deadline, but it does not end the session
        #[arg(long = "deadline",  value_name = "TIME", value_parser = rekindle_files::parse_duration_or_seconds)]
        within: Option<Duration>,
        /// Start from a file that `session snapshot` wrote for another session of the same protocol
        #[arg(long, value_name = "SNAPSHOT")]
        from: Option<PathBuf>,
    },
    /// List the most recent sessions
    List {
        #[command(flatten)]
        filter: SessionFilter,
    },
    /// Show a session, its roles and a summary of its recoveries
    Show {
        /// Id of the session
        session: String,
        /// Show the timeline of the session: steps with their arguments, results, attempts and durations, messages, signals,
        /// timers, children and recoveries
        #[arg(long)]
        steps: bool,
    },
    /// Show one session's events from its start until it ends or pauses, or follow new events of many sessions
    Watch {
        /// Id of the session
        #[arg(required_unless_present_any = ["all", "prefix"], conflicts_with_all = ["all", "prefix", "after"])]
        session: Option<String>,
        /// Watch all sessions
        #[arg(long, conflicts_with = "prefix")]
        all: bool,
        #[command(flatten)]
        many: WatchFlags,
        /// Print plain lines, which is the default
        #[arg(long)]
        plain: bool,
    },
    /// Show the log messages of a session's roles, which include the standard error of a deployment file's workers
    Logs(SessionLogs),
    /// Ask all roles for a checkpoint, and wait until no failure can undo the session's work so far
    Checkpoint {
        /// Id of the session
        session: String,
        /// Only this role, and the roles whose failure can roll it back
        #[arg(long)]
        role: Option<String>,
    },
    /// Export a session's durable progress to a file
    ///
    /// No worker is stopped or contacted. `session start --from` starts a new session from the file, on this cluster or another one.
    Snapshot {
        /// Id of the session
        session: String,
        /// The snapshot file to write
        file: PathBuf,
    },
    /// Print the outputs that roles have emitted, once no failure can roll them back
    ///
    /// Each output is printed exactly once and in order, even if you restart this command with `--after`.
    Output(SessionOutput),
    /// Print the value that a role last published, such as its progress
    ///
    /// The query does not contact or interrupt the worker. A recovery may roll back the work that the value reports; use
    /// `session output` for durable results.
    Query {
        /// Id of the session
        session: String,
        /// Name of the role
        #[arg(long)]
        role: Option<String>,
    },
    /// Send a signal to a workflow, or a message as an external role, such as a person's approval
    ///
    /// A workflow receives it with `ctx.signal`, and needs no --role.
    ///
    /// The role is declared with `app.external`, or with the command `["rekindle", "external"]` in a deployment file.
    /// `session show` prints its open question. A signal sent while no
    /// question is open is buffered and answers the next one, unless you pass --question or use a deployment file. A signal can also trigger an
    /// `on signal` branch.
    ///
    /// The cluster stores the signal until the role has sent it, exactly once even after failures.
    Signal {
        /// Id of the session
        session: String,
        /// The external role, or the role that receives the signal
        #[arg(long)]
        role: Option<String>,
        /// Only as the answer to this open question, which `session show` prints
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
        question: Option<u64>,
        /// Label of the message, or name of the signal
        label: String,
        /// Payload of the message, as JSON
        #[arg(default_value = "null", allow_negative_numbers = true)]
        payload: String,
    },
    /// Resume a paused session
    #[command(mut_arg("session", id_or_filters))]
    Resume {
        session: Option<String>,
        #[command(flatten)]
        bulk: Box<Bulk>,
        /// A role whose replay differs keeps what it now does, and the roles that depend on it roll back
        #[arg(long)]
        rollback: bool,
        /// Changed requests take their recorded outcomes. A stranded session first moves to the current version
        #[arg(long, conflicts_with = "rollback")]
        accept_changes: bool,
        /// You have undone this call, so an equal one runs again. Give its name, or its `ROLE:ID` from the pause
        #[arg(long, value_name = "CALL", conflicts_with_all = ["rollback", "accept_changes", "SessionFilter", "all"])]
        undone: Vec<String>,
        #[command(flatten)]
        answers: Box<super::repair::Answers>,
        /// Act only if the session has this generation (see `session show -o json`), not on another session with the same name
        #[arg(long, value_name = "NUMBER", conflicts_with_all = ["SessionFilter", "all"])]
        generation: Option<u64>,
        #[command(flatten)]
        why: Why,
    },
    /// Restart a role gracefully, for example when it misbehaves
    ///
    /// The role first runs to the next point from which no work is repeated. It gets a new process with the same code,
    /// and the other roles continue.
    Restart {
        /// Id of the session
        session: String,
        /// Name of the role
        #[arg(long)]
        role: String,
        /// Act only if the session has this generation (see `session show -o json`), not on another session with the same name
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Move a role to another agent at the next border from which it can resume, without repeating work
    ///
    /// All roles of the session restart at their next checkpoints. Unless the app is spread, they all move.
    Move {
        /// Id of the session
        session: String,
        /// Name of the role
        #[arg(long)]
        role: String,
        /// The target agent; by default any other eligible agent
        #[arg(long, value_name = "AGENT")]
        to: Option<String>,
        /// Act only if the session has this generation (see `session show -o json`), not on another session with the same name
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Cancel a session and stop its workers
    #[command(mut_arg("session", id_or_filters))]
    Cancel {
        session: Option<String>,
        #[command(flatten)]
        bulk: Box<Bulk>,
        /// Act only if the session has this generation (see `session show -o json`), not on another session with the same name
        #[arg(long, value_name = "NUMBER", conflicts_with_all = ["SessionFilter", "all"])]
        generation: Option<u64>,
        #[command(flatten)]
        why: Why,
    },
    /// Delete a session that has ended, so that its name can be used again
    #[command(mut_arg("session", id_or_filters))]
    Delete {
        session: Option<String>,
        #[command(flatten)]
        bulk: Box<Bulk>,
        /// Act only if the session has this generation (see `session show -o json`), not on another session with the same name
        #[arg(long, value_name = "NUMBER", conflicts_with_all = ["SessionFilter", "all"])]
        generation: Option<u64>,
        #[command(flatten)]
        why: Why,
        /// Also delete their finished children, and the finished descendants of those
        #[arg(long)]
        descendants: bool,
    },
    #[command(flatten)]
    Operation(SessionOperation),
}

/// Which of many sessions are watched, and from when.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchFlags {
    /// Watch the sessions whose names have this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Start after this revision, which is printed at the start of each line and by `session list -o json`
    #[arg(long, value_name = "REVISION")]
    pub(crate) after: Option<u64>,
}

/// `session logs`
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionLogs {
    /// Id of the session
    pub(crate) session: String,
    /// Only the logs of this role; may be repeated
    #[arg(long)]
    pub(crate) role: Vec<String>,
    /// Show the logs up to the last restart of each role, for example to see why it failed
    #[arg(long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Follow the logs until the session ends, across restarts on any agent
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Start with the last N lines
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<u64>,
}

/// `session output`
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionOutput {
    /// Id of the session
    pub(crate) session: String,
    /// Only the outputs of this role
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Start after this output of the role: the `number` that `-o json` printed for the last output you received
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "role")]
    pub(crate) after: u64,
    /// Follow new outputs until the session ends
    #[arg(short, long)]
    pub(crate) follow: bool,
}
