//! Starts the cluster that `rekindle run` and `dev` embed in their own process, and deploys the app to it.

use std::net::TcpListener;
use std::path::Path;

use anyhow::{Context, Result};
use rekindle_console::apps::app_file::{self, AppFile};
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_proto::v1;
use rekindle_rpc::Client;

use crate::args::Global;
use crate::commands::EMBEDDED_TIMEOUT;

/// Very long, because a worker that is stopped at a breakpoint cannot acknowledge an abort.
const DEBUG_ABORT_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
/// For each debugger stream: the workers' environment variable, the symlink that it names, and the descriptor that the link targets.
const DEBUG_STREAMS: [(&str, &str, u8); 2] =
    [("REKINDLE_DEBUG_STDIN", "debug-stdin", 0), ("REKINDLE_DEBUG_STDOUT", "debug-stdout", 2)];

pub(super) async fn start(config: SiteConfig) -> Result<LocalSite> {
    let directory = config.folder.clone();
    let site = LocalSite::start(config).await?;
    // Revisions refer to these symlinks instead of our pid, because a revision in a data directory outlives this process.
    for (_, name, descriptor) in DEBUG_STREAMS {
        let link = directory.join(name);
        let removed = rekindle_files::ignore_missing(std::fs::remove_file(&link));
        let target = format!("/proc/{}/fd/{descriptor}", std::process::id());
        if let Err(error) = removed.and_then(|()| std::os::unix::fs::symlink(target, &link)) {
            tracing::warn!(%error, "breakpoint() will not work: cannot create {}", link.display());
        }
    }
    Ok(site)
}

pub(super) fn client(site: &LocalSite, global: &Global) -> Result<Client> {
    Ok(site.client()?.with_timeout(global.timeout.max(EMBEDDED_TIMEOUT)))
}

/// Connects `breakpoint()` to this process's standard input and error.
pub(super) fn allow_debugging(app: &mut AppFile, data_dir: &Path) -> Result<()> {
    let data_dir = std::path::absolute(data_dir)?;
    let data_dir = data_dir.to_str().context("the path of the data directory is not UTF-8")?;
    app.add_environment(&DEBUG_STREAMS.map(|(variable, name, _)| (variable.to_owned(), format!("{data_dir}/{name}"))))?;
    app.set("abort_timeout_ms", &DEBUG_ABORT_TIMEOUT_MS)
}

/// The base URL of the HTTP API, for callbacks.
pub(crate) fn public_url(web: &TcpListener) -> Result<String> {
    Ok(format!("http://{}", web.local_addr()?))
}

/// Deploys, and waits until the agent is attached.
pub(super) async fn deploy(site: &LocalSite, global: &Global, request: v1::DeployRequest) -> Result<v1::DeployReply> {
    let deployed = app_file::deploy(&client(site, global)?, request).await?;
    // If the agent takes longer to attach, sessions are queued and report that as the reason.
    let _ = tokio::time::timeout(global.timeout, site.attached()).await;
    Ok(deployed)
}
