//! Implements `rekindle worker`: starts an app's code as an attached worker, which the app's SDK implements.

pub(super) mod check;

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::describe::Language;
use rekindle_console::apps::python::Python;
use rekindle_console::apps::target::Target;
use rekindle_console::terminal::output::Output;
use tokio::process::Command;

use super::block_on;
use crate::args::Global;
use crate::args::serving::Worker;

/// The worker replaces this process, so that it gets the signals of a container runtime.
pub(crate) fn run(args: &Worker, global: &Global, output: &Output) -> Result<ExitCode> {
    let mut command = match Language::of(&args.app) {
        Some(Language::Python) | None => python(&args.app)?,
        Some(Language::Node) => super::project::typescript::command(&args.app, "serve")?,
        Some(Language::Executable) => {
            // A bare name would be looked up in `PATH`.
            let mut command = Command::new(Path::new(".").join(&args.app));
            command.arg("serve");
            command
        }
    };
    command.args(args.version.iter().map(|version| format!("--version={version}")));
    command.args(args.role.iter().map(|role| format!("--role={role}")));
    command.arg(format!("--grace={}ms", args.grace.as_millis()));
    command.args(args.max_steps.map(|count| format!("--max-steps={count}")));
    command.envs(args.health.map(|address| ("REKINDLE_HEALTH", address.to_string())));
    global.export(command.as_std_mut());
    if global.has_default_endpoints {
        command.env_remove("REKINDLE_ENDPOINTS");
    }
    if args.check {
        command.arg("--trial");
        let checked = block_on(async { check::in_worker(command, &global.worker_client()?).await })?;
        return check::report(&checked, "nothing was registered", args.strict, output);
    }
    Err(command.as_std_mut().exec()).context("cannot start the worker")
}

fn python(app: &Path) -> Result<Command> {
    let worker = OsStr::new("worker");
    // A module that is not in this project may be installed.
    let Ok(target) = Target::resolve(app) else {
        return Python::for_file(Path::new("./worker"))?.command(&[worker, app.as_os_str()]);
    };
    let mut command = Python::for_target(&target)?.command(&[worker, target.file.as_os_str()])?;
    command.args(target.flags());
    Ok(command)
}
