//! Implements `rekindle tls create`, which creates or renews the certificates of a cluster without an external CA, and prints the commands
//! that start that cluster.

use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::terminal::output::{Output, shell_word};
use rekindle_console::terminal::stderr_log::say;
use rekindle_files::Links;
use rekindle_net::pki::join_token::{JoinToken, TrustPaths};
use rekindle_net::pki::{CA_KEY, CertificateAuthority, existing};
use rekindle_net::secret::{ClusterSecret, SecretError};
use serde::Serialize;

use crate::args::{Tls, TlsCreate};

/// The loopback host names.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Serialize)]
struct Created<'a> {
    folder: &'a Path,
    hosts: &'a [String],
    /// Complete shell commands that start the cluster.
    start: Vec<String>,
    /// The command that adds another node.
    join: String,
}

pub(crate) fn run(tls: &Tls, output: &Output) -> Result<ExitCode> {
    let Tls::Create(TlsCreate { folder, hosts, days }) = tls;
    rekindle_files::ensure_private_dir(folder, &[CA_KEY], Links::Followed)
        .with_context(|| format!("cannot use the directory {}", folder.display()))?;
    let issued = existing::is_issued(folder);
    let authority = CertificateAuthority::open(folder, *days)?;
    let hosts = &hosts_for(folder, hosts)?;
    let secret = folder.join("secret");
    match ClusterSecret::generate().write(&secret) {
        Ok(()) if issued => say(&format!(
            "warning: {} was missing, so it and the join token now hold a new secret, which a running cluster rejects\n\
             hint: copy the cluster's secret there, and run this command again",
            secret.display()
        )),
        Ok(()) | Err(SecretError::Exists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    authority.issue(folder, hosts)?;
    let absolute = folder.canonicalize()?;
    let token = absolute.join("join-token");
    JoinToken::pack(nodes(hosts), &TrustPaths { secret_file: secret, tls_dir: folder.join("node") })?.write(&token)?;
    let made = Created { folder, hosts, start: lines(&absolute, hosts), join: join_line(&token, hosts) };
    output.value(&made, |made| {
        let (folder, start) = (made.folder.display(), made.start.join("\n"));
        format!(
            "{folder} holds a CA, certificates for {}, and a cluster secret. {CA_KEY} can issue further \
             certificates: store it separately.\n\
             Each host needs the directory that its command names, and the secret:\n\n\
             {start}\n\n\
             If the cluster is already running, its nodes keep their commands, and a new node needs only the join \
             token. Protect it like the secret:\n\n\
             {}\n",
            made.hosts.join(", "),
            made.join
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The hosts to certify: those given, else those of the existing certificates, else this machine.
fn hosts_for(folder: &Path, given: &[String]) -> Result<Vec<String>> {
    if given.is_empty() {
        let before = existing::hosts(folder)
            .context("cannot read the hosts of the existing certificates\nhint: name them with --host")?;
        return Ok(if before.is_empty() { LOOPBACK_HOSTS.map(str::to_owned).into() } else { before });
    }
    let given: Vec<String> = given.iter().map(|host| host.trim().to_owned()).collect();
    let mut dropped = existing::hosts(folder).unwrap_or_default();
    dropped.retain(|host| !given.contains(host));
    if !dropped.is_empty() {
        say(&format!(
            "warning: the new certificates are not valid for {}\nhint: --host lists all hosts; to keep these, add them",
            dropped.join(", ")
        ));
    }
    Ok(given)
}

fn is_loopback(hosts: &[String]) -> bool {
    hosts.iter().all(|host| LOOPBACK_HOSTS.contains(&host.as_str()))
}

/// The endpoints of the initial nodes.
fn nodes(hosts: &[String]) -> Vec<String> {
    if is_loopback(hosts) {
        (7101..=7103).map(|port| format!("127.0.0.1:{port}")).collect()
    } else {
        hosts.iter().filter(|host| !LOOPBACK_HOSTS.contains(&host.as_str())).map(|host| at(host, 7101)).collect()
    }
}

/// The command that starts an additional node: on loopback a fourth one, otherwise one on the host that was named last.
fn join_line(token: &Path, hosts: &[String]) -> String {
    let listen = match nodes(hosts).pop().filter(|_| !is_loopback(hosts)) {
        Some(last) => format!("0.0.0.0:7101 --advertise {last}"),
        None => "127.0.0.1:7104".to_owned(),
    };
    format!("rekindle node join {} --listen {listen} --data-dir data/node", shell_word(token))
}

/// Commands that start a cluster: on loopback three nodes and an agent, otherwise one of each on every host.
fn lines(folder: &Path, hosts: &[String]) -> Vec<String> {
    let (at_home, nodes) = (is_loopback(hosts), nodes(hosts));
    let peers: Vec<String> = (1..).zip(&nodes).map(|(id, node)| format!("{id}={node}")).collect();
    let (peers, endpoints) = (peers.join(","), nodes.join(","));
    let shown = |part: &str| {
        let (secret, tls) = (shell_word(&folder.join("secret")), shell_word(&folder.join(part)));
        format!("--secret-file {secret} --tls-dir {tls}")
    };
    // Listen on all addresses, because a host name may resolve to the loopback address on its own host.
    let listen = if at_home { "" } else { "--listen 0.0.0.0:7101 " };
    let node = |id| {
        format!("rekindle node start --id {id} --peers {peers} {listen}--data-dir data/node-{id} {}", shown("node"))
    };
    let agent = |(name, listen): (String, String)| {
        format!(
            "rekindle agent start --name {name} {listen} --endpoints {endpoints} --data-dir data/{name} {}",
            shown("agent")
        )
    };
    let agents: Vec<(String, String)> = if at_home {
        vec![("east".to_owned(), "--listen 127.0.0.1:7201".to_owned())]
    } else {
        let here = |host: &String| format!("--listen 0.0.0.0:7201 --advertise {}", at(host, 7201));
        (1..)
            .zip(hosts.iter().filter(|host| !LOOPBACK_HOSTS.contains(&host.as_str())))
            .map(|(id, host)| (format!("host-{id}"), here(host)))
            .collect()
    };
    let status = format!("rekindle cluster status --endpoints {endpoints} {}", shown("client"));
    (1..=nodes.len()).map(node).chain(agents.into_iter().map(agent)).chain([status]).collect()
}

/// Formats `host:port`, with brackets around an IPv6 address.
fn at(host: &str, port: u16) -> String {
    match host.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
        Ok(IpAddr::V4(_)) | Err(_) => format!("{host}:{port}"),
    }
}
