//! The instances of a spread session that run on other agents, or wait for one.
//!
//! Invariant: a remote process counts as gone only when its agent has reported the exit, or its delegation has ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_statemachine::apps::directive::{Notices, ToLeader};
use rekindle_statemachine::apps::spread::{Delegation, DelegationId, Layout, Seat, Stage};
use rekindle_statemachine::ids::{EntryTime, Epoch, Generation};
use rekindle_wire::frames::{InstanceId, Restart, RestartKind, ToWorker};

use super::{Effect, Engine, PlacedInstance};
use crate::handover::{Mark, Survivor};
use crate::pools::{ProcessId, SiteId};

/// The placeholder process of an instance that waits for an agent. Real process ids start at 1.
pub(super) const NO_PROCESS: ProcessId = ProcessId(0);
/// A session whose instance has waited this long for an agent returns to the queue. Otherwise two sessions could each hold the
/// resources that the other is waiting for.
const PLACEMENT_TIMEOUT_MS: u64 = 30_000;

/// Another agent, with the permission to run workers there.
#[derive(Clone, Debug)]
pub struct Remote {
    pub session: Generation,
    /// The epoch in which this agent is the session's home agent. Set only if a later one may take the workers over.
    pub epoch: Option<Epoch>,
    pub delegation: Delegation,
}

/// The engine's view of one session's layout.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// The version of the last notices that were applied.
    version: u64,
    /// The delegations to other agents, keyed by a number that is unique in the engine.
    sites: BTreeMap<u64, Site>,
    unplaced: BTreeSet<Seat>,
    parked: BTreeMap<InstanceId, ParkedInstance>,
    keeps_transcripts: bool,
    /// The sites that may still run instances of an earlier home agent, and have not handed them over.
    pub(super) awaited: BTreeSet<u64>,
    pub(super) survivors: BTreeMap<InstanceId, Survivor>,
}

#[derive(Debug)]
struct Site {
    /// The delegation, whose stage here may be ahead of the stage that the leader knows.
    delegation: Delegation,
    /// Why a stream to it broke.
    failure: Option<String>,
}

/// An instance that waits for a process, and the frames that are buffered for it.
#[derive(Debug)]
struct ParkedInstance {
    since: EntryTime,
    marks: Vec<Mark>,
    frames: Vec<(ToWorker, Bytes)>,
}

pub(super) enum Location {
    Home,
    Site(u64),
    Nowhere,
}

impl Spread {
    pub(super) fn new(keeps_transcripts: bool) -> Self {
        Spread { keeps_transcripts, ..Spread::default() }
    }

    pub(super) fn awaited_site(&self, id: &DelegationId) -> Option<u64> {
        let is_its = |number: &u64| self.sites.get(number).is_some_and(|site| site.delegation.id(id.session) == *id);
        self.awaited.iter().copied().find(is_its)
    }

    pub(super) fn locate(&self, seat: Seat) -> Location {
        match self.sites.iter().find(|(_, site)| site.delegation.share.seats.contains(&seat)) {
            Some((number, site)) if site.delegation.stage == Stage::Open => Location::Site(*number),
            None if !self.unplaced.contains(&seat) => Location::Home,
            _ => Location::Nowhere,
        }
    }

    pub(super) fn park(&mut self, id: InstanceId, now: EntryTime) {
        self.parked.insert(id, ParkedInstance { since: now, marks: Vec::new(), frames: Vec::new() });
    }

    pub(super) fn hold(&mut self, id: InstanceId, header: ToWorker, body: Bytes) {
        if let Some(parked) = self.parked.get_mut(&id) {
            parked.frames.push((header, body));
        }
    }

    pub(super) fn forget(&mut self, id: InstanceId) {
        self.parked.remove(&id);
        self.survivors.remove(&id);
    }

    /// The requests to close delegations, which are resent on a new stream because the leader may have missed them.
    pub(super) fn closing(&self, session: Generation) -> impl Iterator<Item = Effect> {
        let closing = self.sites.values().filter(|site| site.delegation.stage == Stage::Closing);
        closing.map(move |site| close(site.delegation.id(session)))
    }
}

fn close(id: DelegationId) -> Effect {
    Effect::SendToLeader(ToLeader::Delegation(id, Stage::Closing))
}

impl PlacedInstance {
    pub(super) fn position(&self) -> Seat {
        Seat { role: self.role, copy: self.seat.and_then(|copy| u16::try_from(copy).ok()).unwrap_or(0) }
    }
}

impl Engine {
    /// Handles a broken stream to a remote process, which may still be running. The leader directs the process's agent to kill it.
    pub fn unreachable(&mut self, process: ProcessId, error: &str) {
        if let Some(site) = self.pools.get(process).and_then(|process| process.site) {
            self.close_site(site, error);
        }
    }

    pub(super) fn close_site(&mut self, (session, number): SiteId, error: &str) {
        let site = self.sessions.get_mut(&session).and_then(|hosted| hosted.spread.sites.get_mut(&number));
        let Some(site) = site else { return };
        site.failure.get_or_insert_with(|| error.to_owned());
        if std::mem::replace(&mut site.delegation.stage, Stage::Closing) != Stage::Closing {
            self.effects.push(close(site.delegation.id(session)));
        }
    }

