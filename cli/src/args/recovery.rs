//! `rekindle recovery …`

use clap::Subcommand;

use super::WatchFlags;

/// `recovery`
#[derive(Subcommand, Debug)]
pub(crate) enum Recovery {
    /// List the recoveries of a session
    List {
        /// Id of the session
        session: String,
    },
    /// Show the failures and recoveries of all sessions as they happen
    Watch(WatchFlags),
    /// Show one recovery: the failed roles, where each role rolled back to, and the timings
    Show {
        /// Id of the session
        session: String,
        /// Number of the recovery
        number: u32,
    },
    /// Explain why each role was restarted or unaffected, and what restarting other roles would have cost
    Explain {
        /// Id of the session
        session: String,
        /// Number of the recovery
        number: u32,
    },
}
