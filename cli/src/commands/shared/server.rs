//! Implements the server process behind `rekindle embedded`, which runs the node, the agent and the web UI of a project directory.

use std::convert::Infallible;
use std::iter::{once, repeat_with};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_local::shared::{Address, SharedDirectory};
use rekindle_local::{LocalSite, SiteConfig, secret};
use rekindle_web::{Access, Site};
use tokio::sync::oneshot;

use super::copies;
use crate::args::Global;
use crate::commands::project::embedded;
use crate::commands::{Interrupts, block_on_agent};

/// One node has no peer to wait for, and a busy machine must not cost the agent its lease.
const NODE_FLAGS: [&str; 3] = ["--embedded-workers", "--raise-after=0s", "--lease-ttl=60s"];
/// Below the ports that systems assign to outgoing connections.
const FIXED_PORTS: Range<u16> = 10_000..32_768;
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a stop waits until the death of the last user is stored with its sessions.
const DEATH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn run(directory: &SharedDirectory, global: &Global) -> Result<ExitCode> {
    let (notify, unused) = oneshot::channel();
    let watched = directory.clone();
    std::thread::spawn(move || drop(notify.send(watched.wait_until_unused())));
    block_on_agent(async {
        // A service manager signals all processes at once, and the users need the cluster to finish their steps.
        let _ignored = Interrupts::new()?;
        copies::separate(&directory.data()).with_context(|| format!("cannot write {}", directory.data().display()))?;
        let web = web_listener(&directory.data().join("web-port"))?;
        let config = SiteConfig {
            addresses: vec![node_address().to_string()],
            public_url: Some(embedded::public_url(&web)?),
            node_flags: NODE_FLAGS.map(str::to_owned).into(),
            // Only `rekindle deploy` gives this cluster a worker to host.
            defers_keeper: true,
            ..SiteConfig::new(directory.data(), &global.log)
        };
        let site = LocalSite::start(config).await?;
        let outcome = tokio::select! {
            Ok(outcome) = unused => outcome,
            error = site.refusal() => Err(error),
            Err(error) = serve(directory, &site, web) => Err(error),
        };
        let retracted = directory.retract();
        let _ = tokio::time::timeout(DEATH_TIMEOUT, site.workers_gone()).await;
        site.stop().await;
        outcome.and(retracted).and(Ok(ExitCode::SUCCESS))
    })
}

async fn serve(directory: &SharedDirectory, site: &LocalSite, web: TcpListener) -> Result<Infallible> {
    let key = secret::read_or_create(&directory.data().join("web-key"))?;
    let pages = Site::new(&web, site.client()?, Access::OwnUser)?.with_key(key);
    let address = Address {
        directory: directory.root().to_owned(),
        endpoints: site.endpoints().to_vec(),
        secret_file: directory.data().join("secret"),
        web: pages.url(),
    };
    rekindle_web::serve(web, pages)?;
    let started = tokio::time::timeout(START_TIMEOUT, site.attached()).await.ok();
    started
        .with_context(|| format!("its node does not answer; see {}", directory.data().join("node-1.log").display()))?;
    directory.announce(&address)?;
    std::future::pending().await
}

/// A node keeps its first address, so no outgoing connection may take it between two runs. Those come from 127.0.0.1 and a high port.
fn node_address() -> SocketAddr {
    let private = Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), rand::random_range(1..255));
    // macOS has no other loopback address.
    let shared = || SocketAddr::from((Ipv4Addr::LOCALHOST, rand::random_range(FIXED_PORTS)));
    let mut candidates = once(SocketAddr::from((private, 0))).chain(repeat_with(shared).take(FIXED_PORTS.len()));
    candidates.find(|address| TcpListener::bind(address).is_ok()).unwrap_or_else(shared)
}

/// Prefers the previous port, which bookmarks and the URLs of callbacks contain.
fn web_listener(file: &Path) -> Result<TcpListener> {
    let listen = |port: u16| rekindle_web::listen((Ipv4Addr::LOCALHOST, port).into());
    let previous = std::fs::read_to_string(file).ok().and_then(|port| port.trim().parse().ok());
    let listener = listen(previous.unwrap_or(0)).or_else(|_| listen(0))?;
    if previous.is_none() {
        let port = listener.local_addr()?.port().to_string();
        std::fs::write(file, port).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(listener)
}
