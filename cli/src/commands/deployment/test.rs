//! `rekindle test` for deployment files.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::exit;
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::Output;
use rekindle_local::crash_test::{self, Options};

use crate::args::Global;
use crate::args::test::Test;
use crate::commands::{Interrupts, block_on};

/// Tests the worker of one role.
pub(crate) fn run(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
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
        timeout: global.timeout.max(crate::commands::EMBEDDED_TIMEOUT),
    };
    block_on(async {
        let folder = rekindle_files::temporary_directory("rekindle-test-")?;
        let mut interrupts = Interrupts::new()?;
        let report = match crash_test::run(&options, folder.path(), &mut interrupts).await? {
            ControlFlow::Continue(report) => report,
            ControlFlow::Break(signal) => return Ok(signalled(signal)),
        };
        output.value(&report, crash_test::text)?;
        Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}
