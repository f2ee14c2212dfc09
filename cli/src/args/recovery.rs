//! Declares the subcommands and flags of `rekindle recovery`, which lists, watches and explains the recoveries of sessions.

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
    /// Show one recovery: its cause, and where each role rolled back to
    Show {
        /// Id of the session
        session: String,
        /// Number of the recovery
        number: u32,
    },
    /// Explain why each role was restarted or unaffected
    Explain {
        /// Id of the session
        session: String,
        /// Number of the recovery
        number: u32,
    },
}
