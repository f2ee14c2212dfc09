//! A second agent for an embedded cluster.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rekindle_local::LocalSite;
use rekindle_net::secret::variables;
use rekindle_proto::v1;
use rekindle_rpc::Client;

/// The name of the second agent; the first is `local`.
pub(super) const SECOND_AGENT: &str = "second";

/// The agent's process. Dropping this kills it, along with its workers.
pub(super) struct Neighbour(Child);

impl Neighbour {
    /// Starts the agent, and waits until both agents are registered.
    pub(super) async fn start(site: &LocalSite, folder: &Path, client: &Client) -> Result<Self> {
        let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut command = Command::new(std::env::current_exe()?);
        // The credentials in this process's environment are meant for another cluster.
        for variable in variables::ALL {
            command.env_remove(variable);
        }
        let agent = command
            .args(["agent", "start", "--name", SECOND_AGENT, "--listen", &free.to_string(), "--data-dir"])
            .arg(folder.join(SECOND_AGENT))
            .arg("--secret-file")
            .arg(folder.join("site").join("secret"))
            .env("REKINDLE_ENDPOINTS", site.endpoints().join(","))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        let neighbour = Neighbour(agent.context("cannot start the second agent")?);
        let end = Instant::now() + Duration::from_secs(60);
        while client.get_status(v1::GetStatusRequest::default()).await?.agents.len() < 2 {
            if Instant::now() > end {
                bail!("the second agent did not register");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(neighbour)
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        // Fails only if it has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
