//! What the leader reads from the history store before it proposes a command. The answers travel in the entry, so that applying it
//! reads no disk and is the same on every node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::EXPIRY_BATCH_SIZE;
use super::records::{EXPIRIES_END, Finished, IdHash, expiry_key, id_hash, id_key, split_expiry_key};
use crate::apps::Apps;
use crate::apps::command::AppCommand;
use crate::apps::schedules::ScheduleAction;
use crate::ids::{EntryTime, Generation, SessionId};

/// Read access to the index in a node's history store, which must be at least as recent as the state that a [`Query`] was made from.
pub trait Store {
    type Error;

    /// The decoded record with this key.
    fn finished(&self, key: &[u8]) -> Result<Option<Finished>, Self::Error>;
    /// The first `limit` keys in `from..to`.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, Self::Error>;
}

/// The answers to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookups {
    /// The store had at least this many changes of the index.
    pub(super) sequence: u64,
    /// The state may drop this many changes, because every lookup that is still on its way to the log has seen them.
    pub(super) release: u64,
    pub(super) found: BTreeMap<IdHash, Option<Finished>>,
    pub(super) expiries: Option<Expiries>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Expiries {
    pub(super) due: Vec<(u64, IdHash)>,
    /// When the first of the other stored sessions expires.
    pub(super) next_second: Option<u64>,
}

/// What one command needs from the store.
#[derive(Debug)]
pub struct Query {
    sequence: u64,
    ids: Vec<IdHash>,
    expiries_from_second: Option<u64>,
}

impl Query {
    /// The number of changes of the index that the state had applied.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// An upper bound for the number of reads that [`Query::run`] makes.
    pub fn reads(&self) -> usize {
        self.ids.len() + self.expiries_from_second.map_or(0, |_| 1 + EXPIRY_BATCH_SIZE)
    }

    /// Reads the store. `release` is the lowest [sequence](Query::sequence) of all queries whose entries are not applied yet.
    pub fn run<S: Store>(self, store: &S, now: EntryTime, release: u64) -> Result<Lookups, S::Error> {
        let expiries = self.expiries_from_second.map(|second| expiries(store, second, now)).transpose()?;
        let expiring = expiries.iter().flat_map(|it| &it.due).map(|(_, hash)| *hash);
        let found = self.ids.into_iter().chain(expiring).map(|hash| Ok((hash, store.finished(&id_key(&hash))?)));
        Ok(Lookups { sequence: self.sequence, release, found: found.collect::<Result<_, _>>()?, expiries })
    }
}

fn expiries<S: Store>(store: &S, from_second: u64, now: EntryTime) -> Result<Expiries, S::Error> {
    let keys = store.keys(&expiry_key(from_second, &IdHash::default()), &EXPIRIES_END, EXPIRY_BATCH_SIZE + 1)?;
    let mut due: Vec<_> = keys.iter().filter_map(|key| split_expiry_key(key)).collect();
    let count = due.partition_point(|(second, _)| *second <= now.0 / 1_000).min(EXPIRY_BATCH_SIZE);
    let next_second = due.get(count).map(|(second, _)| *second);
    due.truncate(count);
    Ok(Expiries { due, next_second })
}

impl Apps {
    /// The query for a command that names the session `id`, and is `command` if it is for applications. `None` if its entry needs no
    /// [`Lookups`]. `wakes` counts the batch's earlier `Wake` commands, each of which starts a session's next child.
    pub(crate) fn query(
        &self,
        id: Option<&SessionId>,
        command: Option<&AppCommand>,
        wakes: &mut BTreeMap<Generation, usize>,
    ) -> Option<Query> {
        let index = self.history.stored.as_ref()?;
        let child = match command {
            Some(AppCommand::Wake { session, .. }) => {
                let earlier = *wakes.entry(*session).and_modify(|count| *count += 1).or_default();
                self.session(*session).and_then(|parent| Some((parent, parent.requested_child(earlier)?)))
            }
            Some(AppCommand::StartChild(child)) => self.session(child.parent).map(|parent| (parent, &child.id)),
            _ => None,
        };
        let child_ids = child.iter().flat_map(|(parent, id)| parent.possible_child_ids(id)).map(|it| id_hash(&it));
        let archived = if let Some(AppCommand::Archive(archive)) = command { Some(archive.ids()) } else { None };
        let query = Query {
            sequence: index.sequence(),
            ids: id.map(id_hash).into_iter().chain(child_ids).chain(archived.into_iter().flatten()).collect(),
            expiries_from_second: index.first_expiry_second().filter(|_| matches!(command, Some(AppCommand::Expire))),
        };
        (query.reads() > 0 || index.has_changes()).then_some(query)
    }
}

impl AppCommand {
    /// The id whose presence in the history decides the command's result.
    pub(crate) fn named_session(&self) -> Option<&SessionId> {
        match self {
            AppCommand::Start(start) => Some(&start.id),
            AppCommand::Restore(restore) => Some(&restore.id),
            AppCommand::Tick(tick) => Some(&tick.id),
            AppCommand::Signal(signal) => Some(&signal.id),
            AppCommand::Rewind(request) => Some(&request.id),
            AppCommand::Relocate(request) => Some(&request.id),
            AppCommand::Control { id, .. } | AppCommand::Reshape { id, .. } | AppCommand::Send { id, .. } => Some(id),
            AppCommand::Schedule(control) => match &control.action {
                ScheduleAction::Start { id, .. } => Some(id),
                ScheduleAction::Pause | ScheduleAction::Resume => None,
            },
            // A child whose id was not looked up stays requested.
            AppCommand::Wake { .. }
            | AppCommand::StartChild(_)
            | AppCommand::Deploy(_)
            | AppCommand::DeleteApp { .. }
            | AppCommand::Expire
            | AppCommand::Archive(_)
            | AppCommand::Report(_)
            | AppCommand::Place(_)
            | AppCommand::Delegation(..)
            | AppCommand::Callback { .. }
            | AppCommand::Vacated(..) => None,
        }
    }
}
