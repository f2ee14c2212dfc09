//! Declares the flags of `rekindle session repair` and `session resolve`, and those of `session resume` that belong to a repair.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use rekindle_proto::v1::AppAction;

use super::apps::{Bulk, Why, id_or_filters, past_ms};

#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "one for each flag")]
pub(crate) struct RepairArgs {
    /// Id of the session
    #[arg(required_unless_present = "app", conflicts_with_all = ["app", "since", "until"])]
    pub(crate) session: Option<String>,
    /// The step's key, or its name for its last call. With --app, its name. A child is named by its key, its id or its workflow.
    /// `checkpoint` returns to the checkpoint before the last one. Repeatable for one session
    #[arg(long, value_name = "KEY", required = true, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) step: Vec<String>,
    /// The step's role, or a family for all its members. Needed only if several roles of one session have the step
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Give the step this result instead of running it again, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true, conflicts_with = "app")]
    pub(crate) result: Option<String>,
    /// With --result: renew the values of `ctx.uuid()` after the step, so the steps that pass them are compensated and run again
    #[arg(long, requires = "result")]
    pub(crate) new_uuids: bool,
    /// Continue on the app's current version
    #[arg(long)]
    pub(crate) upgrade: bool,
    /// Accept without a pause that this effect stays although it is not repeated; `output` stands for outputs. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Vec<String>,
    /// A later step that you have undone yourself, so that it runs again. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) undone: Vec<String>,
    /// A later signal or external role's message that still counts, by its name or number; `callback` stands for callbacks and links. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) keep: Vec<String>,
    /// Such an answer that no longer counts. A callback or a link gets a new URL. Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) ask_again: Vec<String>,
    /// Skip the trials that replay the session against the new code, decode the result, and make a dry run exact
    #[arg(long)]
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

#[derive(Args, Clone, Debug)]
pub(crate) struct Answers {
    /// After the pause of a repair: this answer still counts, by its name or number; `callback` keeps the URLs of callbacks and links.
    /// After a pause for results that no code has taken: this step is not compensated. Repeatable
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rollback", "accept_changes"])]
    pub(crate) keep: Vec<String>,
    /// After a pause for results that no code has taken: compensate this step. Repeatable
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rollback", "accept_changes"])]
    pub(crate) undo: Vec<String>,
    /// After the pause of a repair: this answer no longer counts; `callback` withdraws those URLs, and makes new ones. Repeatable
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rollback", "accept_changes"])]
    pub(crate) ask_again: Vec<String>,
    /// After the pause of a repair: accept that this step or child stays in effect, and may happen twice. Repeatable
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rollback", "accept_changes"])]
    pub(crate) confirm: Vec<String>,
}

impl Answers {
    pub(crate) fn is_given(&self) -> bool {
        [&self.keep, &self.undo, &self.ask_again, &self.confirm].iter().any(|names| !names.is_empty())
    }

    pub(crate) fn action(&self) -> AppAction {
        if self.is_given() { AppAction::ResumeRepair } else { AppAction::Resume }
    }
}

#[derive(Args, Clone, Debug)]
#[command(mut_arg("session", id_or_filters))]
pub(crate) struct ResolveArgs {
    #[arg(index = 1)]
    pub(crate) session: Option<String>,
    /// The key or the name of a step, with an optional ROLE: in front. Default: all orphaned steps
    #[arg(index = 2, value_parser = NonEmptyStringValueParser::new())]
    step: Option<String>,
    /// The same as STEP, for use with filters
    #[arg(long = "step", value_name = "STEP", conflicts_with = "step", value_parser = NonEmptyStringValueParser::new())]
    named_step: Option<String>,
    /// What you have done about them
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    #[command(flatten)]
    pub(crate) bulk: Bulk,
}

impl ResolveArgs {
    pub(crate) fn step(&self) -> Option<&str> {
        self.step.as_deref().or(self.named_step.as_deref())
    }
}

/// A repaired step runs after this time. An age would move past that run, and a second command would repeat it.
fn fixed_ms(text: &str) -> Result<u64, String> {
    let is_age = rekindle_files::parse_duration(text).is_ok();
    let is_past = |ms: &u64| *ms > 0 && UNIX_EPOCH + Duration::from_millis(*ms) <= SystemTime::now();
    let time = past_ms(text).ok().filter(|ms| !is_age && is_past(ms));
    time.ok_or_else(|| "use a UTC time in the past, such as 2020-01-31T12:00:00Z".to_owned())
}
