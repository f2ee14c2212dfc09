//! Declares the arguments of `rekindle dev`, `deploy`, `check` and `app …`, and those with which `session …` starts and operates sessions.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Arg, Args, Subcommand};
use rekindle_console::apps::millis;
use rekindle_console::sessions::views::parse_status;
use rekindle_files::{parse_duration, parse_duration_or_seconds};
use rekindle_proto::v1::AppStatus;

use super::run::own_address;
use super::{Sizes, variable};

/// `deploy`
#[derive(Args, Clone, Debug)]
pub(crate) struct Deploy {
    #[command(flatten)]
    pub(crate) app: AppSource,
    /// Drop a variable that an earlier --env has set; may be repeated. All others are kept
    #[arg(long, value_name = "NAME")]
    pub(crate) unset_env: Vec<String>,
    /// Name this code for `rekindle app release` [default: `code-` and a digest of the upload]
    #[arg(long, value_name = "VERSION", conflicts_with = "check")]
    pub(crate) version: Option<String>,
    /// Deploy nothing; replay the app's unfinished sessions against the new code, without running a step, and print those that could
    /// not be upgraded. The exit status is 1 if there are any
    #[arg(long)]
    pub(crate) check: bool,
    /// With --check: also exit with status 1 if a session is unchecked
    #[arg(long, requires = "check")]
    pub(crate) strict: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct AppSource {
    /// The app file (.py, .ts, .js or an executable), a Python MODULE:VARIABLE such as shop.flow:app, or a deployment file
    pub(crate) file: PathBuf,
    /// Environment variable for the workers; may be repeated. The cluster stores it, so keep secrets in the agent's environment
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
}

/// `check`
#[derive(Args, Clone, Debug)]
pub(crate) struct Check {
    /// A protocol (.scr), an app file (.py, .ts, .js or an executable), or a Python MODULE:VARIABLE such as shop.flow:app
    pub(crate) file: PathBuf,
    /// Edit the protocol's file: declare the fewest roles `on demand` that make it valid
    #[arg(long)]
    pub(crate) fix: bool,
    /// For a protocol: a role that its app declares external; may be repeated
    #[arg(long, value_name = "ROLE")]
    pub(crate) external: Vec<String>,
    /// For a protocol: a directory to search for imported modules; may be repeated
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Environment variable with which the app is imported; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
}

/// `dev`
#[derive(Args, Clone, Debug)]
pub(crate) struct Dev {
    #[command(flatten)]
    pub(crate) app: AppSource,
    /// Keep the cluster's data in this directory, so that sessions survive a restart
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Loopback address of the web UI and the HTTP API
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7180", value_parser = own_address)]
    pub(crate) web: SocketAddr,
    /// An origin, such as that of your front end, whose pages may read the streams and outputs of sessions; repeatable
    #[arg(long = "allow-origin", value_name = "ORIGIN", value_parser = rekindle_web::parse_origin)]
    pub(crate) origins: Vec<String>,
    /// A counted resource for an app's roles, as for `agent start`. Without any, their requests are ignored
    #[arg(long = "resource", value_name = "NAME=COUNT", value_parser = rekindle_model::revision::resources::parse)]
    pub(crate) resources: Vec<(String, u32)>,
}

/// `app`
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum App {
    /// List the deployed apps with their versions and schedules
    List,
    /// Start a canary, finish a release, or roll back
    ///
    /// Without --share, the version gets all new sessions, and the newer versions are withdrawn. The sessions of withdrawn workers finish their
    /// running steps, get a trial, and move. Those of uploaded code stay until `rekindle session upgrade`.
    Release {
        /// Name of the app
        app: String,
        /// A version that has workers or is deployed. With --share, it may also be a future one
        version: String,
        /// Give the version only this percentage of the new sessions, as a canary
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(..=100))]
        share: Option<u32>,
        /// Release only the service that has this role
        #[arg(long, value_name = "ROLE")]
        role: Option<String>,
    },
    /// Override a limit of steps, or list an app's limits
    ///
    /// An override replaces the earlier one of its key, and outlasts releases. A value that it omits stays as declared. With a LIMIT but no
    /// values, the command removes the override.
    Limit(AppLimit),
    /// List the versions of apps with their shares of new sessions, and the attached workers
    Workers {
        /// Only those of this app
        app: Option<String>,
    },
    /// Delete an app's schedules, also those of clients, and reject new sessions; its running sessions continue
    Delete {
        /// Name of the app
        app: String,
    },
}

