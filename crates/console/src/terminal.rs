//! Standard output and standard error: formats, colour, non-blocking writes and the live session table.

pub mod format;
pub mod live;
pub mod output;
pub mod progress_bar;
pub mod queue;
pub mod stderr_log;
