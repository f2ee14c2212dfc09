//! Implements the commands that run a hosted worker or replay sessions. Their standard input is a socket of the `rekindle` process that has
//! started them.

use std::io;
use std::os::fd::AsFd;

use tokio::net::UnixStream;
use tokio::task::JoinSet;

use crate::app::App;
use crate::error::Result;
use crate::frames::{Outbox, ToAgent};
use crate::serving::trial;
use crate::{host, panics};

pub(super) async fn work(app: App) -> Result {
    if std::env::var_os("REKINDLE_WORKER_FD").is_none_or(|descriptor| descriptor != "0") {
        return Err("only an agent can start a worker\nhint: use the command `serve`, or `rekindle deploy FILE`".into());
    }
    let (reader, writer) = take_socket()?.into_split();
    panics::record_locations();
    let (outbox, writer) = Outbox::new(writer);
    let program = app.into_program();
    outbox.to(0).write(ToAgent::Hello { protocol: 3, editions: crate::edition::registered() });
    // A failed write means that the socket is closed, which the reader sees too.
    let _writer = JoinSet::from_iter([writer]);
    match host::serve(program.into(), outbox, reader).await {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(format!("malformed frame: {error}").into()),
        // Dropping the runtime would wait for steps that block a thread.
        _ => std::process::exit(0),
    }
}

/// `rekindle worker --check` takes the place of the cluster.
pub(super) async fn replay(app: App, roles: &[String]) -> Result {
    let (reader, writer) = take_socket()?.into_split();
    trial::serve(app, roles, &[], reader, writer).await.map(drop)
}

fn take_socket() -> Result<UnixStream> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Child processes of steps must not inherit the socket.
    nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    socket.set_nonblocking(true)?;
    Ok(UnixStream::from_std(socket)?)
}