/// `app limit`
#[derive(Args, Clone, Debug)]
pub(crate) struct AppLimit {
    /// Name of the app
    pub(crate) app: String,
    /// The limit to change. Without it, the command lists the limits and their overrides
    pub(crate) limit: Option<String>,
    /// Change it only for this key, such as a tenant
    #[arg(long, value_name = "KEY", requires = "limit")]
    pub(crate) key: Option<String>,
    /// How often an attempt may start, such as 10/s, 600/m or 100/15m
    #[arg(long, value_name = "RATE", requires = "limit")]
    pub(crate) rate: Option<String>,
    /// How many attempts may run at once
    #[arg(long, value_name = "N", requires = "limit")]
    pub(crate) concurrent: Option<u32>,
    /// How many attempts may start ahead of the rate; by default those of one second
    #[arg(long, value_name = "N", requires = "rate")]
    pub(crate) burst: Option<u32>,
}

/// `session start --app`
#[derive(Args, Clone, Debug)]
pub(crate) struct StartOptions {
    /// Start a session of this deployed app, or of its workflow APP.WORKFLOW, instead of a deployment file
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "env", "within"])]
    pub(crate) app: Option<String>,
    /// The input, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// Wait until the session finishes or pauses, and print its result
    #[arg(long, conflicts_with = "watch")]
    pub(crate) wait: bool,
    /// A label by which `session list` finds the session; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) label: Vec<(String, String)>,
    /// Start after this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_seconds, conflicts_with = "from")]
    pub(crate) delay: Option<Duration>,
    /// Sessions of one key and priority start in order, and keys take turns
    #[arg(long, value_name = "KEY", conflicts_with = "from")]
    pub(crate) key: Option<String>,
    /// Among waiting sessions, a higher priority comes first [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, conflicts_with = "from")]
    pub(crate) priority: Option<i32>,
    /// Start in this version of the app, or with ROLE=VERSION of that role's service; may be repeated
    #[arg(long, value_name = "VERSION", conflicts_with = "from")]
    pub(crate) version: Vec<String>,
    /// Wait for this quiet time, during which a debounced start with the same id or key replaces the input
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_seconds, conflicts_with = "from")]
    pub(crate) debounce: Option<Duration>,
    /// Cancel the session if it has not finished in this time, counted from the end of --delay
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_seconds)]
    pub(crate) session_timeout: Option<Duration>,
    /// Send this signal to the new session, or to the unfinished one that has the id
    #[arg(long, value_name = "NAME=JSON", value_parser = variable, conflicts_with = "from")]
    pub(crate) signal: Option<(String, String)>,
    /// Replace a finished session that has the id, or accept an existing one whatever its input
    #[arg(long, value_name = "WHICH", value_parser = ["finished", "existing"], conflicts_with = "from")]
    pub(crate) reuse: Option<String>,
    /// Start this workflow of the app
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    pub(crate) workflow: Option<String>,
}

/// `session list`
#[derive(Args, Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct SessionFilter {
    /// Only sessions of this app, or of its workflow APP.WORKFLOW
    #[arg(long, value_name = "NAME")]
    pub(crate) app: Option<String>,
    /// Only sessions with one of these statuses, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = parse_status)]
    pub(crate) status: Vec<AppStatus>,
    /// Only app sessions that no running workers can continue, in their own version or in the latest one
    #[arg(long)]
    pub(crate) stranded: bool,
    /// Only app sessions that wait for a worker of one of their roles
    #[arg(long)]
    pub(crate) awaits_worker: bool,
    /// Only sessions of this version of their app, or with ROLE=VERSION of that role's service
    #[arg(long, value_name = "VERSION")]
    pub(crate) version: Option<String>,
    /// Only app sessions that are retrying a step
    #[arg(long)]
    pub(crate) retrying: bool,
    /// Only app sessions with orphaned steps that are not resolved
    #[arg(long)]
    pub(crate) orphaned: bool,
    /// Only app sessions with this label; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) label: Vec<(String, String)>,
    /// Whether `label` ignores the labels that children have inherited.
    #[arg(skip)]
    pub(crate) own_labels: bool,
    /// Only sessions that are not children of another
    #[arg(long)]
    pub(crate) roots: bool,
    /// Only sessions whose id contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) search: Option<String>,
    /// Only sessions that started within this time, such as 2h, or since this UTC time, such as 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = past_ms)]
    pub(crate) since: Option<u64>,
    /// Only sessions that started longer ago than this, such as 30d, or before this UTC time. For `delete`, they must also have ended by then
    #[arg(long, value_name = "TIME", value_parser = past_ms)]
    pub(crate) until: Option<u64>,
    /// Only sessions that ended within this time, or since this UTC time
    #[arg(long, value_name = "TIME", value_parser = past_ms)]
    pub(crate) ended_since: Option<u64>,
    /// Only sessions that ended longer ago than this, or before this UTC time
    #[arg(long, value_name = "TIME", value_parser = past_ms)]
    pub(crate) ended_until: Option<u64>,
    /// Maximum number of app sessions, newest first [default: 100 for `list`, otherwise all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
    /// Continue a listing from its `next_page_token`
    #[arg(long, value_name = "TOKEN")]
    pub(crate) page_token: Option<String>,
}

