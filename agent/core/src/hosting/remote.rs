//! Applies the leader's placement of a session whose roles run on several agents (`spread`): starts the instances that wait for an agent,
//! moves them off draining agents, and treats them as lost when their agent's permission to run them (*delegation*) ends.
//!
//! Invariant: a remote process counts as gone only when its agent has reported the exit, or its delegation has ended.

use std::collections::BTreeMap;

use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::session::placement::{Layout, Stage};
use rekindle_wire::frames::{InstanceId, Restart, RestartKind};

use super::host::Host;
use super::pools::SiteId;
use super::spread::{ParkedInstance, Site, close};
use super::{Effect, Remote};

/// A session whose instance has waited this long for an agent returns to the queue. Otherwise two sessions could each hold the
/// resources that the other is waiting for.
const PLACEMENT_TIMEOUT_MS: u64 = 30_000;

pub(super) fn close_site(host: &mut Host, (session, number): SiteId, error: &str) {
    let site = host.sessions.get_mut(&session).and_then(|hosted| hosted.spread.sites.get_mut(&number));
    let Some(site) = site else { return };
    site.failure.get_or_insert_with(|| error.to_owned());
    if std::mem::replace(&mut site.delegation.stage, Stage::Closing) != Stage::Closing {
        host.effects.push(close(site.delegation.id(session)));
    }
}

/// Asks each agent of a newly assigned session for the instances that it still runs.
pub(super) fn ask_sites(host: &mut Host, session: Generation) {
    let Some(hosted) = host.sessions.get_mut(&session) else { return };
    for (number, site) in &hosted.spread.sites {
        hosted.spread.awaited.insert(*number);
        let remote = Remote { session, epoch: Some(hosted.epoch), delegation: site.delegation.clone() };
        host.effects.push(Effect::Inherit(Box::new(remote)));
    }
}

pub(super) fn follow_layout(
    host: &mut Host,
    (session, epoch): (Generation, Epoch),
    version: u64,
    layout: Option<Box<Layout>>,
    now: EntryTime,
) {
    let hosted = host.sessions.get_mut(&session).filter(|hosted| hosted.epoch == epoch);
    let Some(spread) = hosted.map(|it| &mut it.spread).filter(|it| it.version <= version) else { return };
    let layout = layout.map_or_default(|layout| *layout);
    (spread.version, spread.unplaced) = (version, layout.unplaced);
    let mut ended = std::mem::take(&mut spread.sites);
    for mut delegation in layout.delegations {
        let id = delegation.id(session);
        let known = ended.extract_if(.., |_, site| site.delegation.id(session) == id).next();
        let number = known.as_ref().map_or_else(|| host.pools.new_isolation(), |(number, _)| *number);
        delegation.stage = known.as_ref().map_or(Stage::Open, |it| it.1.delegation.stage).max(delegation.stage);
        spread.sites.insert(number, Site { delegation, failure: known.and_then(|(_, site)| site.failure) });
    }
    spread.awaited.retain(|number| !ended.contains_key(number));
    let parked: Vec<InstanceId> = spread.parked.keys().copied().collect();
    end_sites(host, session, ended, now);
    for id in parked {
        unpark(host, session, id, now);
    }
}

/// Treats the processes of these sites as lost. If their session has left this agent, the leader ends their delegations.
pub(super) fn end_sites(host: &mut Host, session: Generation, sites: BTreeMap<u64, Site>, now: EntryTime) {
    for (number, Site { delegation, failure }) in sites {
        let (agent, address) = (&delegation.share.host.agent, &delegation.share.address);
        let cause = match failure {
            Some(error) => format!("was lost with the connection to agent `{agent}` at {address}: {error}"),
            None => format!("was lost with agent `{agent}`"),
        };
        for process in host.pools.at_site((session, number)) {
            host.effects.push(Effect::Kill(process));
            host.exited(process, &cause, now);
        }
    }
}

pub(super) fn unpark(host: &mut Host, session: Generation, id: InstanceId, now: EntryTime) -> Option<()> {
    host.find_process(id, now)?;
    let ParkedInstance { marks, frames, .. } = host.sessions.get_mut(&session)?.spread.parked.remove(&id)?;
    for mark in marks {
        host.mark(id, mark);
    }
    for (header, body) in frames {
        host.write(id, header, body);
    }
    Some(())
}

/// Moves instances off draining agents, and times out instances that wait for an agent. Returns when to call it again.
pub(super) fn maintain_sites(host: &mut Host, session: Generation, now: EntryTime) -> Option<EntryTime> {
    let hosted = host.sessions.get_mut(&session)?;
    for (number, site) in hosted.spread.sites.iter_mut().filter(|(_, it)| it.delegation.stage == Stage::Leaving) {
        let processes = host.pools.at_site((session, *number));
        let instances = processes.iter().filter_map(|id| host.pools.get(*id)).flat_map(|it| &it.instances);
        let roles: Vec<_> = instances.filter_map(|id| host.instances.get(id)).map(|placed| placed.role).collect();
        if roles.is_empty() {
            site.delegation.stage = Stage::Closing;
            host.effects.push(close(site.delegation.id(session)));
        }
        for role in roles {
            let cause = format!("agent `{}` is draining", site.delegation.share.host.agent);
            hosted.session.evacuate(role, Restart::new(RestartKind::Agent, &cause), now);
        }
    }
    let deadline =
        hosted.spread.parked.values().map(|parked| EntryTime(parked.since.0 + PLACEMENT_TIMEOUT_MS)).min()?;
    if deadline <= now {
        hosted.session.leave();
    }
    (deadline > now).then_some(deadline)
}
