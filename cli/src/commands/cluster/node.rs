//! `rekindle node start`, `join` and `config`: validates the options, and runs a node with its web UI and metrics.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::unistd::{Pid, getppid};
use rekindle_console::exit;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log;
use rekindle_net::pki::join_token::{JoinToken, TrustPaths};
use rekindle_net::secret::ClusterSecret;
use rekindle_net::server::descriptors;
use rekindle_net::transport::Transport;
use rekindle_node::{Level, NodeConfig, NodeId};
use rekindle_rpc::Client;
use rekindle_telemetry::{monitoring, traces};
use rekindle_web::{Access, Site};

use super::config;
use super::members::follow;
use crate::args::settings::Setting;
use crate::args::{Global, Node, NodeJoin, NodeStart};
use crate::commands::{Interrupts, block_on, block_on_agent, client_of};

const MIN_DURATION: Duration = Duration::from_millis(1);

pub(crate) fn run(node: Node, settings: &[Setting], global: &Global, output: &Output) -> Result<ExitCode> {
    match node {
        Node::Start(start) => run_node(&start, global),
        Node::Join(join) => join_by_token(join, global.clone()),
        Node::Config(start) => {
            check(&start)?;
            config::show(settings, output).and(Ok(ExitCode::SUCCESS))
        }
    }
}

fn join_by_token(NodeJoin { token, mut start }: NodeJoin, mut global: Global) -> Result<ExitCode> {
    check(&start)?;
    let token = JoinToken::read(&token)?;
    let (TrustPaths { secret_file, tls_dir }, _lock) = token.unpack(&start.data_dir)?;
    (global.secret_file, global.tls.tls_dir) = (Some(secret_file), Some(tls_dir));
    if start.join.is_empty() {
        start.join = token.endpoints;
    }
    run_node(&start, &global)
}

fn check(start: &NodeStart) -> Result<()> {
    let ids: BTreeSet<u64> = start.peers.iter().map(|(id, _)| *id).collect();
    if ids.len() < start.peers.len() {
        return Err(exit::usage("--peers names a node twice"));
    }
    if ids.contains(&0) {
        return Err(exit::usage("--peers: nodes are numbered from 1"));
    }
    if start.heartbeat < MIN_DURATION {
        return Err(exit::usage("--heartbeat must be at least 1ms"));
    }
    if start.election_timeout < start.heartbeat * 2 {
        return Err(exit::usage("--election-timeout must be at least twice --heartbeat"));
    }
    if start.lease_ttl < start.election_timeout * 4 {
        return Err(exit::usage(
            "--lease-ttl must be at least four times --election-timeout, or leases expire during an election",
        ));
    }
    Ok(())
}

fn run_node(start: &NodeStart, global: &Global) -> Result<ExitCode> {
    check(start)?;
    rekindle_net::encryption::load()?;
    descriptors::raise();
    rekindle_os::priority::raise_session();
    let listener = match start.embedded_in {
        Some(parent) => inherited_listener(parent)?,
        None => own_listener(start)?,
    };
    let address = listener.local_addr()?;
    let (secret, transport) = start.trust.settle(global, address)?;
    let monitor = monitoring::listen(start.monitoring.metrics)?;
    let page = start.web.map(|address| start.trust.page(address, secret.as_ref())).transpose()?;
    let access = start.web.map(|address| start.trust.access(address, secret.as_ref()));
    let run = if start.embedded_workers { block_on_agent } else { block_on };
    run(async {
        let mut config = identify(start, address, secret, transport).await?;
        config.connections = start.trust.connections(address, config.secret.as_ref(), &config.transport);
        config.lease_ttl = start.lease_ttl;
        config.embedded_workers = start.embedded_workers;
        config.keep_free = start.keep_free;
        config.token_rate = start.token_rate;
        config.history_budget = start.history_budget;
        config.archive_after = start.archive_after;
        config.offload_after = start.offload_after;
        config.vote_after = start.vote_after;
        config.raise_after = start.raise_after;
        config.highest_level = start.highest_level.map_or(Level::HIGHEST, Level);
        config.timings.heartbeat = start.heartbeat;
        config.timings.election_min = start.election_timeout;
        config.timings.election_max = start.election_timeout * 3 / 2;
        let mut interrupts = Interrupts::new()?;
        let joins = client_of(&config.join, global);
        let endpoint = config.peers.get(&config.id).cloned().unwrap_or_default();
        let own_url = page.as_ref().map(|page| web_url(page, &endpoint)).transpose()?;
        config.public_url = start.public_url.clone().or(own_url).unwrap_or_default();
        let page = page.zip(access).map(|(page, access)| shown(page, &config, access, &start.origins)).transpose()?;
        let (cluster, transport) = (config.cluster.clone(), config.transport.clone());
        // Loading the CAs takes time, and recoveries that complete before the export begins have no trace.
        let exporter = traces::Exporter::from_environment(start.otlp.as_deref());
        let mut node = rekindle_node::start(config, listener).await?;
        tracing::info!(id = %node.id(), address = %node.local_addr(), "node is up");
        monitoring::serve(monitor, node.observer(), transport)?;
        if let Some((page, site)) = page {
            rekindle_web::serve(page, site)?;
        }
        if let Some(exporter) = exporter {
            // The task ends with the node.
            tokio::spawn(traces::export(exporter, (cluster, node.id()), node.observer().recoveries()));
        }
        let told = tokio::spawn(report_join(joins, endpoint, node.id()));
        let ended = tokio::select! {
            // The embedded server outlasts a signal while it has users, and then kills its node.
            signal = interrupts.next(), if !start.embedded_workers => {
                node.shutdown().await;
                tracing::info!(signal, "node is exiting");
                Ok(ExitCode::SUCCESS)
            }
            // Exit directly, because an orderly shutdown may block on a stalled disk.
            failure = node.failed() => {
                stderr_log::finish();
                rekindle_node::end(failure.cause.ending(), &failure.to_string())
            }
        };
        told.abort();
        ended
    })
}

