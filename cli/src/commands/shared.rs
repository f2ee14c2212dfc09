//! Implements `rekindle embedded`, which starts or joins the local cluster that all processes of one project directory share, prints its
//! addresses and keeps it running.

mod copies;
pub(crate) mod discovery;
mod programs;
mod server;

use std::io::Read;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use rekindle_console::runtime::block_on_one_thread;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_local::shared::SharedDirectory;
use tokio::sync::oneshot;

use crate::args::Global;
use crate::args::serving::{DEFAULT_DIRECTORY, Embedded};
use crate::commands::Interrupts;

/// How soon a user replaces a server that has died.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run(args: &Embedded, global: &Global, output: &Output) -> Result<ExitCode> {
    // A program does not use a cluster only because it runs below that one's directory.
    let root = args.dir.clone().or_else(|| discovery::in_parent().filter(|_| !args.for_parent));
    let directory = SharedDirectory::at(&root.unwrap_or_else(|| DEFAULT_DIRECTORY.into()))?;
    if args.server {
        return server::run(&directory, global);
    }
    let mut user = match args.program.as_deref().filter(|_| args.for_parent && args.dir.is_none()) {
        Some(program) => programs::join(program)?,
        None => directory.join()?,
    };
    let address = user.ensure_server()?;
    block_on_one_thread(async {
        let mut interrupts = Interrupts::new()?;
        output.value(&address, |address| {
            format!(
                "directory  {}\nendpoints  {}\nweb UI     {}\nthe cluster runs until Ctrl-C, and while programs use it",
                shown(&address.directory.to_string_lossy()),
                address.endpoints.join(","),
                address.web,
            )
        })?;
        let (leave, mut left) = oneshot::channel();
        if args.for_parent {
            std::thread::spawn(move || drop(leave.send(std::io::stdin().read_exact(&mut [0]))));
        }
        loop {
            tokio::select! {
                // The parent may get the same signal, and then needs the cluster to finish its steps.
                _ = interrupts.next(), if !args.for_parent => break,
                _ = &mut left, if args.for_parent => break,
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            if let Err(error) = user.ensure_server() {
                tracing::warn!("{error:#}");
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}
