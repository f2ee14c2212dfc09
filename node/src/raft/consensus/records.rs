//! Verifies, before the leader logs a command, that the offloaded sessions (waiting ones moved to disk) which it needs can be read.
//!
//! A node cannot apply an entry without its records. So the leader first marks a record that no node has as lost, which pauses its session.

use futures::TryStreamExt;
use rekindle_model::command::Command;
use rekindle_model::ids::RequestId;
use rekindle_model::session::offloaded::{RecordId, SessionRecord};
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;

use super::Consensus;
use super::submission::Submission;
use crate::runtime::threads::run_blocking;

/// More reads than this use [`run_blocking`].
const MAX_INLINE_READS: usize = 16;

impl Consensus {
    /// `None` if no reachable node has the record.
    pub(crate) async fn read_record(&self, id: RecordId) -> Option<SessionRecord> {
        self.records.read(id).await.ok().map(|(record, _)| record)
    }

    pub(super) async fn check_records(
        &self,
        commands: &[(Option<RequestId>, EntryCommand)],
    ) -> Result<(), RequestError> {
        let (needed, lost): (Vec<_>, Vec<_>) = {
            let machine = self.replica.machine();
            let needed = commands.iter().flat_map(|(_, command)| machine.records_for(command)).collect();
            (needed, commands.iter().flat_map(|(_, command)| machine.lost_records_for(command)).collect())
        };
        for (records, are_marked) in [(needed, false), (lost, true)] {
            if !records.is_empty() {
                // The future is large, and most commands need no record.
                Box::pin(self.mark_records(records, are_marked)).await?;
            }
        }
        Ok(())
    }

    /// Checks the records of all offloaded sessions, and replaces this node's damaged copies.
    pub(crate) async fn check_all_records(&self) -> Result<(), RequestError> {
        let apps = self.replica.machine().state().apps().clone();
        self.mark_records(run_blocking(move || apps.records().collect()), false).await
    }

    /// Corrects the marks of these records, which are all marked as lost or all not.
    async fn mark_records(&self, records: Vec<RecordId>, are_marked: bool) -> Result<(), RequestError> {
        let read = || records.iter().map(|record| self.history.record(record).is_some()).collect::<Vec<_>>();
        let intact = if records.len() > MAX_INLINE_READS { run_blocking(read) } else { read() };
        for (record, is_intact) in records.into_iter().zip(intact) {
            let is_lost = !is_intact && self.records.fetch(record).await.is_err();
            if is_lost != are_marked {
                let command = EntryCommand::Engine(Command::MarkRecord { record, is_lost });
                let (entries, _hold) = self.encoder.encode(vec![(None, command)])?;
                Submission::begin(self.raft.clone(), entries).await?.answers().try_next().await?;
            }
        }
        Ok(())
    }
}
