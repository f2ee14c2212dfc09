//! Chooses the engine for the commands that take either an app or a deployment file.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::apps::app_file::is_app_file;
use rekindle_console::apps::describe::Language;
use rekindle_console::deployment::as_app;
use rekindle_console::exit;
use rekindle_console::terminal::output::Output;
use rekindle_local::crash_test;

use super::{apps, changes, deployment, lookup, relocate};
use crate::args::test::{StandIn, Test};
use crate::args::{Global, Recovery, Run, Session};

pub(crate) fn run(args: Run, global: &Global, output: &Output) -> Result<ExitCode> {
    if is_app_file(&args.file) || as_app::is_app(&args.file, &args.sizes.by_family()) {
        return apps::run::run(&args, global, output);
    }
    deployment::run::run(args, global, output)
}

pub(crate) fn session(command: &Session, global: &Global, output: &Output) -> Result<ExitCode> {
    if let Some(outcome) = apps::session::bulk::control(command, global, output) {
        return outcome;
    }
    let stale = matches!(command, Session::Show { stale: true, .. });
    let app = subject(command).map(|id| lookup::find(id, stale, global)).transpose()?.flatten();
    match command.clone() {
        Session::App(command) => apps::session::run(&command, global, output),
        Session::Start { file: None, .. } => apps::session::start::run(command, global, output),
        Session::Start { file: Some(file), .. } if is_app_file(&file) => Err(exit::usage(
            "`session start` takes no app file\nhint: run `rekindle deploy FILE`, then `rekindle session start --app NAME`",
        )),
        Session::Start { file: Some(file), sizes, .. } if as_app::is_app(&file, &sizes.by_family()) => {
            apps::session::start::run(command, global, output)
        }
        Session::List { stale, filter } => apps::session::list::run(stale, &filter, global, output),
        Session::Watch { session: None, many, .. } => changes::watch(&many, |_| true, global, output),
        Session::Restart { session, role, generation } => {
            relocate::Target { session, role, generation, app }.restart(global, output)
        }
        Session::Move { session, role, to, generation } => {
            relocate::Target { session, role, generation, app }.move_to(to.as_deref(), global, output)
        }
        command => match app {
            Some(app) => apps::session::shared(&command, &app, global, output),
            None => deployment::session::run(command, global, output),
        },
    }
}

/// The session id, if the command targets one existing session of either kind.
fn subject(command: &Session) -> Option<&str> {
    match command {
        Session::Show { session, .. }
        | Session::Watch { session: Some(session), .. }
        | Session::Signal { session, .. }
        | Session::Checkpoint { session, .. }
        | Session::Snapshot { session, .. }
        | Session::Query { session, .. }
        | Session::Restart { session, .. }
        | Session::Move { session, .. } => Some(session),
        Session::Resume { session, .. } | Session::Cancel { session, .. } | Session::Delete { session, .. } => {
            session.as_deref()
        }
        Session::Logs(args) => Some(&args.session),
        Session::Output(args) => Some(&args.session),
        Session::Start { .. } | Session::List { .. } | Session::Watch { session: None, .. } | Session::App(_) => None,
    }
}

pub(crate) fn recovery(recovery: &Recovery, global: &Global, output: &Output) -> Result<ExitCode> {
    let (id, number) = match recovery {
        Recovery::Watch(many) => return changes::watch(many, changes::is_recovery, global, output),
        Recovery::List { session } => (session, None),
        Recovery::Show { session, number } | Recovery::Explain { session, number } => (session, Some(*number)),
    };
    if lookup::find(id, false, global)?.is_some() {
        return apps::session::recoveries::show(id, number, global, output).and(Ok(ExitCode::SUCCESS));
    }
    deployment::recovery::run(recovery, id, number, global, output)
}

pub(crate) fn test(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
    if let Some(other) = args.services.iter().find(|file| Language::of(file) != Language::of(&args.file)) {
        return Err(exit::usage(format!(
            "{} and {} cannot run in one test, which has one language\nhint: test each alone, and play the other's roles with --play",
            args.file.display(),
            other.display()
        )));
    }
    match Language::of(&args.file) {
        Some(Language::Python) => apps::python::test(args, output),
        Some(Language::Node) => apps::typescript::test(args, output),
        Some(Language::Executable) => Err(exit::usage(
            "`test` takes a Python or TypeScript app, or a deployment file\nhint: test a Rust app with `rekindle_sdk::testing` and `cargo test`",
        )),
        None if as_app::is_app(&args.file, &args.sizes.by_family()) => Err(exit::usage(
            "this deployment file runs as an app, and of apps `test` takes only Python and TypeScript ones\nhint: `rekindle run` runs it",
        )),
        None => deployment::test::run(args, global, output),
    }
}

/// The helper processes that `rekindle test` starts.
pub(crate) fn stand_in(args: &StandIn) -> Result<ExitCode> {
    match args {
        StandIn::Networks { directory } => apps::lint::print_networks(directory),
        StandIn::Record { folder, command } => crash_test::stand_in::record(folder, command),
        StandIn::Play { folder, ends } => crash_test::stand_in::play(folder, *ends),
        StandIn::Replay => {
            rekindle_console::runtime::block_on_one_thread(rekindle_local::replay::serve()).and(Ok(ExitCode::SUCCESS))
        }
        StandIn::Search => {
            rekindle_local::search::serve(std::io::stdin().lock(), std::io::stdout().lock())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
