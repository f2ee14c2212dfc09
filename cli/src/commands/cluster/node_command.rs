//! Builds the `node start` command lines that `cluster add`, `replace` and `snapshot restore` print. They run as printed.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::args::Global;
use rekindle_console::terminal::output::shell_word;

/// The command of a node at `endpoint` that joins the cluster of the nodes `through`.
pub(super) fn joining(node: u64, endpoint: &str, through: &[String], global: &Global) -> String {
    let listen = listen_address(endpoint);
    let advertise =
        if listen.to_string() == endpoint { String::new() } else { format!(" --advertise {}", word(endpoint)) };
    let (through, security) = (word(through.join(",")), security(listen, global));
    format!(
        "rekindle node start --join {through} --listen {}{advertise} --data-dir data/node-{node}{security}",
        word(listen.to_string())
    )
}

/// The command of the only node of a restored cluster.
pub(super) fn bootstrap(
    node: impl std::fmt::Display,
    endpoint: &str,
    cluster: &str,
    data_dir: &Path,
    global: &Global,
) -> String {
    let listen = listen_address(endpoint);
    let bind =
        if listen.to_string() == endpoint { String::new() } else { format!(" --listen {}", word(listen.to_string())) };
    let name = if cluster == "rekindle" { String::new() } else { format!(" --cluster {}", word(cluster)) };
    let (peers, security) = (word(format!("{node}={endpoint}")), security(listen, global));
    format!("rekindle node start --id {node} --peers {peers}{bind}{name} --data-dir {}{security}", shell_word(data_dir))
}

/// The `--listen` address for an endpoint. The flag takes no host name, and a name may resolve to loopback on its own host.
fn listen_address(endpoint: &str) -> SocketAddr {
    endpoint.parse().unwrap_or_else(|_| {
        let (host, port) = endpoint.rsplit_once(':').unwrap_or_default();
        let address = if host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        SocketAddr::new(IpAddr::V4(address), port.parse().unwrap_or_default())
    })
}

/// The node's flags for the secret, the key and TLS, derived from the client's and from the layout that `tls create` writes.
fn security(listen: SocketAddr, global: &Global) -> String {
    let tls = &global.tls;
    let client_dir = tls.tls_dir.as_deref().or(tls.tls_cert.as_deref().and_then(Path::parent)).map(absolute);
    let beside = |name: &str| Some(client_dir.as_deref()?.parent()?.join(name)).filter(|path| path.exists());
    let secret = global
        .secret_file
        .as_deref()
        .map(absolute)
        .or_else(|| beside("secret").filter(|_| global.token_file.is_some()));
    // A client with a token may not have the secret, and then only the operator knows where it is.
    let secret = secret.or_else(|| global.token_file.as_ref().map(|_| "CLUSTER_SECRET_FILE".into()));
    let mut flags = vec![
        ("secret-file", secret.clone()),
        ("key-file", global.key_file.as_deref().map(absolute)),
        ("key-command", global.key_command.as_ref().map(PathBuf::from)),
    ];
    // The certificate for clients is not valid for a server.
    match beside("node").filter(|directory| directory.join("cert.pem").exists()) {
        Some(directory) => flags.push(("tls-dir", Some(directory))),
        None => flags.extend(
            [
                ("tls-dir", &tls.tls_dir),
                ("tls-ca", &tls.tls_ca),
                ("tls-cert", &tls.tls_cert),
                ("tls-key", &tls.tls_key),
            ]
            .map(|(flag, path)| (flag, path.as_deref().map(absolute))),
        ),
    }
    let mut text: String =
        flags.into_iter().filter_map(|(flag, path)| Some(format!(" --{flag} {}", word(path?)))).collect();
    if !listen.ip().is_loopback() && (secret.is_none() || client_dir.is_none()) {
        text.push_str(" --insecure");
    }
    text
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn word(text: impl AsRef<Path>) -> String {
    shell_word(text.as_ref())
}
