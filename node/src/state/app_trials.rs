//! The pending trials of one agent: test replays of a session against another revision. They are not in the log, and
//! end with the agent's stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_statemachine::apps::directive::{Assignment, Finding, TRIAL_CODE_KEPT, ToAgent};
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::ids::Generation;
use tokio::sync::oneshot;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Trials {
    waiting: BTreeMap<(RevisionId, Generation), Vec<oneshot::Sender<Finding>>>,
    /// When each revision was last used in a trial. An entry expires before the agent can discard the revision's code.
    recent: BTreeMap<RevisionId, Instant>,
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
        let waiting = self.waiting.entry((revision, assignment.generation)).or_default();
        waiting.retain(|earlier| !earlier.is_closed());
        waiting.push(sender);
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
            Some(finding) => waiting.into_iter().for_each(|client| drop(client.send(finding.clone()))),
            None => drop(self.recent.remove(&revision)),
        }
    }
}
