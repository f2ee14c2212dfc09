//! Sessions whose roles run on several agents.
//!
//! The session's engine and messages stay on its home agent, which starts worker processes on other agents. A [`Delegation`] permits
//! that for one such agent.
//!
//! Invariants
//! * a delegation ends only when its agent has confirmed that its processes exited or has lost its lease, or when the home agent has
//!   released or finished the session;
//! * its seats are placed again only after it has ended;
//! * a session gets a new home agent only when each of its delegations has ended or is open. The new home takes over the workers of
//!   the open ones.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::command::{AppEffect, AppReply, Host, Refusal};
use super::revision::{RevisionId, RevisionSpec};
use super::roles::{Hosting, RoleSettings};
use super::session::{AppSession, Phase};
use super::{ApplyContext, Cluster, limits};
use crate::features::Feature;
use crate::ids::{AgentId, Epoch, Generation, SessionSecret};

/// The value of `spread` that stands for the agents themselves, and not for a label.
pub const OVER_HOSTS: &str = "host";

/// The unit of placement: a role, a member of a family, or one voting copy of either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seat {
    pub role: RoleId,
    pub copy: u16,
}

/// Where the seats of a session are. Those that it does not list are on the home agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// At most one for each agent.
    pub delegations: Vec<Delegation>,
    /// The seats whose delegation has ended, and that wait for an agent.
    pub unplaced: BTreeSet<Seat>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    pub share: Share,
    /// The entry that created it.
    pub entry: u64,
    pub stage: Stage,
}

/// The seats that the leader gives to one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub host: Host,
    pub address: String,
    /// The home agent authenticates to this agent with it.
    pub token: SessionSecret,
    pub seats: BTreeSet<Seat>,
}

/// The stages of a delegation, which only moves forward through them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    Open,
    /// Its agent is draining. The home agent stops its roles once their running steps have ended.
    Leaving,
    /// Its agent kills its processes and starts no more.
    Closing,
    /// Its agent has confirmed that they have exited.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DelegationId {
    pub session: Generation,
    pub agent: AgentId,
    pub entry: u64,
}

/// A delegation as it is sent to its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub entry: u64,
    pub token: SessionSecret,
    pub revision: RevisionId,
    pub stage: Stage,
}

/// Assigns a ready session to `home` with all its seats, or places unplaced seats of a session that runs there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub session: Generation,
    /// The session's epoch and revision when the leader chose the placement.
    pub planned_for: (Epoch, RevisionId),
    pub home: Host,
    pub shares: Vec<Share>,
}

impl Delegation {
    pub fn id(&self, session: Generation) -> DelegationId {
        DelegationId { session, agent: self.share.host.agent.clone(), entry: self.entry }
    }

    pub fn permit(&self, revision: RevisionId) -> Permit {
        Permit { entry: self.entry, token: self.share.token, revision, stage: self.stage }
    }

    /// Closes the delegation of a session that has no home agent.
    fn close(&mut self, session: Generation) -> AppEffect {
        self.stage = Stage::Closing;
        // An upgrade may change the roles before the agent confirms.
        self.share.seats.clear();
        self.direct(session)
    }

    fn direct(&self, session: Generation) -> AppEffect {
        AppEffect::Direct { host: self.share.host.clone(), session }
    }
}

/// All seats of a session with this network, in the order of their declaration.
pub fn seats<'a>(spec: &'a RevisionSpec, network: &'a Network) -> impl Iterator<Item = (Seat, &'a RoleSettings)> {
    spec.roles.iter().filter(|settings| settings.hosting != Hosting::External).flat_map(|settings| {
        let family = network.family(&settings.name).map(|family| family.members.clone());
        let roles = family.unwrap_or_else(|| network.role(&settings.name).into_iter().collect());
        let copies = move |role| (0..settings.replicas.unwrap_or(1)).map(move |copy| (Seat { role, copy }, settings));
        roles.into_iter().flat_map(copies)
    })
}

impl RevisionSpec {
    /// Whether the workers of its sessions on other agents can outlive the home agent. Voting copies are restarted instead.
    pub fn survives_its_home(&self) -> bool {
        self.spread.is_some() && self.roles.iter().all(|role| role.replicas.is_none_or(|copies| copies < 2))
    }
}

impl AppSession {
    pub fn delegations(&self) -> &[Delegation] {
        self.layout.as_ref().map_or(&[], |layout| &layout.delegations)
    }

    /// Whether it may still have workers that no new home agent could take over.
    pub fn awaits_delegates(&self) -> bool {
        self.delegations().iter().any(|delegation| delegation.stage != Stage::Open)
    }

    pub fn delegation_to(&self, host: &Host) -> Option<&Delegation> {
        self.delegations().iter().find(|delegation| delegation.share.host == *host)
    }

    pub fn unplaced(&self) -> impl Iterator<Item = Seat> {
        self.layout.iter().flat_map(|layout| &layout.unplaced).copied()
    }

    pub fn host_of(&self, seat: Seat) -> Option<&Host> {
        let is_unplaced = self.layout.as_ref().is_some_and(|layout| layout.unplaced.contains(&seat));
        let mut shares = self.delegations().iter().map(|delegation| &delegation.share);
        let remote = shares.find(|share| share.seats.contains(&seat)).map(|share| &share.host);
        remote.or_else(|| self.host().filter(|_| !is_unplaced))
    }

