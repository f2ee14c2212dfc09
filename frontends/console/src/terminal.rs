//! Groups the modules that write to standard output and standard error: formats, colour, a progress bar and non-blocking writes.

pub mod format;
pub mod output;
pub mod progress_bar;
mod queue;
pub mod stderr_log;
