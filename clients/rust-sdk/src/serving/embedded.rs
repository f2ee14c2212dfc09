//! Connects to the embedded cluster of the program's directory, which `rekindle embedded` starts, shares and restarts.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Once;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::client::settings::EmbeddedAddress;
use crate::error::{Error, ErrorKind};
use crate::logging;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The `rekindle` binary: that in `REKINDLE`, or that which Cargo has built with the running test, or else that on the `PATH`.
pub(crate) fn binary() -> PathBuf {
    let built = || {
        let executable = std::env::current_exe().ok()?;
        // Cargo builds a test in `build/PACKAGE/HASH/out`.
        let build = executable.ancestors().nth(4).filter(|directory| directory.ends_with("build"))?;
        let is_test = executable.parent()?.ends_with("out");
        Some(build.with_file_name("rekindle")).filter(|path| is_test && path.is_file())
    };
    let named = std::env::var_os("REKINDLE").filter(|path| !path.is_empty());
    named.map(PathBuf::from).or_else(built).unwrap_or_else(|| "rekindle".into())
}

#[derive(Deserialize)]
struct Announcement {
    #[serde(flatten)]
    address: EmbeddedAddress,
    directory: String,
    web: String,
}

/// Holds the cluster through a pipe, which the kernel closes however this process ends.
pub(super) struct Embedded {
    child: Child,
    directory: String,
}

impl Embedded {
    /// Returns when the cluster is ready.
    pub(super) async fn join() -> Result<(Self, EmbeddedAddress), Error> {
        static ANNOUNCED: Once = Once::new();
        let mut cluster = Embedded { child: Self::spawn(&[])?, directory: String::new() };
        let mut line = String::new();
        if let Some(output) = &mut cluster.child.stdout {
            let _ = BufReader::new(output).read_line(&mut line).await;
        }
        let Ok(Announcement { address, directory, web }) = serde_json::from_str(&line) else {
            let cause = cluster.leave().await.unwrap_or_else(|| "`rekindle embedded` gave no reason".to_owned());
            return Err(Error::new(ErrorKind::Unavailable, format!("the embedded cluster did not start: {cause}")));
        };
        // A container that lacks its endpoints would otherwise use a temporary disk unnoticed.
        ANNOUNCED.call_once(|| {
            logging::warn(format!(
                "REKINDLE_ENDPOINTS is not set, so sessions are kept in {directory} (web UI: {web})"
            ));
        });
        EmbeddedAddress::remember(&directory);
        Ok((Embedded { directory, ..cluster }, address))
    }

    /// Replaces the command whenever it is killed, because the cluster stops without it. Never returns.
    pub(super) async fn hold(&mut self) {
        loop {
            // `Child::wait` would close the pipe.
            sleep(CHECK_INTERVAL).await;
            if matches!(self.child.try_wait(), Ok(Some(status)) if status.code().is_none())
                && let Ok(child) = Self::spawn(&["--dir", &self.directory])
            {
                self.child = child;
            }
        }
    }

    /// If no other process uses the cluster, waits until it has stopped. Returns the command's error message.
    pub(super) async fn leave(mut self) -> Option<String> {
        let _ = self.child.stdin.take()?.write_all(b"\n").await;
        let output = timeout(EXIT_TIMEOUT, self.child.wait_with_output()).await.ok()?.ok()?;
        let message = String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("error: ").to_owned();
        Some(message).filter(|message| !message.is_empty())
    }

    fn spawn(flags: &[&str]) -> Result<Child, Error> {
        let mut command = Command::new(binary());
        command.args(["embedded", "--for-parent", "-o", "json"]).args(flags);
        command.envs(std::env::current_exe().map(|program| ("REKINDLE_PROGRAM", program)));
        // An empty variable means "unset" here, and the binary would reject it.
        for (name, value) in std::env::vars_os() {
            if value.is_empty() && name.as_encoded_bytes().starts_with(b"REKINDLE_") {
                command.env_remove(name);
            }
        }
        // In its own group it outlives the Ctrl-C after which this process finishes its steps.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().map_err(|error| {
            let problem = format!("cannot run `{}` for an embedded cluster: {error}", binary().display());
            let hint = "put the binary on PATH, set REKINDLE to its path, or name a cluster in REKINDLE_ENDPOINTS";
            Error::new(ErrorKind::Unavailable, format!("{problem}\nhint: {hint}"))
        })
    }
}
