//! Describes the progress of a session's roles, from the replicated state and from the agents that run them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use rekindle_proto::v1;
use rekindle_statemachine::ids::{AgentId, Generation};

use crate::state::hub::Hub;

/// A role that is not blocked and has been idle for this long is named as the cause to the roles that wait for it.
const IDLE_THRESHOLD_MS: u64 = 5_000;

/// Adds the live status of each role from the agents that respond, including up to `events` of its latest events.
pub(crate) async fn ask_agents(hub: &Hub, id: &str, generation: Generation, events: u32, session: &mut v1::Session) {
    let agents: BTreeSet<String> = session.roles.iter().map(|role| role.agent.clone()).collect();
    let ask = |agent: String| {
        let describe = v1::Describe { session: id.to_owned(), generation: generation.0, events, ..Default::default() };
        async move {
            let agent = AgentId(agent);
            let said = hub.ask(&agent, describe).await;
            (agent, said)
        }
    };
    let agents = agents.into_iter().filter(|agent| !agent.is_empty());
    for (agent, said) in join_all(agents.map(ask)).await {
        take(&mut session.roles, &agent, said);
    }
    name_causes(&mut session.roles);
    if session.ended_at_ms > 0 {
        // No role of an ended session is waiting.
        session.roles.iter_mut().for_each(|role| role.waiting.clear());
    }
}

/// Merges one agent's report into its roles. `said` is `None` if it did not respond.
fn take(roles: &mut [v1::Role], agent: &AgentId, said: Option<Vec<v1::RoleNow>>) {
    let silent = format!(
        "waits for its agent `{agent}`, which does not answer (if it does not come back, run `rekindle agent lost \
         {agent}`)"
    );
    let answers = said.is_some();
    let mut said: BTreeMap<u32, v1::RoleNow> = said.into_iter().flatten().map(|role| (role.role, role)).collect();
    for (number, role) in (0..).zip(roles).filter(|(_, role)| role.agent == agent.0) {
        role.now = said.remove(&number).filter(|now| now.incarnation == role.incarnation);
        if let Some(now) = &mut role.now {
            now.sent += role.skipped_questions;
        }
        if role.now.as_ref().is_some_and(|now| now.position > role.trouble_at) {
            // The role has made progress since its crash loop.
            (role.trouble, role.failures) = (String::new(), 0);
        }
        if role.waiting.is_empty() && !role.done {
            role.waiting = match &role.now {
                Some(now) => now.waits_for.clone(),
                None if answers => String::new(),
                None => silent.clone(),
            };
        }
    }
}

/// For each role that waits for a stalled peer, appends why that peer is stalled.
fn name_causes(roles: &mut [v1::Role]) {
    let causes: Vec<Option<String>> = roles.iter().map(cause).collect();
    for role in roles {
        let awaits = role.now.iter().flat_map(|now| &now.awaits);
        let named: Vec<&str> = awaits.filter_map(|peer| causes.get(usize::try_from(*peer).ok()?)?.as_deref()).collect();
        if !named.is_empty() && !role.waiting.is_empty() {
            role.waiting += &format!(": {}", named.join(", "));
        }
    }
}

/// Why a role keeps others waiting, unless it is merely waiting for another role itself.
fn cause(role: &v1::Role) -> Option<String> {
    let name = &role.name;
    let Some(now) = &role.now else {
        return if role.done {
            Some(format!("`{name}` is done"))
        } else {
            (!role.waiting.is_empty()).then(|| format!("`{name}` {}", role.waiting))
        };
    };
    if !now.halted.is_empty() {
        return Some(format!("the process of `{name}` {}", now.halted));
    }
    let idle = role.waiting.is_empty() && !role.done && now.idle_ms >= IDLE_THRESHOLD_MS;
    if role.outside {
        return idle.then(|| format!("no signal has been sent for `{name}` (`rekindle session signal`)"));
    }
    idle.then(|| format!("the process of `{name}` is not blocked, but has had no event for {} s", now.idle_ms / 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(name: &str) -> v1::Role {
        v1::Role { name: name.to_owned(), agent: "east".to_owned(), ..Default::default() }
    }

    fn waits(number: u32, awaits: &[u32]) -> v1::RoleNow {
        let waits_for = "waits for a message".to_owned();
        v1::RoleNow { role: number, waits_for, awaits: awaits.to_vec(), idle_ms: 60_000, ..Default::default() }
    }

    #[test]
    fn a_role_that_waits_for_a_stalled_peer_shows_the_cause() {
        let runs =
            |idle_ms, halted: &str| v1::RoleNow { role: 1, idle_ms, halted: halted.to_owned(), ..Default::default() };
        let told_of = |b: v1::Role, of_b: Option<v1::RoleNow>| {
            let mut roles = [role("A"), b];
            take(&mut roles, &AgentId("east".to_owned()), of_b.map(|of_b| vec![waits(0, &[1]), of_b]));
            name_causes(&mut roles);
            roles[0].waiting.clone()
        };
        let told = |of_b| told_of(role("B"), of_b);
        assert_eq!(told(Some(runs(100, ""))), "waits for a message");
        assert_eq!(
            told(Some(runs(12_000, ""))),
            "waits for a message: the process of `B` is not blocked, but has had no event for 12 s"
        );
        assert_eq!(
            told(Some(runs(100, "was stopped by a signal"))),
            "waits for a message: the process of `B` was stopped by a signal"
        );
        assert_eq!(
            told_of(v1::Role { outside: true, ..role("B") }, Some(runs(12_000, ""))),
            "waits for a message: no signal has been sent for `B` (`rekindle session signal`)"
        );
        // A peer that is itself waiting is not named as the cause.
        assert_eq!(told(Some(waits(1, &[0]))), "waits for a message");
        assert_eq!(
            told(None),
            "waits for its agent `east`, which does not answer (if it does not come back, run \
             `rekindle agent lost east`)"
        );
    }
}
