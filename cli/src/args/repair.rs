//! `rekindle session repair`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::apps::{Why, past_ms};

#[derive(Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("trial").args(["upgrade", "result", "dry_run"]).multiple(true)))]
pub(crate) struct RepairArgs {
    /// Id of the session
    #[arg(required_unless_present = "app", conflicts_with_all = ["app", "since", "until"])]
    pub(crate) session: Option<String>,
    /// The step's key, or its name for its last call. With --app, its name. `checkpoint` returns to the checkpoint before the last one
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) step: String,
    /// The step's role. Needed only if several roles have the step
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Give the step this result instead of running it again, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true, conflicts_with = "app")]
    pub(crate) result: Option<String>,
    /// Continue on the app's latest revision
    #[arg(long)]
    pub(crate) upgrade: bool,
    /// Accept without a pause that this effect stays although it is not repeated; `output` stands for outputs. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Vec<String>,
    /// A later step that you have undone yourself, so that it runs again. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) undone: Vec<String>,
    /// A later signal or external role's message that still counts; `callback` stands for callbacks. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) keep: Vec<String>,
    /// Such an answer that no longer counts. A callback gets a new URL. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) ask_again: Vec<String>,
    /// Skip the trials that replay the session against the new code, decode the result, and make a dry run exact
    #[arg(long, requires = "trial")]
    pub(crate) force: bool,
    /// Replay the repair in a trial, print which calls it would keep, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Repair the sessions of this app, or of its workflow APP.WORKFLOW
    #[arg(long, value_name = "NAME", requires_all = ["since", "until"], value_parser = NonEmptyStringValueParser::new())]
    pub(crate) app: Option<String>,
    /// With --app: from when the step was wrong, as a UTC time such as 2030-01-31T12:00:00Z, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = past_ms)]
    pub(crate) since: Option<u64>,
    /// With --app: until when, as a UTC time in the past. Repeating the command repairs no session twice
    #[arg(long, value_name = "TIME", value_parser = fixed_ms)]
    pub(crate) until: Option<u64>,
    #[command(flatten)]
    pub(crate) why: Why,
}

/// A repaired step runs after this time. An age would move past that run, and a second command would repeat it.
fn fixed_ms(text: &str) -> Result<u64, String> {
    let is_age = rekindle_files::parse_duration(text).is_ok();
    let is_past = |ms: &u64| *ms > 0 && UNIX_EPOCH + Duration::from_millis(*ms) <= SystemTime::now();
    let time = past_ms(text).ok().filter(|ms| !is_age && is_past(ms));
    time.ok_or_else(|| "use a UTC time in the past, such as 2020-01-31T12:00:00Z".to_owned())
}
