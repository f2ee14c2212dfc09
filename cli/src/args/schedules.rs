//! Declares the subcommands and flags of `rekindle schedule`, which manages the schedules that start sessions.

use std::time::Duration;

use clap::{Args, Subcommand};
use rekindle_files::parse_duration_or_seconds;

use super::apps::past_ms;
use super::variable;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Schedule {
    /// List the schedules of the deployed apps, with their next ticks
    List {
        /// Only the schedules of this app or workflow
        app: Option<String>,
        /// Only the schedules with this label; may be repeated
        #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
        label: Vec<(String, String)>,
    },
    /// Create a schedule, or replace one that a client has set; a pause stays
    Set(Set),
    /// Delete a schedule that a client has set; its sessions continue
    Delete {
        /// Name of the app
        app: String,
        /// Name of the schedule
        schedule: String,
    },
    /// Stop a schedule's ticks until `schedule resume`, also across deployments
    Pause(Named),
    /// Resume a paused schedule; `schedule backfill` makes up for the ticks that it missed
    Resume {
        #[command(flatten)]
        named: Named,
        /// Resume all schedules of clients that a restore of the cluster has paused
        #[arg(long, conflicts_with = "schedule")]
        restored: bool,
    },
    /// Start a session with the schedule's input now, even if it is paused or its last session is unfinished
    Trigger(Named),
    /// Start a session for each past tick that has none
    ///
    /// Each session gets the id that its tick would have given it, so the command can be repeated. The sessions may overlap; the app's
    /// `max_concurrent` limits how many run at once.
    Backfill {
        #[command(flatten)]
        named: Named,
        /// The earliest tick: a UTC time such as 2030-01-31T12:00:00Z, a date, or an age such as 2d
        #[arg(long, value_name = "TIME", value_parser = past_ms)]
        from: u64,
        /// The latest tick [default: now]
        #[arg(long, value_name = "TIME", value_parser = past_ms)]
        to: Option<u64>,
        /// Print the sessions without starting them
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Set {
    /// Name of the app, or APP.WORKFLOW if it has several
    pub(crate) app: String,
    /// Name of the schedule, unique within the app
    pub(crate) schedule: String,
    /// Five fields, or six with seconds first, such as "0 8 * * *"
    pub(crate) cron: String,
    /// The input of its sessions, as JSON or @FILE, of at most 4 KiB
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// An IANA name, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    pub(crate) timezone: String,
    /// A label of the schedule and its sessions; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) label: Vec<(String, String)>,
    /// The key of its sessions
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// What a tick does while the previous session is unfinished
    #[arg(long, value_name = "WHAT", value_parser = ["skip", "allow"], default_value = "skip")]
    pub(crate) overlap: String,
    /// Skip a tick that has not begun to run within this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_seconds)]
    pub(crate) max_late: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Named {
    /// Name of the app
    pub(crate) app: String,
    /// Name of the schedule; not needed if the app has only one
    pub(crate) schedule: Option<String>,
}
