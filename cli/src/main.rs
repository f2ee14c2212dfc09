//! The `rekindle` binary: parses the command line, runs the command, and converts its outcome to an exit status.

mod args;
mod commands;
mod embedded;
mod trust;

use std::process::ExitCode;

use anyhow::Context;
use clap::CommandFactory;
use rekindle_console::exit;
use rekindle_console::terminal::format::{Format, LogFormat};
use rekindle_console::terminal::output::{self, Output};
use rekindle_console::terminal::stderr_log;
use rekindle_local::workers;
use rekindle_node::{ExitKind, StartError};
use tracing_subscriber::EnvFilter;

use crate::args::{Cli, Command, Global, settings};
use crate::commands::project::{demo, dev, init, lint, run, test};
use crate::commands::{deploy, mcp, schedules, session, shared, worker};

#[global_allocator]
static ALLOCATOR: rekindle_os::heap::Allocator = rekindle_os::heap::Allocator;

/// Never returns: that would run C++ static destructors while other threads may still use a database.
fn main() {
    let code = run();
    // Commands flush their own output. A flush here could wait for a thread that is blocked on a stalled reader.
    exit::end(code)
}

fn run() -> ExitCode {
    end_on_panic();
    if std::env::args_os().skip(1).eq(["keeper"]) {
        // Skip argument parsing and all other setup: the keeper should depend on as little as possible, and each
        // worker's start waits for a launcher that takes this path.
        return workers::keep();
    }
    let cli = match settings::parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(answer) => return exit::clap(&answer),
    };
    let output = Output::new(cli.global.output, cli.global.color, cli.global.log_format);
    let outcome = start_log(&cli.global).and_then(|()| dispatch(cli, &output));
    let code = match outcome {
        Ok(code) => code,
        Err(error) => exit::report(&error, node_status(&error), &output),
    };
    stderr_log::finish();
    code
}

fn start_log(global: &Global) -> anyhow::Result<()> {
    // Later directives override earlier ones, so a filter for one target leaves the warnings of the others on.
    let filter = format!("warn,{},{},{}", rekindle_node::LIBRARY_LOG, rekindle_node::AUDIT_LOG, global.log);
    let filter = EnvFilter::try_new(filter).map_err(|error| exit::usage(format!("--log `{}`: {error}", global.log)))?;
    stderr_log::start(global.log_format).context("cannot start the thread that writes to standard error")?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| stderr_log::LogWriter);
    match global.log_format {
        LogFormat::Text => log.with_ansi(output::colour_on_stderr(global.color)).init(),
        LogFormat::Json => log.json().flatten_event(true).with_current_span(false).with_span_list(false).init(),
    }
    Ok(())
}

fn dispatch(cli: Cli, output: &Output) -> anyhow::Result<ExitCode> {
    let Cli { mut global, command, settings } = cli;
    refuse_other_formats(global.output, &command)?;
    rekindle_agent::python::register_package(embedded::PYTHON_PACKAGE, embedded::PYTHON_PROJECT);
    rekindle_console::apps::describe::node::register_package(embedded::TYPESCRIPT_PACKAGE);
    global.resolve_https();
    global.configure_encryption()?;
    let _embedded = shared::discovery::redirect(&mut global, &command)?;
    match command {
        Command::Worker(worker) => worker::run(&worker, &global, output),
        Command::Embedded(embedded) => shared::run(&embedded, &global, output),
        Command::Demo(demo) => demo::run(&demo, &global, output),
        Command::Init(init) => init::run(&init, output),
        Command::Run(run) => run::run(&run, &global, output),
        Command::Dev(dev) => dev::run(&dev, &global, output),
        Command::Deploy(deploy) => deploy::run(&deploy, &global, output),
        Command::Schedule(schedule) => schedules::run(&schedule, &global, output),
        Command::App(app) => commands::app::manage(&app, &global, output),
        Command::Check(check) => lint::run(&check, output),
        Command::Test(test) => test::run(&test, &global, output),
        Command::Mcp(mcp) => mcp::run(&mcp, &global),
        Command::JsonLines { spec } => rekindle_console::runtime::block_on_one_thread(async {
            let serve = async { rekindle_agent::json_lines::serve(serde_json::from_str(&spec)?).await };
            serve.await.context("only an agent starts `rekindle json-lines`").and(Ok(ExitCode::SUCCESS))
        }),
        Command::StandIn(stand_in) => test::stand_in(&stand_in),
        Command::Node(node) => commands::cluster::node::run(node, &settings, &global, output),
        Command::Agent(agent) => commands::cluster::agent::run(agent, &settings, &global, output),
        Command::Cluster(cluster) => commands::cluster::run(&cluster, &global, output),
        Command::Health { strict: true, .. } => commands::cluster::health::run_strict(&global, output),
        Command::Health { agent, .. } => commands::cluster::health::run(agent.as_deref(), &global, output),
        Command::Tls(tls) => commands::cluster::tls::run(&tls, output),
        Command::Protocol(protocol) => commands::protocol::run(protocol, &global, output),
        Command::Session(session) => session::run(&session, &global, output),
        Command::Recovery(recovery) => session::recoveries::run(&recovery, &global, output),
        Command::Debug(debug) => commands::debug::run(&debug, &global, output),
        Command::Keeper => Err(exit::usage("`keeper` takes no flags")),
        Command::Completions { shell } => {
            // Generate into memory first, because `clap_complete` panics on a write error.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "rekindle", &mut script);
            output.line(String::from_utf8_lossy(&script).trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Rejects an output format that the command does not support.
fn refuse_other_formats(wanted: Format, command: &Command) -> anyhow::Result<()> {
    let formats = command.formats();
    if formats.contains(&wanted) {
        return Ok(());
    }
    let names: Vec<String> = formats.iter().map(|format| format!("`{}`", format.name())).collect();
    let (wanted, names) = (wanted.name(), names.join(", "));
    Err(exit::usage(format!(
        "-o {wanted}: this command does not print `{wanted}`\nhint: its formats are {names}; `protocol graph` has all"
    )))
}

/// Makes a panic in any task or thread end the process, with a status of its own, after it was reported.
///
/// `panic = "abort"` in the profile would compile every dependency twice, for binaries and for tests.
fn end_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("without a name");
        let backtrace = std::backtrace::Backtrace::capture();
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            stderr_log::say(&backtrace.to_string());
        }
        stderr_log::finish();
        rekindle_node::end(ExitKind::Panicked, &format!("this is a defect, please report it: thread {name}: {info}"));
    }));
}

/// The exit status of a node that failed to start, if that is the error.
fn node_status(error: &anyhow::Error) -> Option<u8> {
    error.downcast_ref::<StartError>().and_then(StartError::ending).map(ExitKind::exit_status)
}
