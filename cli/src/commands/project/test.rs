//! Implements `rekindle test`, which crashes roles at each event to check that they recover, and the helper processes that it starts.

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::apps::describe::Language;
use rekindle_console::runtime::{block_on_one_thread, signalled};
use rekindle_console::terminal::output::Output;
use rekindle_console::{exit, preflight};
use rekindle_local::search::processes::{self, Harness, Options};
use rekindle_local::tracker::{Tracker, check_role, roles_with_code};
use rekindle_local::{LocalSite, SiteConfig, workers};

use super::{embedded, lint, python, typescript};
use crate::args::Global;
use crate::args::test::{StandIn, Test};
use crate::commands::data_dir::DataFolder;
use crate::commands::{Interrupts, block_on_agent};

pub(crate) fn run(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
    if let Some(other) = args.services.iter().find(|file| Language::of(file) != Language::of(&args.file)) {
        return Err(exit::usage(format!(
            "{} and {} cannot run in one test, which has one language\nhint: test each alone, and play the other's roles with --play",
            args.file.display(),
            other.display()
        )));
    }
    match Language::of(&args.file) {
        Some(Language::Python) => python::test(args, output),
        Some(Language::Node) => typescript::test(args, output),
        Some(Language::Executable) => Err(exit::usage(
            "`test` takes a Python or TypeScript app, or a deployment file\nhint: test a Rust app with `rekindle_sdk::testing` and `cargo test`",
        )),
        None => block_on_agent(test_workers(args, global, output)),
    }
}

/// Tests the workers of a deployment file, one role after the other.
async fn test_workers(args: &Test, global: &Global, output: &Output) -> Result<ExitCode> {
    if let Some(flag) = args.first_sdk_flag() {
        return Err(exit::usage(format!("{flag} applies to the apps of an SDK, not to deployment files")));
    }
    let data = DataFolder::new(None)?;
    let options = Options {
        file: &args.file,
        env: &args.env,
        sizes: args.sizes.to_wire(),
        at: &args.at,
        events: args.events,
        directory: data.path().to_owned(),
    };
    let app = options.app().await?;
    preflight::programs(&app)?;
    let mut roles = roles_with_code(&app.in_place()?)?;
    if let Some(role) = &args.role {
        check_role(&roles, "--role", role)?;
        roles = vec![role.clone()];
    }
    let mut interrupts = Interrupts::new()?;
    let (tracker, _) = Tracker::new(&app);
    let defaults = SiteConfig::new(data.path().to_owned(), &global.log);
    // Worker logs would repeat in every run, and a lease that expires on a busy machine would add crashes.
    let node_flags = vec!["--lease-ttl=10m".to_owned()];
    let config = SiteConfig { worker_logs: workers::silence(), node_flags, probe: Some(tracker.clone()), ..defaults };
    let site = LocalSite::start(config).await?;
    let test = async {
        let harness = Harness { options: &options, client: embedded::client(&site, global)?, tracker: &tracker };
        site.attached().await;
        let mut has_passed = true;
        for role in &roles {
            let report = processes::run(&harness, role).await?;
            output.value(&report, processes::text)?;
            has_passed &= report.passed();
        }
        Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    };
    let outcome = tokio::select! {
        signal = interrupts.next() => Ok(signalled(signal)),
        error = site.refusal() => Err(error),
        outcome = test => outcome,
    };
    site.stop().await;
    outcome
}

pub(crate) fn stand_in(args: &StandIn) -> Result<ExitCode> {
    match args {
        StandIn::Networks { directory } => lint::print_networks(directory),
        StandIn::Play { directory, ends } => processes::stand_in::play(directory, *ends),
        StandIn::Replay => block_on_one_thread(rekindle_local::replay::serve()).and(Ok(ExitCode::SUCCESS)),
        StandIn::Search => {
            rekindle_local::search::serve(std::io::stdin().lock(), std::io::stdout().lock())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
