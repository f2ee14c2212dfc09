//! One session on this agent: all its roles that run here.
//!
//! [`Session`] is free of I/O: orders, lines, exits, messages and time go in, [`Effect`]s come out, and messages go out
//! through a [`Wire`]. It only dispatches these inputs, here and in `cluster`, `workers` and `timers`. The logic for one role is in
//! `rules`, and each other module owns one part of the state.
//!
//! Invariants
//! * an order is obeyed only if its revision is not below that of the last one, and it is about this generation;
//! * the last order alone says where every role is;
//! * after each input every role has gone as far as it can: a role in `ready` exists only inside a call.

mod cluster;
mod config;
mod describe;
mod disk;
mod effects;
mod migrations;
mod processes;
mod restart;
mod router;
mod rules;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod timers;
mod workers;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::effect::Restore;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::spec::SessionSpec;
use rekindle_wire::limits::Limits;

use self::config::Config;
pub use self::config::Setup;
pub use self::describe::RoleStatus;
use self::disk::Disk;
use self::effects::Effects;
pub use self::effects::{Effect, Launch, ReplyHandling, Report};
pub use self::migrations::ArrivingRole;
use self::migrations::Migrations;
use self::processes::Processes;
pub use self::router::Wire;
use self::router::{Links, Router};
use self::rules::{Roles, Scope};
use crate::channel::message::{Acknowledgement, RoutedMessage};
use crate::faults::Faults;
use crate::role::recent::RoleEvent;
use crate::role::{Published, Wait};
use crate::store::StoredSession;

/// The most events that [`Session::newest_events`] returns for all roles together.
const MAX_NEWEST_EVENTS: usize = 4_096;

#[derive(Debug)]
pub struct Session {
    config: Config,
    roles: Roles,
    /// Roles that may be able to continue.
    ready: BTreeSet<RoleId>,
    processes: Processes,
    links: Links,
    disk: Disk,
    migrations: Migrations,
    faults: Faults,
    effects: Effects,
    /// The workers are frozen, because the lease cannot be renewed.
    suspended: bool,
}

impl Session {
    /// A session that is new on this agent. Its first order here is a `Restore`.
    pub fn new(setup: Setup, id: SessionId, generation: Generation, restore: &Restore) -> Self {
        let config = Config::new(setup, id.clone(), generation, restore);
        Session {
            roles: Roles::new(),
            ready: BTreeSet::new(),
            processes: Processes::default(),
            links: Links::default(),
            disk: Disk::new(config.durable),
            migrations: Migrations::default(),
            faults: Faults::new(&config.setup.faults, &id),
            effects: Effects::new(id, generation),
            suspended: false,
            config,
        }
    }

    pub fn name(&self) -> (SessionId, Generation) {
        (self.config.id.clone(), self.config.generation)
    }

    pub fn limits(&self) -> &Limits {
        &self.config.setup.limits
    }

    pub fn spec(&self) -> &SessionSpec {
        &self.config.spec
    }

    pub fn role_name(&self, role: RoleId) -> &str {
        self.config.image.role_name(role)
    }

    /// Whether the role runs on this agent.
    pub fn hosts(&self, role: RoleId) -> bool {
        self.roles.contains_key(&role)
    }

    /// Whether some role of the session runs at this address.
    pub fn involves(&self, address: &str) -> bool {
        self.config.places.iter().any(|place| place.address == address)
    }

    /// The revision of the last order.
    pub fn revision(&self) -> u64 {
        self.config.revision
    }

    /// How long a process of a role may take to end when it is asked to.
    pub fn grace(&self, id: RoleId) -> Duration {
        self.config.role(id).map(|spec| Duration::from_millis(spec.process.grace_ms)).unwrap_or_default()
    }

    /// The state of each role that runs here.
    pub fn describe(&self, now: Instant) -> Vec<RoleStatus> {
        let interruption = |id| match self.processes.finishing(id) {
            _ if self.suspended => Some("is frozen until its agent renews its lease"),
            finishing => finishing.and(Some("finishes a step before it rolls back")),
        };
        self.roles.iter().map(|(&id, role)| describe::role(&self.config, id, role, interruption(id), now)).collect()
    }

