//! Finds and deletes the schedules of clients that an erasure selects. Their inputs, labels and keys are values too.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use rekindle_model::command::{Command, ScheduleAction, ScheduleControl};
use rekindle_model::revision::schedules::ScheduleRow;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;

use super::selection::Selection;
use crate::access::authorization::Caller;
use crate::leader::handle::{ClusterHandle, accepted};
use crate::runtime::threads::run_blocking;

const CONCURRENT_DELETIONS: usize = 64;

/// The schedules that have the selection's labels, or that a restore has brought back, as `APP/NAME`.
pub(super) fn find(cluster: &ClusterHandle, selection: &Selection) -> BTreeSet<String> {
    let apps = cluster.replica.machine().state().apps().clone();
    let is_selected = |app: &str, name: &str, row: &ScheduleRow| match &selection.restored {
        Some(receipt) => row.client.is_some() && receipt.schedules.contains(&format!("{app}/{name}")),
        None => !selection.labels.is_empty() && row.has_labels(&selection.labels),
    };
    let rows = apps.apps().flat_map(|(app, record)| record.schedules.rows_from("").map(move |row| (app, row)));
    let selected = rows.filter(|(app, (name, row))| is_selected(app, name, row));
    run_blocking(|| selected.map(|(app, (name, _))| format!("{app}/{name}")).collect())
}

/// The entries name the schedules, so that no label enters the log again.
pub(super) async fn delete(
    cluster: &ClusterHandle,
    caller: &Caller,
    paths: &BTreeSet<String>,
) -> Result<(), RequestError> {
    let schedules: Vec<(&str, &str)> = paths.iter().filter_map(|path| path.split_once('/')).collect();
    for batch in schedules.chunks(CONCURRENT_DELETIONS) {
        let mut replies = Vec::new();
        for (app, name) in batch {
            let action = ScheduleAction::Delete;
            let control = ScheduleControl { app: (*app).to_owned(), schedule: (*name).to_owned(), action };
            replies.push(cluster.submit(caller, None, EntryCommand::Engine(Command::Schedule(Box::new(control)))));
        }
        try_join_all(replies).await?.into_iter().try_for_each(|reply| accepted(reply).map(drop))?;
    }
    Ok(())
}
