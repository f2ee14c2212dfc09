//! Copies the output of an app's processes to the agent's log.

use rekindle_model::ids::{Incarnation, SessionId};
use rekindle_processes::log::rate_limit::LogRateLimiter;
use rekindle_processes::log::{LogLines, WorkerLog};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::Instant;

use crate::shell::Environment;
use crate::shell::workers::mask::Mask;

/// Copies standard output or error of the process with this number until it ends. `is_logged` sees each masked line.
pub(crate) async fn copy(
    mut pipe: pipe::Receiver,
    (app, number): (&str, u64),
    environment: &Environment,
    mask: &Mask,
    mut is_logged: impl FnMut(&str) -> bool,
) {
    let (limits, session) = (&environment.limits, SessionId(app.to_owned()));
    let mut limiter = LogRateLimiter::new(limits.log_burst_bytes, limits.log_bytes_per_second, Instant::now());
    let mut line = |text: &str| {
        let text = &*mask.text(text);
        if is_logged(text) {
            limiter.take(text, Instant::now(), |text| {
                (environment.log)(&WorkerLog {
                    session: &session,
                    role: "worker",
                    incarnation: Incarnation(number),
                    text,
                });
            });
        }
    };
    let (mut lines, mut chunk) = (LogLines::new(limits.log_line_bytes), vec![0; 8 << 10]);
    while let Ok(count @ 1..) = pipe.read(&mut chunk).await {
        lines.push(&chunk[..count], &mut line);
    }
    lines.finish(line);
}
