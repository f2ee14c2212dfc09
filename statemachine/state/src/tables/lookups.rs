//! Determines what the leader must read from the history store before it proposes a command.

use std::collections::BTreeMap;

use rekindle_model::command::Command;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::values::blobs::id_hash;

use crate::history::Query;
use crate::tables::Apps;

impl Apps {
    /// The query for a command that names the session `id`, and is `command` if it is for applications. `None` if its entry needs no
    /// `Lookups`. `wakes` counts the batch's earlier `Wake` commands, each of which starts a session's next child.
    pub fn query(
        &self,
        id: Option<&SessionId>,
        command: Option<&Command>,
        wakes: &mut BTreeMap<Generation, usize>,
    ) -> Option<Query> {
        let index = self.history.stored.as_ref()?;
        let child = match command {
            Some(Command::Wake { session, .. }) => {
                let earlier = *wakes.entry(*session).and_modify(|count| *count += 1).or_default();
                self.session(*session).and_then(|parent| Some((parent, parent.children.requested_id(earlier)?)))
            }
            Some(Command::StartChild(child)) => self.session(child.parent).map(|parent| (parent, &child.id)),
            _ => None,
        };
        let child_ids = child.iter().flat_map(|(parent, id)| parent.possible_child_ids(id)).map(|it| id_hash(&it));
        let listed: Vec<_> = match command {
            Some(Command::Archive(archive)) => archive.ids().collect(),
            Some(Command::Erase(erasure)) => erasure.ids().collect(),
            _ => Vec::new(),
        };
        let query = Query {
            sequence: index.sequence(),
            lag_ms: self.history.lag_ms(),
            ids: id.map(id_hash).into_iter().chain(child_ids).chain(listed).collect(),
            expiries_from_second: index.first_expiry_second().filter(|_| matches!(command, Some(Command::Expire))),
        };
        (query.reads() > 0 || index.has_changes()).then_some(query)
    }
}
