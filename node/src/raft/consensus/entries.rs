//! Turns commands into Raft log entries. An entry also carries the time, and what the leader has looked up for its commands in the index of
//! the session history.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::command::Command;
use rekindle_model::ids::{NodeId, RequestId};
use rekindle_model::reply::EntryReply;
use rekindle_proto::status::RequestError;
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};

use crate::history::HistoryStore;
use crate::history::lookups::{Hold, InFlight};
use crate::raft::ENTRY_LIMIT;
use crate::raft::log_command::LogCommand;
use crate::state::replica::Replica;

type Commands = Vec<(Option<RequestId>, EntryCommand)>;
type Answer = Result<EntryReply, RequestError>;

/// The number of members of each batch among the entries of a proposal, by its position.
#[derive(Default)]
pub(super) struct Batches(BTreeMap<usize, usize>);

impl Batches {
    /// One answer for each command of the entry at this position.
    pub(super) fn split(&self, position: usize, answer: Answer) -> Vec<Answer> {
        match answer {
            Ok(EntryReply::Batch(replies)) => replies.into_iter().map(Ok).collect(),
            answer => vec![answer; self.0.get(&position).copied().unwrap_or(1)],
        }
    }

    pub(super) fn split_all(&self, answers: Vec<Answer>) -> Vec<Answer> {
        if self.0.is_empty() {
            return answers;
        }
        answers.into_iter().enumerate().flat_map(|(position, answer)| self.split(position, answer)).collect()
    }
}

#[derive(Clone)]
pub(super) struct EntryEncoder {
    proposer: NodeId,
    replica: Arc<Replica>,
    history: HistoryStore,
    lookups: InFlight,
}

impl EntryEncoder {
    pub(super) fn new(proposer: NodeId, replica: Arc<Replica>, history: HistoryStore) -> Self {
        EntryEncoder { proposer, replica, history, lookups: InFlight::default() }
    }

    /// Lets commands share entries where they can.
    pub(super) fn join(&self, commands: Commands) -> Result<(Commands, Batches), RequestError> {
        if commands.len() < 2 {
            return Ok((commands, Batches::default()));
        }
        self.check_feature_level(&commands)?;
        let joined = self.replica.machine().join(commands);
        let size = |(at, (_, command)): (usize, &(_, EntryCommand))| match command {
            EntryCommand::Batch { members } => Some((at, members.len())),
            _ => None,
        };
        let batches = Batches(joined.iter().enumerate().filter_map(size).collect());
        Ok((joined, batches))
    }

    /// Encodes the commands with their lookups, which stay valid until the [`Hold`] is dropped.
    pub(super) fn encode(
        &self,
        commands: Vec<(Option<RequestId>, EntryCommand)>,
    ) -> Result<(Vec<LogCommand>, Option<Hold>), RequestError> {
        self.check_feature_level(&commands)?;
        let time = self.replica.entry_time();
        let read = self.lookups.look_up(&self.history, commands.iter().map(|(_, command)| command), self.replica.now());
        // A read error stops this node, so the client should try another.
        let (lookups, hold) = read.map_err(|_| RequestError::NotLeader { leader: None })?;
        let entry = |((request, command), lookups)| {
            let entry = Entry { time, proposer: self.proposer, request, command, lookups };
            let bytes = encode_entry(&entry);
            if bytes.len() > ENTRY_LIMIT {
                let message = format!("the request has {} bytes, {ENTRY_LIMIT} are allowed", bytes.len());
                return Err(RequestError::invalid(message));
            }
            let mut command = LogCommand::new(bytes.into());
            // A report was decoded when it arrived, so it has nothing that its encoding would drop. Other commands may have, and
            // this node must apply what its followers read.
            if matches!(entry.command, EntryCommand::Engine(Command::Report(_))) {
                debug_assert_eq!(decode_entry(&command.bytes).as_ref(), Ok(&entry));
                command.keep_decoded(entry);
            }
            Ok(command)
        };
        Ok((commands.into_iter().zip(lookups).map(entry).collect::<Result<_, _>>()?, hold))
    }

    /// Rejects commands above the cluster's feature level, because some nodes may be unable to read them.
    fn check_feature_level(&self, commands: &[(Option<RequestId>, EntryCommand)]) -> Result<(), RequestError> {
        let mut needs = commands.iter().filter_map(|(_, command)| command.needs()).map(Feature::since);
        let Some(first) = needs.next() else { return Ok(()) };
        let (needed, in_force) = (needs.fold(first, Level::max), self.replica.machine().state().level());
        if needed <= in_force {
            return Ok(());
        }
        let message = format!(
            "this needs feature level {needed}, and the cluster is at {in_force}\n\
             hint: `rekindle cluster level` shows why the level is not raised"
        );
        Err(RequestError::Unfit { reason: "LEVEL", message })
    }
}