    /// The newest events of a role that no recovery has undone, oldest first.
    pub fn newest_events(&self, id: RoleId, most: usize) -> Vec<RoleEvent> {
        let role = self.roles.get(&id);
        role.map_or_else(Vec::new, |role| role.monitor.newest_events(most.min(MAX_NEWEST_EVENTS / self.roles.len())))
    }

    pub fn published(&self, id: RoleId) -> Option<&Published> {
        self.roles.get(&id)?.published.as_ref()
    }

    /// The effects since the last call, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        self.effects.take(&mut self.disk.ledger)
    }

    /// Whether it needs [`Self::load_stored`] before its first order.
    pub fn is_durable(&self) -> bool {
        self.config.durable
    }

    /// Takes the data that an earlier process of this agent stored on disk.
    pub fn load_stored(&mut self, kept: StoredSession) {
        self.disk.kept = kept;
    }

    /// The number of the last requested change. An acknowledgement waits until that is on disk.
    pub fn asked(&self) -> u64 {
        self.disk.ledger.asked()
    }

    /// The number of the last change that is on disk.
    pub fn synced(&self) -> u64 {
        self.disk.ledger.synced()
    }

    /// The changes up to `last` are now on disk.
    pub fn sync(&mut self, last: u64, now: Instant) {
        self.disk.ledger.sync(last);
        self.links.synced();
        self.ready.extend(self.roles.iter().filter(|(_, role)| role.wait == Some(Wait::Disk)).map(|(id, _)| *id));
        self.settle(now);
    }

    /// Transmits whatever can be transmitted now.
    pub fn pump(&mut self, wire: &mut impl Wire, now: Instant) {
        while let Some((from, to)) = self.links.next_dirty() {
            if self.router().pump(from, to, wire, now) {
                self.settle(now);
            }
        }
    }

    /// Takes messages from another agent, and returns one acknowledgement per channel. It may be sent once the changes that were
    /// requested so far are on disk.
    pub fn incoming(&mut self, parcels: Vec<RoutedMessage>, now: Instant) -> Vec<Acknowledgement> {
        let channels = self.router().incoming(parcels);
        self.settle(now);
        let answer = |((from, to), (again, unknown))| {
            let role = self.roles.get(&to);
            let inbox = role.and_then(|role| role.inboxes.get(&from));
            let (held, incarnation) = inbox.map(|inbox| (inbox.held(), inbox.sender())).unwrap_or_default();
            let receiver = role.map_or(Incarnation(0), |role| role.incarnation);
            Acknowledgement { from, to, held, again, unknown, incarnation, receiver }
        };
        channels.into_iter().map(answer).collect()
    }

    /// Takes another agent's acknowledgements.
    pub fn acknowledged(&mut self, answers: &[Acknowledgement], now: Instant) {
        for answer in answers {
            self.router().acknowledged(answer, now);
        }
        self.settle(now);
    }

    /// There is a new connection to the agent at `address`.
    pub fn connected(&mut self, address: &str) {
        self.router().connected(address);
    }

    pub fn disconnected(&mut self, address: &str, now: Instant) {
        self.links.disconnected(address, now);
    }

    /// How many arriving messages were dropped since the last call, because a recovery had undone them.
    pub fn take_fenced(&mut self) -> u64 {
        self.links.take_fenced()
    }

    fn router(&mut self) -> Router<'_> {
        let Session { config, links, roles, ready, disk, effects, .. } = self;
        Router { config, links, roles, ready, disk, effects }
    }

    fn scope(&mut self, id: RoleId) -> Option<Scope<'_>> {
        Scope::of(id, &mut self.roles, &self.config, &mut self.effects)
    }

    /// The scope of a role, if `incarnation` is its current process.
    fn current(&mut self, id: RoleId, incarnation: Incarnation) -> Option<Scope<'_>> {
        self.scope(id).filter(|scope| scope.role.incarnation == incarnation)
    }

    fn for_each_role(&mut self, mut rule: impl FnMut(&mut Scope)) {
        for (&id, role) in &mut self.roles {
            rule(&mut Scope { id, role, config: &self.config, effects: &mut self.effects });
        }
    }

    /// Lets a role continue, and then every role that this unblocks.
    fn wake(&mut self, id: RoleId, now: Instant) {
        self.ready.insert(id);
        self.settle(now);
    }
}
