//! Roles that move between agents. The former agent keeps a role's messages until the next one has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::effect::{Goal, Order, Place, RestartOrder};
use rekindle_statemachine::ids::Incarnation;

use super::config::Config;
use super::rules::Roles;
use crate::role::{Departure, Role, Stage};
use crate::store::StoredRole;

#[derive(Debug, Default)]
pub(super) struct Migrations {
    /// Whether all roles are to leave this agent.
    draining: bool,
    /// Roles that are to leave even if it is not draining.
    moving: BTreeSet<RoleId>,
    left: BTreeMap<RoleId, DepartedRole>,
}

/// A role that has moved to another agent.
#[derive(Debug)]
struct DepartedRole {
    /// Its first incarnation there.
    next: Incarnation,
    role_data: StoredRole,
    /// The order that moves it has arrived. Until then, only its next agent has asked for its messages.
    ordered: bool,
}

/// A role that moves here from another agent.
#[derive(Clone, Debug)]
pub struct ArrivingRole {
    pub role: RoleId,
    /// Its process here.
    pub incarnation: Incarnation,
    /// The agent that has its messages.
    pub former: Place,
    pub(super) history: History,
}

impl Migrations {
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(super) fn is_to_leave(&self, id: RoleId) -> bool {
        self.draining || self.moving.contains(&id)
    }

    pub(super) fn drain(&mut self, draining: bool, roles: &mut Roles) {
        self.draining = draining;
        for role in roles.values_mut() {
            allow_again(role, Departure::Impossible);
        }
    }

    /// Sets the roles that are to move. Returns those that are new among them.
    pub(super) fn set_moving(&mut self, moving: Vec<RoleId>, config: &Config, roles: &mut Roles) -> Vec<RoleId> {
        let moving: BTreeSet<RoleId> = moving.into_iter().collect();
        let added: Vec<RoleId> = moving.difference(&self.moving).copied().collect();
        // A role that has asked stays after all, unless it has left: then this order is an earlier one that arrives again.
        let has_left = |id: &RoleId| config.places.get(id.index()).is_some_and(|place| place.agent != config.setup.me);
        for (id, role) in roles {
            if added.contains(id) {
                allow_again(role, Departure::Impossible);
            } else if self.moving.contains(id) && !moving.contains(id) && config.runs && !has_left(id) {
                allow_again(role, Departure::Asked);
            }
        }
        self.moving = moving;
        added
    }

    /// No other agent can take the role.
    pub(super) fn stay(&mut self, id: RoleId) {
        self.moving.remove(&id);
    }

    /// How many roles may still leave or may still need their messages; `None` unless the agent is draining.
    pub(super) fn remaining(&self, roles: &Roles) -> Option<usize> {
        // A process that is being killed may hang in the kernel, and leaves by its failure.
        let may_leave = |role: &&Role| {
            role.departure != Departure::Impossible && !matches!(role.stage, Stage::Over | Stage::Dying(_))
        };
        self.draining.then(|| roles.values().filter(may_leave).count() + self.left.len())
    }

    /// Keeps the messages of a role for its incarnation `next` on another agent.
    pub(super) fn keep(&mut self, id: RoleId, role: &Role, next: Incarnation) {
        self.left.insert(id, DepartedRole { next, role_data: role_data(role), ordered: false });
    }

    pub(super) fn role_data(&self, id: RoleId) -> Option<&StoredRole> {
        self.left.get(&id).map(|left| &left.role_data)
    }

    /// The order that moves the role has arrived.
    pub(super) fn confirm(&mut self, id: RoleId) {
        self.left.entry(id).and_modify(|left| left.ordered = true);
    }

    /// Whether this incarnation is from before the role left.
    pub(super) fn has_left_since(&self, id: RoleId, incarnation: Incarnation) -> bool {
        self.left.get(&id).is_some_and(|left| incarnation < left.next)
    }

    /// The role comes back.
    pub(super) fn take_back(&mut self, id: RoleId) -> Option<StoredRole> {
        self.left.remove(&id).map(|left| left.role_data)
    }

    /// The session runs again, so the next agents have their messages.
    pub(super) fn drop_confirmed(&mut self) {
        self.left.retain(|_, left| !left.ordered);
    }

    pub(super) fn drop_all(&mut self) {
        self.left.clear();
    }
}

fn allow_again(role: &mut Role, from: Departure) {
    if role.departure == from {
        role.departure = Departure::Possible;
    }
}

/// The roles that an order moves here.
pub(super) fn arriving(config: &Config, roles: &Roles, order: &Order) -> Vec<ArrivingRole> {
    let Goal::Restore(restore) = &order.goal else { return Vec::new() };
    if order.generation != config.generation || order.revision < config.revision || restore.paused {
        return Vec::new();
    }
    let mut arriving = Vec::new();
    for ((id, role), place) in (0u16..).map(RoleId).zip(&restore.roles).zip(&order.places) {
        let Some(restart) = &role.restart else { continue };
        if place.agent == config.setup.me && comes_from_elsewhere(config, roles.get(&id), restart) {
            let (former, history) = (restart.former.clone(), restart.history.clone());
            arriving.push(ArrivingRole { role: id, incarnation: role.incarnation, former, history });
        }
    }
    arriving
}

/// Whether another agent has the messages of a role that is to be restarted here.
pub(super) fn comes_from_elsewhere(config: &Config, known: Option<&Role>, restart: &RestartOrder) -> bool {
    let former = &restart.former.agent;
    let came_before = known.is_some_and(|known| known.incarnation >= restart.arrival_incarnation);
    !former.0.is_empty() && *former != config.setup.me && !came_before
}

pub(super) fn role_data(role: &Role) -> StoredRole {
    let mut kept = StoredRole { incarnation: role.incarnation, ..StoredRole::default() };
    for (direction, peer, message) in role.messages() {
        kept.messages.entry((direction, peer)).or_default().insert(message.index, Arc::clone(message));
    }
    kept
}
