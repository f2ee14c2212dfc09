//! `rekindle demo`: a job with two crashes, whose workers are this binary.

mod roles;

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, FromArgMatches};
use rekindle_client::terminal::output::Output;
use rekindle_client::terminal::stderr_log::say;

use crate::args::starter::Demo;
use crate::args::{Global, Run};

const PROTOCOL: &str = include_str!("demo/orders.scr");
/// The settings of each role, besides its command.
const ROLES: [(&str, &str); 4] = [
    ("shop", "mode = 'checkpoint'"),
    ("warehouse", "mode = 'replay'\nfresh_at_borders = true"),
    ("bank", "mode = 'checkpoint'"),
    ("ledger", "mode = 'checkpoint'"),
];
const FAULTS: [&str; 3] = ["--crash=warehouse@9", "--kill-leader", "--crash=bank@38"];
const INTRODUCTION: &str = "\
A shop sends 24 orders to a warehouse and a bank, which both report to a ledger. Each role is a process, on a cluster of three nodes.
  1. The warehouse is killed, together with the cluster's leader. It replays its messages; the other roles continue.
  2. The bank is killed. It returns to its checkpoint, and the ledger with it; the shop and the warehouse continue.
";
const CONCLUSION: &str = "
The ledger has booked every order exactly once. To write your own app:
  rekindle init hello && rekindle run hello/app.py";

pub(crate) fn run(args: &Demo, global: &Global, output: &Output) -> Result<ExitCode> {
    if args.worker {
        return roles::play().map(|()| ExitCode::SUCCESS);
    }
    let executable = std::env::current_exe().context("cannot find this executable")?;
    let executable = toml::Value::from(executable.to_str().context("the path of this executable is not UTF-8")?);
    let roles = ROLES
        .map(|(role, settings)| format!("[roles.{role}]\ncommand = [{executable}, 'demo', '--worker']\n{settings}\n"));
    let directory = tempfile::Builder::new().prefix("rekindle-demo-").tempdir();
    let directory = directory.context("cannot create a temporary directory\nhint: set TMPDIR to a writable one")?;
    let file = directory.path().join("orders.toml");
    std::fs::write(directory.path().join("orders.scr"), PROTOCOL)?;
    std::fs::write(&file, format!("protocol = 'orders.scr'\ncheckpoint_every = 8\n{}", roles.concat()))?;

    let flags = ["run", "orders.toml", "--session=demo"].into_iter().chain(FAULTS);
    let defaults = Run::from_arg_matches(&Run::augment_args(clap::Command::new("run")).try_get_matches_from(flags)?)?;
    if output.is_text() {
        say(INTRODUCTION);
    }
    let status = super::run::run(Run { file, plain: args.plain, web: args.web, ..defaults }, global, output)?;
    if output.is_text() && status == ExitCode::SUCCESS {
        say(CONCLUSION);
    }
    Ok(status)
}
