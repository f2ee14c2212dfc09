//! Defines `Env`: a session's parameters, its clock, and the leader's standing instructions, such as a request to stop. The layers below
//! `session` only read them.

use std::sync::Arc;

use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::printable::positional;
use rekindle_model::report::Record;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::Reshape;
use rekindle_model::session::rule_set::Rules;
use rekindle_model::shared::Shared;
use rekindle_protocol::network::Network;

use super::Reporter;

const CLAIM_TIMEOUT_MS: u64 = 5_000;

#[derive(Debug)]
pub(crate) struct Env {
    pub(crate) generation: Generation,
    pub(crate) revision: RevisionId,
    pub(crate) spec: Arc<RevisionSpec>,
    pub(crate) id: SessionId,
    pub(crate) network: Shared<Network>,
    /// The agent's clock, which counts elapsed time. It is for timeouts; records carry [`Env::real_time`].
    pub(crate) now: EntryTime,
    /// How far `now` is behind the cluster's time.
    pub(crate) lag_ms: u64,
    /// When the session or an ancestor times out, in the cluster's time.
    pub(crate) deadline: Option<EntryTime>,
    /// Why the session is stopping.
    pub(crate) stop: Option<String>,
    /// Whether a role that cannot repeat its journal is cancelled where its replay ends.
    pub(crate) cuts_replay: bool,
    /// Until when the roles may still be on their way to steps that a lost agent has started. A stop waits for that.
    pub(crate) seeks_unrecorded: Option<EntryTime>,
    /// Those of its assignment.
    pub(crate) rules: Rules,
    /// Only attached workers get grants, and not in a trial.
    pub(crate) grants_attempts: bool,
    /// Whether `max_concurrent_per_key` applies to the session.
    pub(crate) holds_key: bool,
    /// A pending resize or upgrade, and the loops at whose head it can take effect.
    pub(crate) reshape: Option<Box<Reshape>>,
    pub(crate) borders: Vec<String>,
}

impl Env {
    pub(crate) fn real_time(&self) -> EntryTime {
        EntryTime(self.now.0.saturating_add(self.lag_ms))
    }

    /// The time until a timeout stops the session. None limits a cleanup.
    pub(crate) fn remaining_ms(&self) -> Option<u64> {
        self.deadline.filter(|_| self.stop.is_none()).map(|deadline| deadline.0.saturating_sub(self.real_time().0))
    }

    /// The session's id, for a command in a hint.
    pub(crate) fn id_for_shell(&self) -> String {
        positional(&self.id.0)
    }

    /// How long a request waits for the requests of other tasks and roles.
    pub(crate) fn claim_timeout_ms(&self) -> u64 {
        self.spec.claim_timeout_ms.unwrap_or(CLAIM_TIMEOUT_MS)
    }

    /// False if the session's protocol has no prompt. With a patch off, it may have one that the revision's lacks.
    pub(crate) fn may_prompt(&self) -> bool {
        self.spec.has_prompts || !self.network.patches.is_empty()
    }

    /// Whether neither a vote nor another agent stands between the session and its instances.
    pub(crate) fn has_direct_workers(&self) -> bool {
        self.spec.spread.is_none() && self.spec.roles.iter().all(|role| role.replicas.is_none_or(|copies| copies < 2))
    }

    /// Fails the session, unless it is already stopping.
    pub(crate) fn fail(&mut self, reason: String, reporter: &mut Reporter) {
        if self.stop.is_none() {
            reporter.push_now(Record::Fail { reason: reason.clone() });
            self.stop = Some(reason);
            self.borders.clear();
        }
    }
}
