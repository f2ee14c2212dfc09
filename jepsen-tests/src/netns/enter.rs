//! Enters the namespaces of a run.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

use super::site::FAKETIME;
use crate::faults::Fault;

/// Set for the process inside the namespaces.
const INSIDE_ENV_VAR: &str = "REKINDLE_JEPSEN_INSIDE";
const TOOLS: [&str; 6] = ["unshare", "nsenter", "ip", "nft", "mount", "sh"];

/// The reason why this machine cannot perform a run, if any.
pub fn obstacle() -> Option<String> {
    let user = std::fs::metadata("/proc/self").map_or(u32::MAX, |process| process.uid());
    if user != 0 {
        return Some("netns needs root to create network namespaces: run it as root".to_owned());
    }
    let missing: Vec<_> = TOOLS.into_iter().filter(|tool| !is_there(tool)).collect();
    if !missing.is_empty() {
        return Some(format!("netns needs {}: install util-linux, iproute2 and nftables", missing.join(", ")));
    }
    let probe = Command::new("unshare").args(["--net", "--mount", "--pid", "--fork", "true"]).output();
    match probe {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            Some(format!("namespaces are not allowed here: {}", String::from_utf8_lossy(&output.stderr).trim()))
        }
        Err(error) => Some(format!("cannot start unshare: {error}")),
    }
}

/// The missing tool that a fault needs, if any.
pub fn lacks(fault: Fault) -> Option<&'static str> {
    let needs: Vec<(&'static str, bool)> = match fault {
        Fault::ClockJump => vec![("libfaketime", Path::new(FAKETIME).is_file())],
        Fault::Delay => vec![("/dev/net/tun", Path::new("/dev/net/tun").exists())],
        Fault::DiskFreeze | Fault::PowerLoss | Fault::AgentPower => {
            let loops = Path::new("/dev/loop-control").exists() && is_there("mkfs.ext4");
            vec![
                ("loop devices and mkfs.ext4", loops),
                ("python3", is_there("python3")),
                ("fsfreeze", is_there("fsfreeze")),
            ]
        }
        _ => Vec::new(),
    };
    needs.iter().find(|(_, there)| !there).map(|(what, _)| *what)
}

/// Whether a program is in `PATH`.
pub fn is_there(tool: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|folder| folder.join(tool).is_file()))
}

/// Whether this process runs inside the namespaces.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE_ENV_VAR).is_some()
}

/// Re-executes this program with the same arguments in new namespaces, and returns its exit status.
///
/// The inner process stops when its standard input closes, so it also stops if this process is killed.
pub async fn go_inside(arguments: impl Iterator<Item = OsString>) -> Result<ExitCode> {
    let own = std::env::current_exe().context("cannot find this executable")?;
    // The shell is pid 1 in the namespace, so that the harness does not have to reap orphans.
    let mut child = Command::new("unshare")
        .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"])
        .args(["sh", "-c", "\"$@\"; exit $?", "sh"])
        .arg(own)
        .args(arguments)
        .env(INSIDE_ENV_VAR, "1")
        .stdin(Stdio::piped())
        .spawn()
        .context("cannot start unshare")?;
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let leash = child.stdin.take();
    let mut ended = tokio::task::spawn_blocking(move || wait(child));
    let status = tokio::select! {
        status = &mut ended => status,
        _ = interrupt.recv() => { drop(leash); ended.await }
        _ = terminate.recv() => { drop(leash); ended.await }
    };
    let code = status.context("cannot wait for the run's process")??;
    Ok(ExitCode::from(code))
}

fn wait(mut child: Child) -> Result<u8> {
    let status = child.wait()?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Completes when the outer process wants the run to stop, or is gone.
pub async fn told_to_stop() {
    // Nothing is ever written, so any return means that the other end is closed.
    let _ = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0])).await;
}

/// Creates the run's private resources: its process session, its network namespace names and its mount points.
pub fn prepare(mounts: &Path) -> Result<()> {
    // An unoptimised build of release 9339f13e aborts if its session's leader is outside its PID namespace.
    nix::unistd::setsid().context("cannot start a process session")?;
    std::fs::create_dir_all("/run/netns")?;
    std::fs::create_dir_all(mounts)?;
    super::process::done(Command::new("mount").args(["-t", "tmpfs", "rekindle-jepsen", "/run/netns"]))
}
