//! Implements the commands `run` and `serve`, which run an attached worker. A signal such as SIGTERM begins its shutdown, and a second one
//! ends the grace period.

use std::future::pending;
use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::arguments::{Run, Serve};
use super::health;
use crate::app::App;
use crate::client::StartOptions;
use crate::error::Result;
use crate::logging;
use crate::serving::options::{Purpose, ServeOptions};
use crate::serving::service::{Starting, WorkerThread};
use crate::serving::worker::Worker;

const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long the process may take to end while a cancelled step still runs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(app: App, Run { workflow, input, id }: Run) -> Result {
    logging::install_default();
    let target = workflow.map_or_else(|| app.name().to_owned(), |workflow| format!("{}.{workflow}", app.name()));
    let mut options = ServeOptions::default();
    options.purpose = Purpose::Run;
    let starting = Starting::new(app, options)?;
    let thread = Arc::clone(&starting.thread);
    let serving = starting.ready().await?;
    let mut signals = Signals::new()?;
    let result = serving.run(&target, &input, StartOptions::default().id(&id), signals.next()).await;
    let printed = result.map(|result| {
        let json: &[u8] = if result.content_type.is_empty() { b"null" } else { &result.data };
        io::stdout().write_all(&[json, b"\n"].concat())
    });
    shut_down(&thread, signals, printed.is_err()).await;
    Ok(printed??)
}

pub(super) async fn serve(app: App, Serve { mut options, health, .. }: Serve) -> Result {
    logging::install_default();
    let bind = |address: String| {
        TcpListener::bind(&address).map_err(|error| format!("--health cannot listen on {address}: {error}"))
    };
    let listener = health.map(bind).transpose()?;
    let version = if options.version.is_empty() { "default" } else { &options.version };
    let announcement = format!("serving app `{}`, version `{version}`", app.name());
    let mut signals = Signals::new()?;
    options.purpose = Purpose::Command;
    let starting = Starting::new(app, options)?;
    let thread = Arc::clone(&starting.thread);
    if let Some(listener) = listener {
        health::listen(listener, Arc::clone(&thread.worker));
    }
    exit_when_blocked(Arc::clone(&thread.worker));
    let serve = async {
        let _serving = starting.ready().await?;
        thread.worker.attached().await;
        tracing::info!(target: "rekindle", "{announcement}");
        pending().await
    };
    let result: Result = tokio::select! {
        result = serve => result,
        () = signals.next() => Ok(()),
    };
    shut_down(&thread, signals, result.is_err()).await;
    result
}

async fn shut_down(thread: &WorkerThread, mut signals: Signals, has_failed: bool) {
    tokio::select! {
        () = thread.shutdown() => {}
        () = signals.next() => thread.worker.stop(Duration::ZERO),
    }
    thread.shutdown().await;
    if thread.worker.grace_left() == Some(Duration::ZERO) {
        // Dropping the runtime would wait for steps that block a thread.
        std::thread::spawn(move || {
            std::thread::sleep(EXIT_TIMEOUT);
            std::process::exit(has_failed.into());
        });
    }
}

/// Lets the supervisor of the process replace it.
fn exit_when_blocked(worker: Arc<Worker>) {
    std::thread::spawn(move || {
        while worker.grace_left().is_none() {
            if worker.is_blocked() {
                logging::warn("exiting, because the runtime stays blocked; move blocking calls to `spawn_blocking`");
                std::process::exit(1);
            }
            std::thread::sleep(WATCH_INTERVAL);
        }
    });
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Signals { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