    /// The roles with code that an agent runs, once for each copy.
    pub fn roles_on<'a>(&'a self, spec: &'a RevisionSpec, agent: &'a AgentId) -> impl Iterator<Item = &'a str> {
        let network = self.network(spec);
        let here =
            seats(spec, network).filter(move |(seat, _)| self.host_of(*seat).is_some_and(|it| it.agent == *agent));
        here.map(|(seat, _)| network.role_name(seat.role))
    }

    /// Whether an agent may be given further seats.
    pub fn may_delegate_to(&self, host: &Host) -> bool {
        let earlier = self.delegations().iter().find(|delegation| delegation.share.host.agent == host.agent);
        earlier.is_none_or(|delegation| delegation.share.host == *host && delegation.stage == Stage::Open)
    }

    /// Ends all delegations, once the home agent has stopped every role.
    pub(super) fn end_delegations(&mut self, effects: &mut Vec<AppEffect>) {
        self.direct_delegates(effects);
        self.layout = None;
    }

    pub(super) fn direct_delegates(&self, effects: &mut Vec<AppEffect>) {
        effects.extend(self.delegations().iter().map(|delegation| delegation.direct(self.generation)));
    }

    /// Ends the delegations whose agents have lost their leases. If the home agent was lost, closes those that cannot outlive it.
    pub(super) fn follow_leases(&mut self, spec: &RevisionSpec, cluster: &dyn Cluster, effects: &mut Vec<AppEffect>) {
        let has_no_home = self.host().is_none();
        let survives = self.phase == Phase::Ready && self.level.has(Feature::Extensions) && spec.survives_its_home();
        let Some(layout) = &mut self.layout else { return };
        for delegation in &mut layout.delegations {
            if !cluster.holds_lease(&delegation.share.host) {
                delegation.stage = Stage::Ended;
            } else if has_no_home && !(survives && delegation.stage == Stage::Open) {
                effects.push(delegation.close(self.generation));
            }
        }
        if self.remove_ended() {
            self.notify(effects);
        }
    }

    /// Stops the workers that wait for a new home agent, because the session will not resume from their state.
    pub(super) fn dismiss_survivors(&mut self, effects: &mut Vec<AppEffect>) {
        let has_no_home = self.host().is_none();
        let delegations = self.layout.iter_mut().filter(|_| has_no_home).flat_map(|layout| &mut layout.delegations);
        effects.extend(delegations.filter(|it| it.stage == Stage::Open).map(|it| it.close(self.generation)));
    }

    /// Removes the delegations that have ended, and returns whether there were any.
    fn remove_ended(&mut self) -> bool {
        let has_no_home = self.host().is_none();
        let Some(Layout { delegations, unplaced }) = self.layout.as_deref_mut() else { return false };
        let before = delegations.len();
        unplaced.extend(delegations.extract_if(.., |it| it.stage == Stage::Ended).flat_map(|it| it.share.seats));
        let has_changed = delegations.len() < before;
        if has_no_home {
            unplaced.clear();
        }
        self.layout.take_if(|layout| **layout == Layout::default());
        has_changed
    }
}

pub(super) fn place(context: &mut ApplyContext<'_>, place: &Place) -> Result<AppReply, Refusal> {
    let session = context.state.session(place.session).ok_or(Refusal::Stale)?;
    let spec = context.state.spec_of(session);
    let accepts = |host| context.cluster.accepts(host, &session.id);
    let is_new = session.phase == Phase::Ready && !session.awaits_delegates();
    let (mut unplaced, is_home): (BTreeSet<Seat>, _) = if is_new {
        let has_capacity = context.index.load(&place.home) < limits::SESSIONS_PER_AGENT;
        let all = seats(spec, session.network(spec)).map(|(seat, _)| seat);
        (all.filter(|seat| session.host_of(*seat).is_none()).collect(), accepts(&place.home) && has_capacity)
    } else {
        (session.unplaced().collect(), session.host() == Some(&place.home))
    };
    let is_valid = place.shares.iter().all(|share| {
        accepts(&share.host) && session.may_delegate_to(&share.host) && share.seats.iter().all(|it| unplaced.remove(it))
    });
    if !is_home || !is_valid || (session.epoch, session.revision) != place.planned_for {
        return Err(Refusal::Stale);
    }
    let (entry, level) = (context.entry, context.level);
    context.change(place.session, |session, _, effects| {
        if is_new {
            session.assign(&place.home, level);
        }
        let mut delegations = session.layout.take().map(|layout| layout.delegations).unwrap_or_default();
        for share in place.shares.iter().filter(|share| share.host != place.home) {
            match delegations.iter_mut().find(|delegation| delegation.share.host == share.host) {
                Some(delegation) => delegation.share.seats.extend(&share.seats),
                None => delegations.push(Delegation { share: share.clone(), entry, stage: Stage::Open }),
            }
        }
        session.layout = Some(Box::new(Layout { delegations, unplaced })).filter(|it| **it != Layout::default());
        session.direct_delegates(effects);
        session.notify(effects);
        AppReply::Done
    })
}

pub(super) fn advance(context: &mut ApplyContext<'_>, id: &DelegationId, stage: Stage) -> Result<AppReply, Refusal> {
    let session = context.state.session(id.session).ok_or(Refusal::Stale)?;
    let is_behind = |delegation: &Delegation| delegation.id(id.session) == *id && delegation.stage < stage;
    let at = session.delegations().iter().position(is_behind).ok_or(Refusal::Stale)?;
    context.change(id.session, |session, _, effects| {
        let has_no_home = session.host().is_none();
        if let Some(delegation) = session.layout.as_mut().and_then(|layout| layout.delegations.get_mut(at)) {
            delegation.stage = stage;
            // Without a home agent, nothing would move the roles away, so close the delegation at once.
            let closes = has_no_home && stage < Stage::Ended;
            effects.push(if closes { delegation.close(id.session) } else { delegation.direct(id.session) });
        }
        session.remove_ended();
        session.notify(effects);
        AppReply::Done
    })
}
