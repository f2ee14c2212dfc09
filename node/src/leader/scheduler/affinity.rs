//! Wakes a long session on the same agent each time, because that agent may have kept its instances and then needs no replay.
//!
//! A hash of both names chooses the agent (rendezvous hashing), so the choice is not stored and survives a change of leader.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use rekindle_model::ids::{AgentId, SessionId};
use rekindle_model::revision::{DEFAULT_EVICT_AFTER_MS, RevisionSpec};
use rekindle_model::session::SessionHead;

/// A replay of fewer events costs too little to give up an even load for it.
const MIN_EVENTS: u64 = 32;
/// The chosen agent may have this many sessions more than twice those of the least loaded one.
const SPARE_LOAD: usize = 16;

pub(super) fn applies(session: &SessionHead, spec: &RevisionSpec) -> bool {
    let events = || session.network(spec).role_ids().filter_map(|role| session.past.position(role)).sum::<u64>();
    spec.evict_after_ms == Some(DEFAULT_EVICT_AFTER_MS) && events() >= MIN_EVENTS
}

/// The agent for a session, among these agents with their loads.
pub(super) fn choose<'a>(session: &SessionId, agents: &[(&'a AgentId, usize)]) -> Option<&'a AgentId> {
    let least = agents.iter().map(|(_, load)| *load).min()?;
    let eligible = agents.iter().filter(|(_, load)| *load <= 2 * least + SPARE_LOAD).map(|(agent, _)| *agent);
    eligible.max_by_key(|agent| BuildHasherDefault::<DefaultHasher>::default().hash_one((&session.0, &agent.0)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_session_keeps_its_agent_unless_that_is_overloaded() {
        let [east, west] = ["east", "west"].map(|name| AgentId(name.to_owned()));
        let mut chosen = BTreeSet::new();
        for session in (0..40).map(|number| SessionId(format!("chat-{number}"))) {
            let agent = choose(&session, &[(&east, 0), (&west, SPARE_LOAD)]);
            assert_eq!(choose(&session, &[(&west, 0), (&east, SPARE_LOAD)]), agent);
            assert_eq!(choose(&session, &[(&east, 0), (&west, SPARE_LOAD + 1)]), Some(&east));
            chosen.extend(agent);
        }
        assert_eq!(chosen.len(), 2);
    }
}
