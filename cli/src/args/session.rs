//! `rekindle session …`

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::apps::{AppSession, AppStart, SessionFilter};
use super::{Sizes, variable};

/// From where a paused session goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResumeFrom {
    /// The recovery line
    Line,
    /// The stable line
    Stable,
}

/// `session`
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Session {
    /// Start a session on the cluster
    Start {
        /// The deployment file
        #[arg(required_unless_present = "app")]
        file: Option<PathBuf>,
        #[command(flatten)]
        app: Box<AppStart>,
        /// Id of the session; random without it
        #[arg(long)]
        session: Option<String>,
        /// Stay, show what happens, and exit as the session ends or pauses
        #[arg(long)]
        watch: bool,
        /// With --watch only lines, as without a terminal: no table of the roles below them
        #[arg(long, requires = "watch")]
        plain: bool,
        /// Environment variable for every worker, before those of the file; may be given several times. It is stored and
        /// shown: a secret goes into `secrets` of the file
        #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
        env: Vec<(String, String)>,
        #[command(flatten)]
        sizes: Sizes,
        /// Time until the deadline, such as `30s`. Workers are told the deadline; the session does not end at it
        #[arg(long = "deadline", alias = "within", value_name = "TIME", value_parser = rekindle_files::parse_duration)]
        within: Option<Duration>,
        /// Begin where another session of the protocol stood: a file that `session snapshot` wrote
        #[arg(long, value_name = "SNAPSHOT")]
        from: Option<PathBuf>,
        /// The blob store of the agents, as for `agent start`: large states of the snapshot are copied there
        #[arg(long, value_name = "URL", requires = "from")]
        blobs: Option<String>,
    },
    /// List the sessions of deployment files, and the most recent sessions of apps
    List {
        /// Accept a possibly stale answer from any node; this leaves out app sessions
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        filter: SessionFilter,
    },
    /// Show one session: its roles, and its recoveries in short
    Show {
        /// Id of the session
        session: String,
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Show what happens in a session from its start, until it ends or pauses; or in many sessions, from now on
    Watch {
        /// Id of the session
        #[arg(required_unless_present_any = ["all", "prefix"], conflicts_with_all = ["all", "prefix", "after"])]
        session: Option<String>,
        /// All sessions
        #[arg(long, conflicts_with = "prefix")]
        all: bool,
        #[command(flatten)]
        many: Many,
        /// Only lines, as without a terminal: no table of the roles below them
        #[arg(long)]
        plain: bool,
    },
    /// Show what the workers of a session wrote to their standard error, and their lines for the log
    ///
    /// Of each role the newest process, all of them by time. The agents keep it until the session is forgotten.
    Logs(SessionLogs),
    /// Have all roles save their state at the same border, and wait until the session can go on from there whatever fails
    Checkpoint {
        /// Id of the session
        session: String,
        /// Only this role, and those that it talks to, directly or through others
        #[arg(long)]
        role: Option<String>,
    },
    /// Write to a file where a session can go on whatever fails, with the states that its roles saved there
    ///
    /// Nobody is stopped or asked: it is where the session stood at the last border at which all of them saved.
    /// `session checkpoint` before it makes that a recent one. `session start --from` begins another session there, on this
    /// cluster or another one.
    Snapshot {
        /// Id of the session
        session: String,
        /// Where to write it
        file: PathBuf,
        /// The blob store of the agents, as for `agent start`: states that are there are copied to the directory `FILE.states`
        #[arg(long, value_name = "URL")]
        blobs: Option<String>,
    },
    /// Print what roles have emitted, once no failure can undo it
    ///
    /// Each output once and in its order, also if this command is started again with `--after`.
    Output(SessionOutput),
    /// Print what a role has published last: how far it is, for example
    ///
    /// Its worker is not asked, and not disturbed. A recovery may undo what that tells of; what is to last is in `session output`.
    Query {
        /// Id of the session
        session: String,
        /// Which role
        #[arg(long)]
        role: String,
    },
    /// Send a message as an external role, one whose `command` is `["rekindle", "external"]`
    ///
    /// The cluster keeps the signal until the role has sent it, exactly once whatever fails. `session logs --role` shows what the
    /// role receives.
    #[command(aliases = ["say", "send"])]
    Signal {
        /// Id of the session
        session: String,
        /// The external role
        #[arg(long)]
        role: String,
        /// The receiver; not needed if only one role can receive this message
        #[arg(long)]
        to: Option<String>,
        /// Only if the role has sent so many messages before, `sent` in `session show -o json`: what you answer is then what you have
        /// seen. Else it answers what is there now, or with --to waits for its turn
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        /// For an app session: only as the answer to this open question, which `session show` prints
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
        question: Option<u64>,
        /// Label of the message
        label: String,
        /// Its payload, as JSON
        #[arg(default_value = "null")]
        payload: String,
    },
    /// Resume a paused session
    Resume {
        /// Id of the session
        session: String,
        /// From where: `line` does nothing again that need not be, `stable` sends all roles back to the stable line
        #[arg(long, value_enum, default_value_t = ResumeFrom::Line)]
        from: ResumeFrom,
        /// Only this role goes without what it has saved since the stable line, and others back as far as they must for that
        #[arg(long, conflicts_with = "from")]
        role: Option<String>,
        /// Only if it is this session of the name, as `session show -o json` says; of another one nothing is changed
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Restart a role, with time to end: after a change of its program, or when it misbehaves
    ///
    /// It goes on to the next place from which nothing is done twice. Who says it again does not want to wait for that.
    Restart {
        /// Id of the session
        session: String,
        /// Which role
        #[arg(long)]
        role: String,
        /// Only if it is this session of the name, as `session show -o json` says; of another one nothing is changed
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Have a role go to another agent, at the next border from which it can go on: nothing is done twice
    Move {
        /// Id of the session
        session: String,
        /// Which role
        #[arg(long)]
        role: String,
        /// Where to; any other one that takes it if not given
        #[arg(long, value_name = "AGENT")]
        to: Option<String>,
        /// Only if it is this session of the name, as `session show -o json` says; of another one nothing is changed
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// End a session and stop its workers
    Cancel {
        /// Id of the session
        session: String,
        /// Only if it is this session of the name, as `session show -o json` says; of another one nothing is changed
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    /// Delete a session that has ended, so that its name can be used again
    Delete {
        /// Id of the session
        session: String,
        /// Only if it is this session of the name, as `session show -o json` says; of another one nothing is changed
        #[arg(long, value_name = "NUMBER")]
        generation: Option<u64>,
    },
    #[command(flatten)]
    App(AppSession),
}

/// Which of many sessions are watched, and from when.
#[derive(Args, Clone, Debug)]
pub(crate) struct Many {
    /// The sessions whose names have this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Begin after this revision, which stands in front of each line and in `session list -o json`
    #[arg(long, value_name = "REVISION")]
    pub(crate) after: Option<u64>,
}

/// `session logs`
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionLogs {
    /// Id of the session
    pub(crate) session: String,
    /// Only of this role; may be given several times
    #[arg(long)]
    pub(crate) role: Vec<String>,
    /// Of the process before the newest one: what it said before it failed
    #[arg(long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Continue until the session ends, wherever its roles are started anew
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Begin with the last N lines of each process
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<u64>,
}

/// `session output`
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionOutput {
    /// Id of the session
    pub(crate) session: String,
    /// Only what this role has emitted
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Begin after this one of the role: the `number` of the last output that is known, as `-o json` says it
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "role")]
    pub(crate) after: u64,
    /// Continue until the session has ended
    #[arg(short, long)]
    pub(crate) follow: bool,
}
