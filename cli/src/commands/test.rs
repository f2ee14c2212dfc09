//! `rekindle test`, and `rekindle stand-in`, which it starts.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::apps::describe::Language;
use rekindle_console::deployment::as_app;
use rekindle_console::exit;
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::Output;
use rekindle_local::crash_test::{self, Options};

use super::{Interrupts, apps, block_on};
use crate::args::Global;
use crate::args::test::{StandIn, Test};

/// Tests an app, or the worker of one role.
pub(crate) fn run(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
    match Language::of(&args.file) {
        Some(Language::Python) => return apps::python::test(args, output),
        Some(Language::Node | Language::Executable) => {
            return Err(exit::usage(
                "`test` takes a Python app or a deployment file\nhint: `rekindle run` runs this app",
            ));
        }
        None if as_app::is_app(&args.file, &args.sizes.by_family()) => {
            return Err(exit::usage(
                "this deployment file runs as an app, and of apps `test` takes only Python ones\nhint: `rekindle run` runs it",
            ));
        }
        None => {}
    }
    if args.role.is_none() {
        return Err(exit::usage("--role is required for a deployment file"));
    }
    if args.input.is_some() || !args.signal.is_empty() {
        return Err(exit::usage("--input and --signal apply to app files (.py), not to deployment files"));
    }
    if args.workflow.is_some() {
        return Err(exit::usage("--workflow applies to app files (.py), not to deployment files"));
    }
    if !args.app.is_empty() {
        return Err(exit::usage("--app applies to app files (.py), not to deployment files"));
    }
    let options = Options {
        file: args.file.clone(),
        role: args.role().to_owned(),
        env: args.env.clone(),
        sizes: args.sizes.by_family(),
        at: args.at.clone(),
        events: args.events,
        log: global.log.clone(),
        timeout: global.timeout.max(super::run::EMBEDDED_TIMEOUT),
    };
    block_on(async {
        let folder = tempfile::Builder::new().prefix("rekindle-test-").tempdir()?;
        let mut interrupts = Interrupts::new()?;
        let report = match crash_test::run(&options, folder.path(), &mut interrupts).await? {
            ControlFlow::Continue(report) => report,
            ControlFlow::Break(signal) => return Ok(signalled(signal)),
        };
        output.value(&report, crash_test::text)?;
        Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

pub(crate) fn stand_in(args: &StandIn) -> Result<ExitCode> {
    match args {
        StandIn::Record { folder, command } => crash_test::stand_in::record(folder, command),
        StandIn::Play { folder, ends } => crash_test::stand_in::play(folder, *ends),
        StandIn::Cluster => {
            rekindle_local::simulated::serve(std::io::stdin().lock(), std::io::stdout().lock())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