/// Sets up the web UI for this node's cluster.
fn shown(page: TcpListener, config: &NodeConfig, access: Access, origins: &[String]) -> Result<(TcpListener, Site)> {
    let nodes = Client::connect(config.peers.values().chain(&config.join))?.with_transport(config.transport.clone());
    let callbacks = nodes.clone().with_secret(config.secret.as_ref());
    let site = Site::new(&page, nodes, access)?.with_callbacks(callbacks);
    Ok((page, site.with_origins(origins)))
}

/// The web UI's URL. If it listens on all addresses, the URL uses the host of the node's endpoint.
fn web_url(page: &TcpListener, endpoint: &str) -> Result<String> {
    let address = page.local_addr()?;
    Ok(match endpoint.rsplit_once(':').filter(|_| address.ip().is_unspecified()) {
        Some((host, _)) => format!("http://{host}:{}", address.port()),
        None => format!("http://{address}"),
    })
}

/// Determines the node's identity: from `--id` and `--peers`, or else from the cluster that it joins.
async fn identify(
    start: &NodeStart,
    address: SocketAddr,
    secret: Option<ClusterSecret>,
    transport: Transport,
) -> Result<NodeConfig> {
    let folder = start.data_dir.clone();
    if let Some(id) = start.id {
        let peers = start.peers.iter().map(|(id, endpoint)| (NodeId(*id), endpoint.clone())).collect();
        let cluster = start.cluster.as_deref().unwrap_or("rekindle");
        return Ok(NodeConfig { secret, transport, ..NodeConfig::new(NodeId(id), cluster, folder, peers) });
    }
    let endpoint = match &start.advertise {
        Some(endpoint) => endpoint.clone(),
        None if address.ip().is_unspecified() => {
            return Err(exit::usage(format!(
                "other nodes cannot connect to the address {address}\n\
                 hint: add --advertise HOST:PORT with an address that they can reach"
            )));
        }
        None => address.to_string(),
    };
    Ok(rekindle_node::join(folder, &endpoint, start.join.clone(), secret, transport).await?)
}

/// Reports the progress of a joining node. Prints nothing if it is already a voter.
async fn report_join(cluster: Result<Client>, endpoint: String, id: NodeId) {
    // A node that is not joining has no cluster to query.
    let Ok(client) = cluster else { return };
    match follow(&client, Some(id.0), &endpoint).await {
        Ok(true) => stderr_log::say(&format!("node {id} is a voter")),
        Ok(false) => {}
        Err(error) => tracing::warn!(%id, error = format!("{error:#}"), "cannot get the progress of this node's join"),
    }
}

/// Takes the listener that the parent bound, and makes this process exit with the parent.
fn inherited_listener(parent: i32) -> Result<TcpListener> {
    ensure!(getppid() == Pid::from_raw(parent), "the process that started this node has exited");
    // Standard output is the reading end of a pipe that only the parent holds open.
    let mut lifeline = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let watch = move || {
        drop(io::copy(&mut lifeline, &mut io::sink()));
        rekindle_os::exit(1)
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).context("cannot tie this node to its parent")?;
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    Ok(TcpListener::from(socket))
}

fn own_listener(start: &NodeStart) -> Result<TcpListener> {
    let named = start.id.map(|id| (id, start.peers.iter().find(|(peer, _)| *peer == id)));
    let address = match (start.listen, named) {
        (_, Some((id, None))) => {
            return Err(exit::usage(format!("--peers does not name node {id}\nhint: add {id}=HOST:PORT")));
        }
        (Some(address), _) => address.to_string(),
        (None, Some((_, Some((_, endpoint))))) => endpoint.clone(),
        (None, None) => return Err(exit::usage("--join needs --listen")),
    };
    Ok(rekindle_net::server::bind(address, "")?)
}
