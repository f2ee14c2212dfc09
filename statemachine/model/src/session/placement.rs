//! Defines the records of a session whose roles run on several agents: which role runs where, and each agent's permission to run it.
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

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::rule_set::Rules;
use crate::cluster::features::Level;
use crate::cluster::leases::Host;
use crate::effect::Effect;
use crate::ids::{AgentId, EntryTime, Epoch, Generation, SessionSecret};
use crate::interactions::grants::{self, StepGrants};
use crate::revision::roles::{Hosting, RoleSettings};
use crate::revision::{RevisionId, RevisionSpec};
use crate::session::absence::{Awaited, AwaitedRoles};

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

impl Delegation {
    pub fn id(&self, session: Generation) -> DelegationId {
        DelegationId { session, agent: self.share.host.agent.clone(), entry: self.entry }
    }

    pub fn permit(&self, revision: RevisionId) -> Permit {
        Permit { entry: self.entry, token: self.share.token, revision, stage: self.stage }
    }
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

/// The requests since the session's last assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Relocations {
    /// By role, the entry that last asked for its restart.
    pub restarts: BTreeMap<RoleId, u64>,
    /// Empty unless the session has to move. A session that is not spread has one destination for all its roles.
    pub destinations: BTreeMap<RoleId, AgentId>,
}

/// An operator's request that roles checkpoint. It is deleted once the stable line has passed the positions that they had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRequest {
    /// The entry that made it.
    pub number: u64,
    /// `None` stands for all roles.
    pub role: Option<String>,
    /// The roles that hold it back, as the agent has last reported them.
    pub waits_for: Vec<String>,
}

/// A session's assignment to its home agent, and its seats on other agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Counts its assignments.
    pub epoch: Epoch,
    /// The number of reports applied in this epoch.
    pub sequence: u64,
    /// The feature level at which it was last assigned, from level 6 on.
    pub level: Level,
    /// The last assignment that ended with an eviction.
    pub evicted: Option<Epoch>,
    /// The assignment that follows the last loss of an agent.
    pub epoch_after_loss: Epoch,
    /// `None` if all its roles are on its home agent.
    pub layout: Option<Box<Layout>>,
    pub relocations: Option<Box<Relocations>>,
    pub grants: StepGrants,
    pub checkpoint: Option<Box<CheckpointRequest>>,
    /// The roles for whose workers it waits, as its last agent has reported them.
    pub awaited: Option<Box<Awaited>>,
}

impl Placement {
    pub fn awaited_roles(&self) -> impl Iterator<Item = &String> {
        self.awaited.iter().flat_map(|awaited| awaited.roles.keys())
    }

    /// The wait keeps its start for as long as one of its roles stays.
    pub fn await_roles(&mut self, roles: &AwaitedRoles, now: EntryTime) {
        let earlier = self.awaited.take().filter(|it| it.roles.keys().any(|role| roles.contains_key(role)));
        let since = earlier.map_or(now, |it| it.since);
        self.awaited = (!roles.is_empty()).then(|| Box::new(Awaited { roles: roles.clone(), since }));
    }

    /// Those of the current or last assignment.
    pub fn rules(&self) -> Rules {
        Rules::of(self.level)
    }

    /// Whether an attached worker may be running an attempt that `takeover` still protects.
    pub fn has_held_grants(&self) -> bool {
        self.grants.values().any(|grant| grant.stage == grants::Stage::Held && grant.delay == grants::Delay::Takeover)
    }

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

    /// Whether an agent may be given further seats.
    pub fn may_delegate_to(&self, host: &Host) -> bool {
        let earlier = self.delegations().iter().find(|delegation| delegation.share.host.agent == host.agent);
        earlier.is_none_or(|delegation| delegation.share.host == *host && delegation.stage == Stage::Open)
    }

    /// Removes the delegations that have ended, and returns whether there were any.
    pub fn remove_ended(&mut self, has_no_home: bool) -> bool {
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

    /// Where an operator wants its roles to run next.
    pub fn destinations(&self) -> impl Iterator<Item = (RoleId, &AgentId)> {
        self.relocations.iter().flat_map(|it| &it.destinations).map(|(role, agent)| (*role, agent))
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

impl Delegation {
    /// Closes the delegation of a session that has no home agent.
    pub fn close(&mut self, session: Generation) -> Effect {
        self.stage = Stage::Closing;
        // An upgrade may change the roles before the agent confirms.
        self.share.seats.clear();
        self.direct(session)
    }

    pub fn direct(&self, session: Generation) -> Effect {
        Effect::Direct { host: self.share.host.clone(), session }
    }
}
