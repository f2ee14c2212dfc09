//! Determines what the leader must read from the history store before it proposes a command.

use std::collections::BTreeMap;

use crate::apps::history::Query;
use crate::apps::model::AppCommand;
use crate::apps::model::blobs::id_hash;
use crate::apps::state::Apps;
use crate::ids::{Generation, SessionId};

impl Apps {
    /// The query for a command that names the session `id`, and is `command` if it is for applications. `None` if its entry needs no
    /// `Lookups`. `wakes` counts the batch's earlier `Wake` commands, each of which starts a session's next child.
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
                self.session(*session).and_then(|parent| Some((parent, parent.children.requested_id(earlier)?)))
            }
            Some(AppCommand::StartChild(child)) => self.session(child.parent).map(|parent| (parent, &child.id)),
            _ => None,
        };
        let child_ids = child.iter().flat_map(|(parent, id)| parent.possible_child_ids(id)).map(|it| id_hash(&it));
        let listed: Vec<_> = match command {
            Some(AppCommand::Archive(archive)) => archive.ids().collect(),
            Some(AppCommand::Erase(erasure)) => erasure.ids().collect(),
            _ => Vec::new(),
        };
        let query = Query {
            sequence: index.sequence(),
            lag_ms: self.history.lag_ms(),
            ids: id.map(id_hash).into_iter().chain(child_ids).chain(listed).collect(),
            expiries_from_second: index.first_expiry_second().filter(|_| matches!(command, Some(AppCommand::Expire))),
        };
        (query.reads() > 0 || index.has_changes()).then_some(query)
    }
}
