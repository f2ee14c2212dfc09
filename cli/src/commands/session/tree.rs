//! Implements `rekindle session tree`, which prints a session with its child sessions and their descendants.

use anyhow::Result;
use rekindle_console::sessions::tree::{MAX_DESCENDANTS, Tree};
use rekindle_console::sessions::views::status_name;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;

use super::list::details;

pub(super) async fn show(client: &Client, root: &v1::AppSession, output: &Output) -> Result<()> {
    let tree = Tree::read(client, root).await?;
    output.value(&tree.json(), |_| table(root, &tree))?;
    if tree.is_truncated && output.is_text() {
        say(&format!("hint: only the newest {MAX_DESCENDANTS} descendants and the paused ones are shown"));
    }
    Ok(())
}

fn table(root: &v1::AppSession, tree: &Tree) -> String {
    let depths: Vec<usize> = tree.descendants.iter().map(|(depth, _)| *depth).collect();
    let descendants = branches(&depths).into_iter().zip(tree.descendants.iter().map(|(_, session)| session));
    let rows = std::iter::once((String::new(), root)).chain(descendants).map(|(branch, session)| {
        let status = status_name(session.status()).to_owned();
        vec![branch + session.id.as_str(), session.name(), status, details(session)]
    });
    tabulate(&["SESSION", "APP/PROTOCOL", "STATUS", "DETAILS"], rows)
}

/// The lines before each row's id.
fn branches(depths: &[usize]) -> Vec<String> {
    // For each depth from 1, whether a later row at that depth has the same parent.
    let mut continues: Vec<bool> = Vec::new();
    let mut branches = Vec::new();
    for depth in depths.iter().rev() {
        continues.resize(*depth, false);
        let Some((own, outer)) = continues.split_last_mut() else { continue };
        let outer: String = outer.iter().map(|continues| if *continues { "│  " } else { "   " }).collect();
        branches.push(outer + if *own { "├─ " } else { "└─ " });
        *own = true;
    }
    branches.reverse();
    branches
}