/// The sessions on which a command acts if it has no id.
#[derive(Args, Clone, Debug)]
pub(crate) struct Bulk {
    #[command(flatten)]
    pub(crate) filter: SessionFilter,
    /// Let --label also match the children that have inherited the label, as it does in `session list`
    #[arg(long, requires = "label")]
    pub(crate) inherited: bool,
    /// Act on every session to which the command applies
    #[arg(long)]
    pub(crate) all: bool,
    /// Print the matching sessions without changing them
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Makes a session's id the alternative to [`Bulk`].
pub(super) fn id_or_filters(id: Arg) -> Arg {
    id_or_selection(id).conflicts_with("dry_run")
}

/// The same for a command that also has a dry run for one session.
fn id_or_selection(id: Arg) -> Arg {
    id.help("Id of the session; without it, the command acts on the sessions that match the filters")
        .required_unless_present_any(["SessionFilter", "all"])
        .conflicts_with_all(["SessionFilter", "all", "inherited"])
}

/// The `session` commands that exist only for apps.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum SessionOperation {
    /// Wait until an app session finishes or pauses, and print its result
    Result {
        /// Id of the session
        session: String,
    },
    /// Send a request that a workflow receives with `ctx.request`, and print the reply
    Request(Request),
    /// Print the provisional output of an app session until it finishes
    Stream {
        /// Id of the session
        session: String,
        /// Only the output of this role
        #[arg(long)]
        role: Option<String>,
        /// Start after this `cursor`, which `-o json` prints
        #[arg(long, value_name = "CURSOR", default_value_t = 0)]
        after: u64,
        /// Also print the output of its descendants, each value with its session
        #[arg(long)]
        children: bool,
    },
    /// Show a session with its children and their descendants
    Tree {
        /// Id of the session
        session: String,
    },
    /// Pause a session until `session resume`
    #[command(mut_arg("session", id_or_filters))]
    Pause(Stop),
    /// Stop an app session at once, without cleanup or compensations
    #[command(mut_arg("session", id_or_filters))]
    Terminate(Stop),
    /// Change the sizes of an app session's role families, at the head of its next loop
    Resize {
        /// Id of the session
        session: String,
        /// The new sizes, such as trainer=12
        #[arg(required = true, value_name = "FAMILY=N", value_parser = family_size)]
        sizes: Vec<(String, u32)>,
        #[command(flatten)]
        why: Why,
    },
    /// Move an app session to the current version; a running one moves at the head of its next loop
    ///
    /// An agent first replays the session against the new code, without running a step. The upgrade is refused if the replay differs,
    /// or if the move needs an attached worker that is absent.
    #[command(mut_arg("session", id_or_filters))]
    Upgrade {
        session: Option<String>,
        #[command(flatten)]
        bulk: Box<Bulk>,
        /// Upgrade without replaying first
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        why: Why,
    },
    /// Write app sessions to files, which `rekindle.testing.replay` replays against new code
    ///
    /// Finished sessions can be exported too. A file has the session's input, step results and callback secrets.
    #[command(mut_arg("session", id_or_filters))]
    Export {
        session: Option<String>,
        #[command(flatten)]
        bulk: Box<Bulk>,
        /// The directory, which gets one file for each session
        #[arg(long, value_name = "DIRECTORY")]
        to: PathBuf,
    },
    /// Correct a step of an app session, and redo only the calls that change because of it
    ///
    /// The step gets --result, or runs again. A later call keeps its outcome if it is equal and follows the same effects. The other
    /// effects are compensated, and the session first pauses if one cannot be. With --app, --since and --until instead of an id, the
    /// step runs again in every unfinished session in which it ran in that time, and the finished ones are listed.
    Repair(Box<super::repair::RepairArgs>),
    /// Remove the values of app sessions, and of their children and forks, from every node and the blob store
    ///
    /// Each id stays in use for its `keep`. The exit status is 1 unless all have confirmed.
    Erase(Box<super::erase::EraseArgs>),
    /// Mark the orphaned steps of app sessions as handled, also if they have finished
    Resolve(Box<super::repair::ResolveArgs>),
    /// Take a role of an app session back to before a step, with the roles that depend on it
    ///
    /// The steps past that line are compensated if they can be, and run again. Each other effect needs --confirm, and each
    /// answer --keep or --ask-again. Without them, the command lists those and changes nothing. A paused session is resumed.
    #[command(mut_arg("dry_run", |flag| {
        flag.help("Print which roles would go back, how far and why, or with filters the matching sessions, and change nothing")
    }))]
    #[command(mut_arg("session", id_or_selection))]
    Rewind {
        session: Option<String>,
        #[command(flatten)]
        point: RewindPoint,
        #[command(flatten)]
        bulk: Box<Bulk>,
        #[command(flatten)]
        repair: Box<Repair>,
    },
    /// Start a new session from the journals of an app session, which may have finished, taken back to before a step
    ///
    /// Only that step and what depends on it run again. The original is unchanged, and its steps are never compensated.
    Fork {
        /// Id of the original session
        session: String,
        /// Id of the new session
        #[arg(long = "as", value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        fork_as: String,
        #[command(flatten)]
        point: RewindPoint,
        /// A later signal that counts in the fork too, by its name or number. Repeatable
        #[arg(long, value_name = "NAME")]
        keep: Vec<String>,
        /// A later signal that the fork waits for again. Repeatable
        #[arg(long, value_name = "NAME")]
        ask_again: Vec<String>,
        /// Print which roles would go back, how far and why, and start nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("trial").args(["upgrade", "result"]).multiple(true)))]
pub(crate) struct Repair {
    /// Give the step this result instead of running it again, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", requires = "step", allow_negative_numbers = true)]
    pub(crate) result: Option<String>,
    /// Accept that this effect past the line stays and may happen twice; `output` stands for outputs. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Vec<String>,
    /// A step past the line that you have undone yourself: it is not listed, and gets a new idempotency key. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) undone: Vec<String>,
    /// A later signal that counts again, by its name or number; `callback` stands for a callback from before the step. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) keep: Vec<String>,
    /// Such an answer that no longer counts. A later callback gets a new URL. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) ask_again: Vec<String>,
    /// Skip the trial that replays what remains of the session against the new code, and that decodes the result
    #[arg(long, requires = "trial")]
    pub(crate) force: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RewindPoint {
    /// The role that goes back; without --step, to its checkpoint. Needed only if several roles have the step
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// The step's key, or its name for its last call. Default: the last step, if it failed
    #[arg(long, value_name = "KEY")]
    pub(crate) step: Option<String>,
    /// Continue on the app's current version
    #[arg(long)]
    pub(crate) upgrade: bool,
    #[command(flatten)]
    pub(crate) why: Why,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Request {
    /// Id of the session
    pub(crate) session: String,
    /// Name of the request
    pub(crate) name: String,
    /// Its payload, as JSON or @FILE
    #[arg(allow_negative_numbers = true)]
    pub(crate) payload: Option<String>,
    /// The role that receives it, if the session has several
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// A repetition with the same key prints the same reply, and sends nothing
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Stop {
    pub(crate) session: Option<String>,
    #[command(flatten)]
    pub(crate) bulk: Box<Bulk>,
    /// The reason that `session show` prints, and that the timeline and the audit log record
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Why {
    /// The reason that the timeline and the audit log record
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

impl Why {
    pub(crate) fn text(&self) -> String {
        self.reason.clone().unwrap_or_default()
    }
}

fn family_size(text: &str) -> Result<(String, u32), String> {
    let size = text.split_once('=').and_then(|(family, size)| Some((family.to_owned(), size.parse().ok()?)));
    size.ok_or_else(|| "use FAMILY=N, such as trainer=8".to_owned())
}

pub(super) fn past_ms(text: &str) -> Result<u64, String> {
    let time = match parse_duration(text) {
        Ok(age) => SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH),
        Err(_) => humantime::parse_rfc3339_weak(text)
            .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")))
            .map_err(|_| "use a duration such as 2h, or a UTC time such as 2030-01-31T12:00:00Z".to_owned())?,
    };
    Ok(millis(time.duration_since(UNIX_EPOCH).unwrap_or_default()))
}
