//! Defines the state of a session whose roles run on several agents (`spread`): the roles that the leader has assigned to each other agent,
//! and the instances that still wait for an agent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_model::directive::ToLeader;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::session::placement::{Delegation, DelegationId, Seat, Stage};
use rekindle_wire::frames::{InstanceId, Restart, ToWorker};

use super::Effect;
use super::handover::Survivor;
use crate::journal::Mark;

#[derive(Debug, Default)]
pub(super) struct Spread {
    /// The version of the last notices that were applied.
    pub(super) version: u64,
    /// The delegations to other agents, keyed by a number that is unique in the engine.
    pub(super) sites: BTreeMap<u64, Site>,
    pub(super) unplaced: BTreeSet<Seat>,
    pub(super) parked: BTreeMap<InstanceId, ParkedInstance>,
    pub(super) keeps_transcripts: bool,
    /// The sites that may still run instances of an earlier home agent, and have not handed them over.
    pub(super) awaited: BTreeSet<u64>,
    pub(super) survivors: BTreeMap<InstanceId, Survivor>,
}

#[derive(Debug)]
pub(super) struct Site {
    /// The delegation, whose stage here may be ahead of the stage that the leader knows.
    pub(super) delegation: Delegation,
    /// Why a stream to it broke.
    pub(super) failure: Option<String>,
}

/// An instance that waits for a process, and the frames that are buffered for it.
#[derive(Debug)]
pub(super) struct ParkedInstance {
    pub(super) since: EntryTime,
    pub(super) marks: Vec<Mark>,
    pub(super) frames: Vec<(ToWorker, Bytes)>,
}

impl ParkedInstance {
    /// Why its role restarts.
    pub(super) fn restart(&self) -> Option<&Restart> {
        self.frames.iter().find_map(|(header, _)| match header {
            ToWorker::Start { recovery, .. } => recovery.as_deref(),
            _ => None,
        })
    }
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

pub(super) fn close(id: DelegationId) -> Effect {
    Effect::SendToLeader(ToLeader::Delegation(id, Stage::Closing))
}
