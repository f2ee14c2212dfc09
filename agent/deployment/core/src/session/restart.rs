//! Builds a role's state from the directive that restarts it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, Machine, RoleId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::effect::{RestartOrder, RoleOrder};
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::saved::SavedState;
use rekindle_wire::json_lines::{ACCEPTS, Start};
use serde_json::value::RawValue;

use super::config::Config;
use super::effects::Launch;
use super::migrations::comes_from_elsewhere;
use super::router::Links;
use super::rules::Roles;
use super::rules::waits::REPORT_DELAY;
use crate::channel::digest::Digests;
use crate::channel::fence::Fence;
use crate::channel::inbox::Inbox;
use crate::channel::outbox::Outbox;
use crate::role::borders::Borders;
use crate::role::checkpoints::Checkpoints;
use crate::role::monitor::Monitor;
use crate::role::outputs::Outputs;
use crate::role::replay::Replay;
use crate::role::steps::Steps;
use crate::role::{Departure, Migration, Pressure, Role, Stage, StdoutState, Warned};
use crate::store::{StoredRole, StoredSession};

pub(super) struct Restart<'a> {
    pub(super) config: &'a Config,
    pub(super) id: RoleId,
    pub(super) incarnation: Incarnation,
    pub(super) order: &'a RestartOrder,
    /// Of all roles.
    pub(super) orders: &'a [RoleOrder],
    /// Whether the agent is draining.
    pub(super) draining: bool,
}

impl Restart<'_> {
    /// Takes the old role out of `roles`, and returns the new one with the surviving messages. `None` if the order's events do not
    /// fit the protocol.
    pub(super) fn role(
        &self,
        roles: &mut Roles,
        kept: &mut StoredSession,
        links: &mut Links,
        now: Instant,
    ) -> Option<Role> {
        let Restart { config, id, incarnation, order, draining, .. } = *self;
        let mode = config.role(id)?.mode;
        let monitor = Monitor::new(Arc::clone(&config.image), id, order.history.clone())?;
        let replay = if order.base < monitor.position() { Some(Replay::new(&monitor, order.base)?) } else { None };
        // If the role comes from another agent, its messages here are from before it moved there.
        let comes = comes_from_elsewhere(config, roles.get(&id), order);
        let mut old = roles.remove(&id);
        let published = old.as_mut().and_then(|old| old.published.take());
        let base = config.base_of(id, order)?;
        let mut ends = if let Some(Role { inboxes, outboxes, digests, .. }) = old.filter(|_| !comes) {
            ChannelEnds { inboxes, outboxes, digests }
        } else {
            let (mut ends, own) = (self.fresh_ends(monitor.machine(), &base), self.orders.get(id.index())?);
            if let Some(kept) = kept.roles.remove(&id) {
                ends.refill(kept, links, own, &monitor.history().base, mode);
            }
            ends
        };
        ends.rewind(incarnation, order, &base);
        let ChannelEnds { inboxes, outboxes, digests } = ends;
        // A worker can checkpoint again at every border that its process repeats.
        let saved = if config.has_no_state(id) { monitor.position() } else { order.base };
        let passed = monitor.machine().and_then(|machine| monitor.history().at(machine, saved).ok());
        let passed = passed.map_or(monitor.border(), |place| place.border);
        let mut borders = Borders::new(config.spec.checkpoint_every, passed, monitor.position(), now);
        borders.report_all(config.spec.max_rollback.is_some());
        borders.ask(config.save_at.get(&id).copied().unwrap_or_default());
        borders.save_every(config.save_every);
        let ahead = borders.counting(&monitor, &order.saved);
        Some(Role {
            incarnation,
            mode,
            published,
            hold: None,
            borders,
            steps: Steps::default(),
            outputs: Outputs::new(order.outputs, order.base),
            checkpoints: Checkpoints::new(monitor.position(), saved, &ahead),
            blobs: 0,
            last_cleanup: None,
            warned: Warned::default(),
            departure: if comes && draining { Departure::After(monitor.position()) } else { Departure::Possible },
            monitor,
            replay,
            held: true,
            stage: Stage::Starting,
            reached: false,
            lines: VecDeque::new(),
            stdout: StdoutState::Empty,
            wait: None,
            stderr_tail: String::new(),
            unwritten: 1,
            stored: None,
            idle_since: now,
            waits_since: now,
            report_delay: REPORT_DELAY,
            reported_full: Vec::new(),
            rested: false,
            reported_at: now,
            asked_at: None,
            migration: Migration::default(),
            pressure: Pressure::default(),
            question: None,
            inboxes,
            outboxes,
            digests,
        })
    }

    /// The channels of a role that is new on this agent. Only the messages from `base` on are delivered again.
    fn fresh_ends(&self, machine: Option<&Machine>, base: &Base) -> ChannelEnds {
        let (keep, durable) = (self.config.spec.retention != Retention::Volatile, self.config.durable);
        let inbox = |peer: RoleId| {
            let sender = self.orders.get(peer.index())?;
            let fence = Fence::new(sender.incarnation, floors_for(self.id, sender));
            Some((peer, Inbox::new(fence, keep, base.received.get(peer))))
        };
        let sent = |peer: RoleId| self.order.sent.get(peer);
        let (senders, receivers) = (peers(machine, Direction::Receive), peers(machine, Direction::Send));
        ChannelEnds {
            inboxes: senders.into_iter().filter_map(inbox).collect(),
            outboxes: receivers
                .iter()
                .map(|&peer| (peer, Outbox::new(self.incarnation, durable, sent(peer))))
                .collect(),
            digests: receivers.iter().map(|&peer| (peer, Digests::after(sent(peer)))).collect(),
        }
    }

    /// The process for the new role.
    pub(super) fn launch(&self, role: &Role) -> Option<Launch> {
        let Restart { config, id, incarnation, order, .. } = *self;
        let (spec, name) = (config.role(id)?, config.image.role_name(id).to_owned());
        let uses_checkpoint = role.mode != Mode::Restart && role.mode != Mode::Stateless;
        let (checkpoint, saved) = match order.checkpoint.as_ref().filter(|_| uses_checkpoint) {
            Some(SavedState::Inline(data)) => (serde_json::from_slice::<Box<RawValue>>(data).ok(), None),
            Some(SavedState::Blob(blob)) => (None, Some(*blob)),
            None => (None, None),
        };
        let start = Start {
            session: config.id.clone(),
            role: name.clone(),
            incarnation,
            position: role.monitor.position(),
            base: order.base,
            sent: config.base_of(id, order).map_or(0, |base| base.sent.sum()),
            state: role.monitor.state_name(role.state()).to_owned(),
            next: role.next(),
            roles: config.image.roles.clone(),
            mode: role.mode,
            limits: config.worker_limits(),
            wanted_by_ms: spec.wanted_by_ms(),
            checkpoint,
            checkpoint_path: None,
            accepts: ACCEPTS,
        };
        Some(Launch {
            role: id,
            name,
            incarnation,
            command: spec.command.clone(),
            environment: spec.environment.clone(),
            folder: config.spec.folder.clone(),
            process: spec.process.clone(),
            start,
            saved,
            version: order.version,
            delay: Duration::from_millis(order.delay_ms),
            failures: 0,
        })
    }
}

