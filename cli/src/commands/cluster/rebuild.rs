//! Implements `rekindle cluster rebuild`, which makes a new cluster from the data of a surviving node after the quorum is lost.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rekindle_console::exit;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_net::encryption::FileWriter;
use rekindle_node::backup::Survivor;
use rekindle_rpc::{Client, normalise};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::checkpoints::Stores;
use super::snapshots::{LOSSES, about_checkpoints, restore_checkpoints, start_hint};
use crate::args::{Global, Rebuild};
use crate::commands::block_on;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn run(args: &Rebuild, global: &Global, output: &Output) -> Result<()> {
    let endpoint = normalise(&args.at)?;
    let mut survivor = Survivor::open(&args.from, &args.data_dir)?;
    survivor.pause()?;
    block_on(check_quorum_is_lost(&survivor, global))?;
    say(&warning(&survivor));
    if !args.accept_data_loss {
        return Err(exit::usage(
            "nothing was rebuilt\nhint: if the other nodes cannot be recovered, add --accept-data-loss",
        ));
    }
    // Copy the checkpoints before rebuilding, so that the command can be retried after a failure.
    let (stores, missing) = block_on(copy_checkpoints(&survivor, args))?;
    let restored = survivor.rebuild(&endpoint)?;
    let notes = about_checkpoints(&restored, &stores, missing);
    output.value(&restored, |restored| start_hint(restored, &args.data_dir, &endpoint, global) + &notes)
}

/// Rejects a rebuild if a quorum of voters is still available, or if another survivor has applied entries that this node lacks.
async fn check_quorum_is_lost(survivor: &Survivor, global: &Global) -> Result<()> {
    let others: Vec<_> = survivor.voters.iter().filter(|(id, _)| **id != survivor.node).map(|(_, it)| it).collect();
    let answers = match Client::connect(others) {
        Ok(client) => client.with_dialer(global.dialer()?).statuses(false).await,
        Err(_) => Vec::new(),
    };
    let (from, mut running, mut unidentified) = (&survivor.cluster().from, Vec::new(), 0);
    for (endpoint, answer) in answers {
        match answer {
            Ok(status) if status.cluster == from.cluster && !status.nodes.is_empty() => running.push(status),
            Ok(_) => say(&format!("the node at {} has no data of this cluster", shown(&endpoint))),
            Err(error) => {
                say(&format!("no status from the node at {}: {}", shown(&endpoint), shown(&error)));
                // A node that rejects this command's credentials, or is slow, still votes.
                let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(&endpoint)).await;
                unidentified += usize::from(matches!(connection, Ok(Ok(_))));
            }
        }
    }
    let available = running.len() + unidentified + usize::from(survivor.voters.contains_key(&survivor.node));
    ensure!(
        2 * available <= survivor.voters.len(),
        "the cluster has not lost its quorum: {available} of its {} voters accept connections, counting this node\n\
         hint: start this node again, and use `rekindle cluster replace` for lost nodes; or stop the others",
        survivor.voters.len()
    );
    if let Some(ahead) = running.iter().find(|status| status.applied_index > from.index) {
        bail!(
            "node {} has applied entries up to {}, and this node's log ends at {}\nhint: stop that node and rebuild from it",
            ahead.node_id,
            ahead.applied_index,
            from.index
        );
    }
    Ok(())
}

fn warning(survivor: &Survivor) -> String {
    let Survivor { node, unconfirmed_entries, .. } = survivor;
    let from = &survivor.cluster().from;
    let (index, time) = (from.index, from.saved_at());
    let list = |names: Vec<String>| if names.is_empty() { "none".to_owned() } else { shown(&names.join(", ")) };
    let others =
        survivor.voters.iter().filter(|(id, _)| *id != node).map(|(id, endpoint)| format!("{id} ({endpoint})"));
    let (nodes, agents) = (list(others.collect()), list(survivor.agents.clone()));
    format!(
        "warning: the log of node {node} ends at entry {index}, written at {time}. {LOSSES}\n  \
         * the last {unconfirmed_entries} entries are not known to be committed and take effect, even if their requests failed\n\
         The old and the new cluster reject each other. But if a majority of the old nodes returns, old agents run the same sessions again:\n  \
         * keep these nodes from starting: {nodes}\n  \
         * stop these agents, and any that joined later: {agents}\n  \
         * give new agents and clients only the endpoints of the new cluster"
    )
}

/// Large checkpoints are stored under the cluster's identity, so the new cluster needs its own copies.
async fn copy_checkpoints(survivor: &Survivor, args: &Rebuild) -> Result<(Vec<String>, usize)> {
    let cluster = survivor.cluster();
    if args.blobs.is_empty() || cluster.from.blobs.is_empty() {
        return Ok((Vec::new(), cluster.from.blobs.len()));
    }
    let scratch: &Path = &args.from;
    let file =
        tempfile::NamedTempFile::new_in(scratch).with_context(|| format!("cannot write to {}", scratch.display()))?;
    let stores = Stores::open(args.blobs.iter().cloned().collect());
    for missing in stores.append(&cluster.from, FileWriter::new(&file)?, scratch).await? {
        ensure!(
            missing.is_gone,
            "{}\nhint: correct --blobs, or leave it out and copy the checkpoints yourself",
            missing.message
        );
        // Agents delete a checkpoint once a later one is committed, and the survivor's log may lack that commit.
        say(&format!("warning: {}", missing.message));
    }
    restore_checkpoints(file.path(), cluster, None).await
}
