//! Uses the state's indexes to narrow down the unfinished sessions that a search has to examine.

use std::collections::BTreeSet;

use rekindle_model::ids::Generation;
use rekindle_model::session::SessionHead;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_statemachine::StateMachine;

/// The indexes are read under the state's lock. After this many sessions, the search examines all older ones.
const MAX_LISTED: usize = 2_048;

pub(super) struct Shortlist {
    /// Newest first.
    listed: Vec<Generation>,
    /// The newest of the older sessions.
    rest: Option<Generation>,
}

impl Shortlist {
    pub(super) fn all(newest: Generation) -> Self {
        Shortlist { listed: Vec::new(), rest: Some(newest) }
    }

    pub(super) fn of(machine: &StateMachine, request: &v1::AppListRequest, newest: Generation) -> Self {
        let apps = machine.state().apps();
        let index = machine.index();
        let (app, workflow) = apps.split_name(&request.app);
        let mut found = BTreeSet::new();
        if !request.runs_of.is_empty() || !request.descendants_of.is_empty() {
            for id in &request.runs_of {
                found.extend(apps.possible_runs(id).filter(|session| *session <= newest));
            }
            if !request.descendants_of.is_empty() {
                found.extend(index.descendants_from(newest).take(MAX_LISTED + 1));
            }
        } else if workflow.is_empty() {
            return Shortlist::all(newest);
        } else {
            found.extend(index.of_workflow_from(app, workflow, newest).take(MAX_LISTED + 1));
        }
        let mut sessions = found.into_iter().rev();
        let listed = sessions.by_ref().take(MAX_LISTED).collect();
        Shortlist { listed, rest: sessions.next() }
    }

    /// Newest first.
    pub(super) fn sessions<'a>(&'a self, apps: &'a Apps) -> impl Iterator<Item = &'a SessionHead> {
        let listed = self.listed.iter().filter_map(|session| apps.session(*session));
        listed.chain(self.rest.into_iter().flat_map(|newest| apps.sessions_from(newest)))
    }
}