/// A role's ends of its channels, by peer.
struct ChannelEnds {
    inboxes: BTreeMap<RoleId, Inbox>,
    outboxes: BTreeMap<RoleId, Outbox>,
    digests: BTreeMap<RoleId, Digests>,
}

impl ChannelEnds {
    /// Adds the stored messages from the stable line on.
    fn refill(&mut self, mut kept: StoredRole, links: &mut Links, order: &RoleOrder, stable: &Base, mode: Mode) {
        for (&peer, inbox) in &mut self.inboxes {
            links.refill(inbox, kept.take(Direction::Receive, peer));
            inbox.forget(stable.received.get(peer));
        }
        for (&peer, outbox) in &mut self.outboxes {
            let fence = Fence::new(order.incarnation, floors_for(peer, order));
            outbox.refill(kept.take(Direction::Send, peer), &fence);
            outbox.forget(stable.sent.get(peer));
            if let Some(digests) = self.digests.get_mut(&peer).filter(|_| mode == Mode::Replay) {
                outbox.messages().for_each(|message| digests.push_known(message.index, &message.payload));
            }
        }
    }

    /// Rolls the channels back to the order's position. The floors of the senders are already known.
    fn rewind(&mut self, incarnation: Incarnation, order: &RestartOrder, base: &Base) {
        for (peer, inbox) in &mut self.inboxes {
            inbox.rewind(base.received.get(*peer), order.received.get(*peer));
        }
        for (peer, outbox) in &mut self.outboxes {
            outbox.restart(incarnation, order.sent.get(*peer));
        }
        for (peer, digests) in &mut self.digests {
            digests.truncate(order.sent.get(*peer));
        }
    }
}

/// The roles with which a machine exchanges messages in one direction.
fn peers(machine: Option<&Machine>, direction: Direction) -> BTreeSet<RoleId> {
    let actions = machine.into_iter().flat_map(|machine| &machine.states).flat_map(|state| &state.edges);
    actions.map(|edge| &edge.action).filter(|action| action.direction == direction).map(|action| action.peer).collect()
}

/// The floors of a sender for the channel to `receiver`.
pub(super) fn floors_for(receiver: RoleId, sender: &RoleOrder) -> Vec<(Incarnation, u64)> {
    sender.floors.iter().map(|floor| (floor.incarnation, floor.sent.get(receiver))).collect()
}
