//! Sends a command that names no endpoints to the embedded cluster of the current directory, or of a parent.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use rekindle_local::shared::{SharedDirectory, User};
use rekindle_local::workers;

use crate::args::serving::{DEFAULT_DIRECTORY, DIRECTORY_VARIABLE};
use crate::args::{Agent, Command, Global, TlsFlags};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster runs at least until the result is dropped.
///
/// A stopped cluster is started for the commands that manage its sessions, unless `rekindle dev` or Compose serves the default endpoints.
pub(crate) fn redirect(global: &mut Global, command: &Command) -> Result<Option<User>> {
    let may_start = match command {
        Command::Session(_) | Command::App(_) | Command::Schedule(_) | Command::Recovery(_) => true,
        Command::Worker(worker) if worker.check => true,
        Command::Deploy(_) | Command::Cluster(_) | Command::Health { .. } | Command::Debug(_) | Command::Mcp(_) => {
            false
        }
        Command::Agent(agent) if !matches!(agent, Agent::Start(_) | Agent::Config(_)) => false,
        _ => return Ok(None),
    };
    if !global.has_default_endpoints || global.token_file.is_some() || global.secret_file.is_some() {
        return Ok(None);
    }
    let named = std::env::var_os(DIRECTORY_VARIABLE).filter(|directory| !directory.is_empty());
    // A parent's cluster may belong to another project, so a cluster on the default endpoints takes precedence.
    let root = named.as_ref().map(PathBuf::from).or_else(|| in_parent().filter(|_| !is_served(&global.endpoints)));
    let root = root.as_deref().unwrap_or(Path::new(DEFAULT_DIRECTORY));
    let Some(directory) = SharedDirectory::at(root).ok().filter(SharedDirectory::exists) else { return Ok(None) };
    let is_meant = directory.is_running() || (may_start && (named.is_some() || !is_served(&global.endpoints)));
    if !is_meant {
        return Ok(None);
    }
    if matches!(command, Command::Deploy(_)) {
        workers::check_host()?;
    }
    let mut user = directory.join()?;
    let address = user.ensure_server()?;
    global.endpoints = address.endpoints;
    global.secret_file = Some(address.secret_file);
    global.tls = TlsFlags { tls_dir: None, tls_ca: None, tls_cert: None, tls_key: None };
    Ok(Some(user))
}

/// The `.rekindle` of the nearest parent that has a cluster, unless the current directory has one.
///
/// It must belong to this user, because every user can create one in a parent such as `/tmp`.
pub(super) fn in_parent() -> Option<PathBuf> {
    let current = std::env::current_dir().ok()?;
    let mut roots = current.ancestors().map(|directory| directory.join(DEFAULT_DIRECTORY));
    let nearest = roots.find(|root| SharedDirectory::at(root).is_ok_and(|directory| directory.exists()))?;
    let is_own = nearest.symlink_metadata().ok()?.uid() == rekindle_os::user_id();
    (is_own && nearest != current.join(DEFAULT_DIRECTORY)).then_some(nearest)
}

/// Whether a process on this host listens on one of the default endpoints.
fn is_served(endpoints: &[String]) -> bool {
    let mut addresses = endpoints.iter().filter_map(|endpoint| endpoint.parse::<SocketAddr>().ok());
    addresses.any(|address| match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
        Ok(_) => true,
        // A closed port on loopback refuses at once, so this listener's queue is full.
        Err(error) => error.kind() == ErrorKind::TimedOut,
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_listening_port_is_served() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let listening = listener.local_addr().expect("an address");
        // A connection's own port is in use, but does not listen.
        let connection = TcpStream::connect(listening).expect("connected");
        let connected = connection.local_addr().expect("an address").to_string();
        assert!(!is_served(std::slice::from_ref(&connected)));
        assert!(is_served(&[connected, listening.to_string()]));
    }
}
