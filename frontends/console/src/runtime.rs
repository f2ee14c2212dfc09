//! Starts the Tokio runtime on which a command runs, and lets the command wait for SIGINT, SIGTERM or SIGHUP.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long shutdown waits for a thread that is blocked on disk I/O.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a future on a new multi-threaded runtime.
pub fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    run_in(&mut Builder::new_multi_thread(), future)
}

/// Like [`block_on`], for an agent or an embedded node. It uses half of the cores: the workers need the others, and each extra thread adds
/// a needless wake-up per message.
pub fn block_on_agent<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    run_in(Builder::new_multi_thread().worker_threads(threads), future)
}

/// Like [`block_on`], but single-threaded, for a helper process that only forwards bytes.
pub fn block_on_one_thread<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    run_in(&mut Builder::new_current_thread(), future)
}

fn run_in<T>(runtime: &mut Builder, future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = runtime.enable_all().build().context("cannot start the runtime")?;
    let result = runtime.block_on(future);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

/// Handlers for SIGINT, SIGTERM and SIGHUP. They are registered on creation, so an early signal is not lost.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<Signal>,
    /// Never awaited. Handling SIGXFSZ turns the file size limit into a write error instead of a silent exit.
    _limited: Signal,
}

impl Interrupts {
    pub fn new() -> Result<Self> {
        let interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
        let terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
        let hangup = if rekindle_os::is_signal_ignored(SignalKind::hangup().as_raw_value()) {
            None
        } else {
            Some(signal(SignalKind::hangup()).context("cannot handle SIGHUP")?)
        };
        let limited = SignalKind::from_raw(nix::sys::signal::Signal::SIGXFSZ as i32);
        let limited = signal(limited).context("cannot handle SIGXFSZ")?;
        Ok(Interrupts { interrupt, terminate, hangup, _limited: limited })
    }

    /// Waits for a signal, and returns its number.
    pub async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt().as_raw_value(),
            _ = self.terminate.recv() => SignalKind::terminate().as_raw_value(),
            Some(()) = async { self.hangup.as_mut()?.recv().await } => SignalKind::hangup().as_raw_value(),
        }
    }
}

pub fn signalled(signal: i32) -> ExitCode {
    ExitCode::from(u8::try_from(128 + signal).unwrap_or(1))
}
