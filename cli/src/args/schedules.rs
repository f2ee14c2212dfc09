//! `rekindle schedule …`

use clap::{Args, Subcommand};

use super::apps::past_ms;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Schedule {
    /// List the schedules of the deployed apps, with their next ticks
    List {
        /// Only the schedules of this app
        app: Option<String>,
    },
    /// Stop a schedule's ticks until `schedule resume`, also across deployments
    Pause(Named),
    /// Resume a paused schedule; `schedule backfill` makes up for the ticks that it missed
    Resume(Named),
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
pub(crate) struct Named {
    /// Name of the app
    pub(crate) app: String,
    /// Name of the schedule; not needed if the app has only one
    pub(crate) schedule: Option<String>,
}
