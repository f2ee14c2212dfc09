//! Implements `rekindle cluster rotate-secret`: `begin` adds a new secret to the cluster's secret file, and `finish` removes the old one.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use rekindle_console::exit;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_net::secret::{ClusterSecret, read_all, replace_all};
use rekindle_proto::v1;
use serde::Serialize;

use crate::args::{Global, RotateSecret};
use crate::commands::{block_on, client};

#[derive(Serialize)]
struct Rotated<'a> {
    secret_file: &'a Path,
    /// The number of secrets in the file.
    secrets: usize,
}

pub(super) fn run(step: &RotateSecret, global: &Global, output: &Output) -> Result<()> {
    let Some(secret_file) = global.secret_file.as_deref() else {
        return Err(exit::usage(
            "there is no secret to rotate\nhint: name the cluster's secret file with --secret-file",
        ));
    };
    let file = secret_file.display();
    let _lock = rekindle_files::lock_for_edit(secret_file).with_context(|| format!("cannot change {file}"))?;
    let mut secrets = read_all(secret_file)?;
    let next = match step {
        RotateSecret::Begin => {
            // Repeating the command must not replace a new secret that other hosts may have.
            if secrets.len() == 1 {
                secrets.push(ClusterSecret::generate());
            }
            format!(
                "{file} holds the old and the new secret. Copy it to every node and agent, which reload it within a second. Then run:\n  \
                 rekindle cluster rotate-secret finish"
            )
        }
        RotateSecret::Finish { force } => {
            ensure!(
                secrets.len() > 1,
                "{file} holds one secret, so no rotation is in progress\nhint: start one with `rekindle cluster rotate-secret begin`"
            );
            if !force {
                block_on(check_accepted(&secrets[1], global))?;
            }
            secrets.remove(0);
            format!(
                "{file} holds only the new secret. Copy it to every node and agent: each accepts the old secret until then"
            )
        }
    };
    replace_all(secret_file, &secrets)?;
    output.value(&Rotated { secret_file, secrets: secrets.len() }, |_| next.clone())
}

/// Fails unless every node and every live agent accepts a call that carries only the new secret.
async fn check_accepted(new: &ClusterSecret, global: &Global) -> Result<()> {
    let cluster = client(global)?;
    let status = cluster.get_status(v1::GetStatusRequest::default()).await?;
    let probe = cluster.for_endpoints(status.nodes.iter().map(|node| &node.endpoint))?.with_secret(Some(new));
    let nodes = probe.statuses(false).await.into_iter();
    let nodes = nodes.filter_map(|(endpoint, answer)| Some((format!("the node at {endpoint}"), answer.err()?)));
    let agents = status
        .agents
        .iter()
        .filter(|agent| agent.live)
        .map(async |agent| Some((format!("agent `{}`", agent.id), probe.reach_agent(&agent.address).await.err()?)));
    let failures: Vec<String> = nodes
        .chain(join_all(agents).await.into_iter().flatten())
        .map(|(who, error)| format!("  {}: {}", shown(&who), shown(error.lines().next().unwrap_or_default())))
        .collect();
    if !failures.is_empty() {
        bail!(
            "the secret file is unchanged, because these have not accepted the new secret:\n{}\n\
             hint: copy the secret file to them and retry; --force skips this check, and cuts off those that lack the new secret",
            failures.join("\n")
        );
    }
    Ok(())
}
