//! Dispatches the commands of an app's executable, such as `run` and `serve`. Unlike the rest of the crate, they own the process.

mod arguments;
mod attached;
mod health;
mod hosted;

use std::io::{self, Write};
use std::process::ExitCode;

use futures::future::BoxFuture;

use self::arguments::{Command, USAGE};
use crate::app::App;
use crate::error::Result;

impl App {
    /// Runs the command that the process was started with, on the current Tokio runtime, and returns its exit status.
    ///
    /// | arguments | the process |
    /// |---|---|
    /// | none, or `--workflow NAME`, `--input JSON` and `--id ID` | [runs one session](Self::run_session), and prints its result |
    /// | `serve`, with the options of `rekindle worker` | [serves](Self::serve) until SIGTERM or SIGINT |
    /// | `describe --out PATH` | writes the manifest, for `rekindle run`, `dev` and `deploy` |
    /// | `worker` | hosts roles for the agent that has started it |
    ///
    /// The commands handle signals, and exit the process where a blocked thread would keep it alive. The first two log to standard
    /// error, unless the program has set a `tracing` subscriber.
    pub async fn run(self) -> ExitCode {
        exit_code(self.command().await)
    }

    /// Hosts roles for the agent that has started this process, whatever its arguments are. For a program with its own command line.
    pub async fn work(self) -> ExitCode {
        exit_code(hosted::work(self).await)
    }

    /// Boxed, so that this crate compiles the commands. Otherwise every build of an app would.
    fn command(self) -> BoxFuture<'static, Result> {
        Box::pin(dispatch(self))
    }
}

async fn dispatch(app: App) -> Result {
    app.check()?;
    let command = Command::parse(&std::env::args_os().skip(1).collect::<Vec<_>>())?;
    match command {
        Command::Help => Ok(io::stdout().write_all(USAGE.as_bytes())?),
        Command::Worker => hosted::work(app).await,
        Command::Describe { out } => {
            let text = format!("{:#}\n", app.manifest()?);
            let Some(out) = out else { return Ok(io::stdout().write_all(text.as_bytes())?) };
            Ok(std::fs::write(&out, text).map_err(|error| format!("cannot write {}: {error}", out.display()))?)
        }
        Command::Run(run) => attached::run(app, run).await,
        Command::Serve(serve) if serve.is_trial => hosted::replay(app, serve.options.served_roles()).await,
        Command::Serve(serve) => attached::serve(app, *serve).await,
    }
}

fn exit_code(result: Result) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    let _ = writeln!(io::stderr(), "error: {error}");
    ExitCode::FAILURE
}