    /// The delegation under which a process runs, unless it is local.
    pub(super) fn delegation_of(&self, process: ProcessId) -> Option<(Generation, &Delegation)> {
        let (session, number) = self.pools.get(process)?.site?;
        Some((session, &self.sessions.get(&session)?.spread.sites.get(&number)?.delegation))
    }

    pub(super) fn remote_of(&self, process: ProcessId) -> Option<Remote> {
        let (session, delegation) = self.delegation_of(process)?;
        let hosted = self.sessions.get(&session)?;
        let epoch = hosted.spread.keeps_transcripts.then_some(hosted.epoch);
        Some(Remote { session, epoch, delegation: delegation.clone() })
    }

    /// Asks each agent of a newly assigned session for the instances that it still runs.
    pub(super) fn ask_sites(&mut self, session: Generation) {
        let Some(hosted) = self.sessions.get_mut(&session) else { return };
        for (number, site) in &hosted.spread.sites {
            hosted.spread.awaited.insert(*number);
            let remote = Remote { session, epoch: Some(hosted.epoch), delegation: site.delegation.clone() };
            self.effects.push(Effect::Inherit(Box::new(remote)));
        }
    }

    pub(super) fn mark(&mut self, id: InstanceId, mark: Mark) -> Option<()> {
        let placed = self.instances.get(&id)?;
        if placed.process == NO_PROCESS {
            self.sessions.get_mut(&placed.session)?.spread.parked.get_mut(&id)?.marks.push(mark);
        } else if self.pools.get(placed.process)?.site.is_some() {
            self.effects.push(Effect::Mark(placed.process, id, mark));
        }
        Some(())
    }

    /// Passes notices to a session, and places its instances according to the layout in them.
    pub(super) fn notify(&mut self, (session, epoch): (Generation, Epoch), mut notices: Notices, now: EntryTime) {
        self.follow_layout((session, epoch), notices.version, notices.layout.take(), now);
        self.change(session, epoch, |session| session.notify(notices));
    }

    pub(super) fn follow_layout(
        &mut self,
        (session, epoch): (Generation, Epoch),
        version: u64,
        layout: Option<Box<Layout>>,
        now: EntryTime,
    ) {
        let hosted = self.sessions.get_mut(&session).filter(|hosted| hosted.epoch == epoch);
        let Some(spread) = hosted.map(|it| &mut it.spread).filter(|it| it.version <= version) else { return };
        let layout = layout.map(|layout| *layout).unwrap_or_default();
        (spread.version, spread.unplaced) = (version, layout.unplaced);
        let mut ended = std::mem::take(&mut spread.sites);
        for mut delegation in layout.delegations {
            let id = delegation.id(session);
            let known = ended.extract_if(.., |_, site| site.delegation.id(session) == id).next();
            let number = known.as_ref().map_or_else(|| self.pools.new_isolation(), |(number, _)| *number);
            delegation.stage = known.as_ref().map_or(Stage::Open, |it| it.1.delegation.stage).max(delegation.stage);
            spread.sites.insert(number, Site { delegation, failure: known.and_then(|(_, site)| site.failure) });
        }
        spread.awaited.retain(|number| !ended.contains_key(number));
        let parked: Vec<InstanceId> = spread.parked.keys().copied().collect();
        self.end_sites(session, ended, now);
        for id in parked {
            self.unpark(session, id, now);
        }
    }

    /// Treats the remote processes of a session that has left this agent as lost. The leader ends their delegations.
    pub(super) fn abandon(&mut self, session: Generation, spread: Spread, now: EntryTime) {
        self.end_sites(session, spread.sites, now);
    }

    fn end_sites(&mut self, session: Generation, sites: BTreeMap<u64, Site>, now: EntryTime) {
        for (number, Site { delegation, failure }) in sites {
            let (agent, address) = (&delegation.share.host.agent, &delegation.share.address);
            let cause = match failure {
                Some(error) => format!("was lost with the connection to agent `{agent}` at {address}: {error}"),
                None => format!("was lost with agent `{agent}`"),
            };
            for process in self.pools.at_site((session, number)) {
                self.effects.push(Effect::Kill(process));
                self.exited(process, &cause, now);
            }
        }
    }

    fn unpark(&mut self, session: Generation, id: InstanceId, now: EntryTime) -> Option<()> {
        self.find_process(id, now)?;
        let ParkedInstance { marks, frames, .. } = self.sessions.get_mut(&session)?.spread.parked.remove(&id)?;
        for mark in marks {
            self.mark(id, mark);
        }
        for (header, body) in frames {
            self.write(id, header, body);
        }
        Some(())
    }

    /// Moves instances off draining agents, and times out instances that wait for an agent. Returns when to call it again.
    pub(super) fn maintain_sites(&mut self, session: Generation, now: EntryTime) -> Option<EntryTime> {
        let hosted = self.sessions.get_mut(&session)?;
        for (number, site) in hosted.spread.sites.iter_mut().filter(|(_, it)| it.delegation.stage == Stage::Leaving) {
            let processes = self.pools.at_site((session, *number));
            let instances = processes.iter().filter_map(|id| self.pools.get(*id)).flat_map(|it| &it.instances);
            let roles: Vec<_> = instances.filter_map(|id| self.instances.get(id)).map(|placed| placed.role).collect();
            if roles.is_empty() {
                site.delegation.stage = Stage::Closing;
                self.effects.push(close(site.delegation.id(session)));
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
}
