//! Tracks the pending trials of one agent: test replays that show whether a session can move to another revision. They are not in the log,
//! and end with the agent's stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::directive::{Assignment, Finding, TRIAL_CODE_KEPT, ToAgent};
use rekindle_model::ids::Generation;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::shared::Shared;
use rekindle_protocol::network::Network;
use tokio::sync::oneshot;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Trials {
    waiting: BTreeMap<(RevisionId, Generation), Waiting>,
    /// When each revision was last used in a trial. An entry expires before the agent can discard the revision's code.
    recent: BTreeMap<RevisionId, Instant>,
}

/// The clients that share one trial.
#[derive(Default)]
struct Waiting {
    network: Option<Shared<Network>>,
    clients: Vec<oneshot::Sender<Finding>>,
}

impl Trials {
    /// Adds the directives for a trial to `outgoing`.
    pub(super) fn request(
        &mut self,
        spec: &Arc<RevisionSpec>,
        assignment: Assignment,
        outgoing: &mut Vec<ToAgent>,
    ) -> oneshot::Receiver<Finding> {
        let ((sender, finding), revision) = (oneshot::channel(), assignment.revision);
        let first = || Waiting { network: assignment.network.clone(), clients: Vec::new() };
        let waiting = self.waiting.entry((revision, assignment.generation)).or_insert_with(first);
        if waiting.network != assignment.network {
            // The finding of the open trial says nothing about other patches, so this client has to retry.
            return finding;
        }
        waiting.clients.retain(|earlier| !earlier.is_closed());
        waiting.clients.push(sender);
        self.recent.retain(|_, tried| tried.elapsed() < TRIAL_CODE_KEPT);
        if self.recent.insert(revision, Instant::now()).is_none() {
            outgoing.push(ToAgent::TrialCode(revision, Arc::clone(spec)));
        }
        outgoing.push(ToAgent::Trial(Box::new(assignment)));
        finding
    }

    /// Delivers a trial's result. `None` means that the agent no longer has the code, so the waiting clients have to retry.
    pub(crate) fn answer(&mut self, revision: RevisionId, session: Generation, finding: Option<&Finding>) {
        let waiting = self.waiting.remove(&(revision, session)).unwrap_or_default();
        match finding {
            Some(finding) => waiting.clients.into_iter().for_each(|client| drop(client.send(finding.clone()))),
            None => drop(self.recent.remove(&revision)),
        }
    }
}
