//! Obeying orders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, Machine, RoleId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::Hold;
use rekindle_statemachine::effect::{Goal, Order, RestartOrder, Restore, RoleOrder};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::saved::{Blob, SavedState};
use rekindle_statemachine::spec::RoleSpec;
use serde_json::value::RawValue;

use super::waiting::PATIENCE;
use super::{Effect, Launch, Session, Setup};
use crate::channel::digest::Digests;
use crate::channel::fence::Fence;
use crate::channel::inbox::Inbox;
use crate::channel::outbox::Outbox;
use crate::role::borders::Borders;
use crate::role::checkpoints::Checkpoints;
use crate::role::monitor::Monitor;
use crate::role::outputs::Outputs;
use crate::role::replay::Replay;
use crate::role::steps::{Inquiry, Steps};
use crate::role::{Departure, Migration, Pressure, Role, Said, Stage, Warned};
use crate::store::ledger::Ledger;
use crate::store::{Kept, Withheld};
use crate::worker_api::{ACCEPTS, Start};

impl Session {
    /// A session that this agent has not known: its first order here is a `Restore`.
    pub fn new(mut setup: Setup, id: SessionId, generation: Generation, restore: &Restore) -> Self {
        // The same on every agent, so that each takes what the others send.
        setup.limits.line_bytes = usize::try_from(restore.spec.sizes.line_bytes).unwrap_or(usize::MAX);
        Session {
            id,
            generation,
            setup,
            revision: 0,
            recovery: restore.recovery,
            image: Arc::new(restore.image.clone()),
            spec: restore.spec.clone(),
            places: Vec::new(),
            incarnations: Vec::new(),
            roles: BTreeMap::new(),
            finishing: BTreeMap::new(),
            ready: BTreeSet::new(),
            stirred: BTreeSet::new(),
            arrivals: 0,
            fenced: 0,
            effects: Vec::new(),
            ledger: Ledger::new(restore.spec.retention == Retention::Durable),
            withheld: Withheld::default(),
            unsynced: BTreeSet::new(),
            kept: Kept::default(),
            left: BTreeMap::new(),
            draining: false,
            moving: BTreeSet::new(),
            runs: false,
            suspended: false,
            unreached: BTreeMap::new(),
            save_at: BTreeMap::new(),
            crashed: BTreeSet::new(),
            outlived: BTreeSet::new(),
            level: Level::FIRST,
            save_every: None,
            outputs_in_flight: BTreeSet::new(),
        }
    }

    /// Makes true what the leader orders.
    pub fn obey(&mut self, order: Order, now: Instant) {
        if order.generation != self.generation || order.revision < self.revision {
            return;
        }
        let is_new = order.revision > self.revision;
        self.revision = order.revision;
        self.runs = matches!(order.goal, Goal::Run);
        let moved = self.places != order.places;
        // Every order that lets anybody work says where everybody is.
        self.places = order.places;
        self.outlived = order.outlived.into_iter().collect();
        self.forget_before(&order.stable);
        (self.level, self.save_every) = (self.level.max(order.level), order.save_every);
        self.roles.values_mut().for_each(|role| role.borders.save_every(order.save_every));
        self.save_at = order.save_at;
        for (role, border) in &self.save_at {
            if let Some(role) = self.roles.get_mut(role) {
                role.borders.ask(*border);
            }
        }
        self.ask_to_move(order.leaving);
        match order.goal {
            Goal::Freeze { recovery, roles } => {
                for role in roles {
                    self.freeze(role, recovery);
                }
            }
            Goal::Restore(restore) => self.restore(&restore, now),
            Goal::Run => {
                // Who runs them now has all that was here.
                self.left.retain(|_, left| !left.ordered);
                self.let_go_of_the_done();
                // Who has asked to leave does no more before the answer: this order may have come before.
                for (&id, role) in self.roles.iter_mut().filter(|(_, role)| role.departure != Departure::Asked) {
                    if std::mem::take(&mut role.held) {
                        (role.idle_since, role.waits_since, role.patience) = (now, now, PATIENCE);
                    }
                    self.ready.insert(id);
                }
            }
            Goal::End => {
                self.roles.clear();
                self.left.clear();
                self.finishing.clear();
                self.effects.push(Effect::End);
            }
        }
        self.tidy_blobs(order.blobs);
        if moved {
            self.stir_everything();
        }
        self.settle(now);
        if self.runs && is_new {
            self.confirm_waits();
        }
    }

    /// Whoever is done has received all that was sent to it, also if nobody is there any more who could say so.
    pub(super) fn let_go_of_the_done(&mut self) {
        let mut held = Vec::new();
        for (&from, role) in &mut self.roles {
            for (_, outbox) in role.outboxes.iter_mut().filter(|(to, _)| self.outlived.contains(to)) {
                if outbox.held(u64::MAX, Incarnation(u64::MAX)) {
                    held.push(from);
                }
            }
        }
        for from in held {
            self.was_held(from);
        }
    }

    /// The stable line has risen: what lies below it is needed no more.
    fn forget_before(&mut self, stable: &[u64]) {
        let forget = |(id, role): (&RoleId, &mut Role)| role.forget_before(*stable.get(id.index())?).then_some(*id);
        let risen: Vec<RoleId> = self.roles.iter_mut().filter_map(forget).collect();
        if risen.is_empty() {
            return;
        }
        // Somebody may have waited for that.
        for role in risen {
            self.keep_since(role);
            if let Some(role) = self.role(role).filter(|role| role.steps.inquiry == Inquiry::Full) {
                role.steps.inquiry = Inquiry::None;
            }
            self.release(role, Hold::is_at_limit);
        }
        self.stir_everything();
    }

    fn restore(&mut self, order: &Restore, now: Instant) {
        self.recovery = order.recovery;
        // How workers are run may have changed while the session was paused.
        self.spec.clone_from(&order.spec);
        let incarnations = order.roles.iter().map(|role| role.incarnation).collect();
        let before = std::mem::replace(&mut self.incarnations, incarnations);
        self.learn_floors(&order.roles);
        for (id, role) in (0u16..).map(RoleId).zip(&order.roles) {
            if self.places.get(id.index()).is_none_or(|place| place.agent != self.setup.me) {
                let former = role.restart.as_ref().is_some_and(|restart| restart.former.agent == self.setup.me);
                self.depart(id, former.then_some(role.incarnation));
                if let Some(left) = self.left.get_mut(&id) {
                    left.ordered = true;
                }
                if role.let_go {
                    // Others wait for that: it has no time to end any more.
                    self.stop(id, false);
                    self.let_go(id, role.incarnation);
                }
                continue;
            }
            // An order that comes again may be from before it left.
            if self.left.get(&id).is_some_and(|left| role.incarnation < left.next) {
                continue;
            }
            if let Some(left) = self.left.remove(&id) {
                // It comes back, and nobody else has had its messages.
                let comes_back = role.restart.as_ref().is_some_and(|restart| restart.former.agent == self.setup.me);
                if comes_back {
                    self.bring(id, left.belongings);
                }
            }
            if order.paused {
                self.stand_still(id, role, now);
                continue;
            }
            let known = self.roles.get(&id).map(|role| (role.incarnation, role.reached));
            match (&role.restart, known) {
                (Some(restart), known) if known.is_none_or(|(incarnation, _)| incarnation < role.incarnation) => {
                    self.restart(id, role.incarnation, restart, &order.roles, now);
                }
                (_, Some((_, true))) => self.acknowledge(id),
                // Under way: acknowledged when it gets there.
                (_, Some((_, false))) => {}
                (_, None) => {
                    self.fault(id, "is to be left alone, and is not here");
                }
            }
        }
        self.send_again(&order.roles, &before);
        if !order.paused {
            self.miss_lost_messages(&order.roles);
        }
        self.stir_everything();
    }

    /// Nobody goes on before an operator says so, and what is to be restarted is only stopped: the order to start it comes then.
    fn stand_still(&mut self, id: RoleId, order: &RoleOrder, now: Instant) {
        let Some(role) = self.role(id) else { return };
        role.held = true;
        if order.restart.is_some() && role.incarnation < order.incarnation && role.stage != Stage::Over {
            self.retire(id, false, now);
            if let Some(role) = self.role(id) {
                role.stage = Stage::Over;
                role.lines.clear();
            }
        }
    }

    /// Before anything else: no message that the decision undid may be received, replayed, or counted as held.
    fn learn_floors(&mut self, orders: &[RoleOrder]) {
        let mut undone = Vec::new();
        for (&id, role) in &mut self.roles {
            for (&peer, inbox) in &mut role.inboxes {
                let Some(sender) = orders.get(peer.index()) else { continue };
                let held = inbox.held();
                inbox.learn(sender.incarnation, floors_for(id, sender));
                if inbox.held() < held {
                    undone.push((id, peer, inbox.held()));
                }
            }
        }
        for (id, peer, last) in undone {
            self.keep_undone(id, peer, last);
        }
    }

    fn restart(
        &mut self,
        id: RoleId,
        incarnation: Incarnation,
        order: &RestartOrder,
        orders: &[RoleOrder],
        now: Instant,
    ) {
        self.retire(id, order.gently, now);
        let prepared = self.prepare(id, incarnation, order, orders, now);
        let (Some(role), Some(spec)) = (prepared, self.spec.roles.get(id.index()).cloned()) else {
            self.fault(id, "an order that does not fit its protocol is ignored");
            return;
        };
        self.keep_restart(id, &role);
        let (start, saved) = self.start_line(id, &role, order);
        let launch = Launch {
            role: id,
            name: self.role_name(id).to_owned(),
            incarnation,
            command: spec.command,
            environment: spec.environment,
            folder: self.spec.folder.clone(),
            process: spec.process,
            start,
            saved,
            version: order.version,
            delay: Duration::from_millis(order.delay_ms),
            failures: 0,
        };
        self.launch(Box::new(launch));
        self.roles.insert(id, role);
    }

    /// The role as it is to be: channels as they stand, nothing of the old process left. `None` if the order's events
    /// are none of the protocol.
    fn prepare(
        &mut self,
        id: RoleId,
        incarnation: Incarnation,
        order: &RestartOrder,
        orders: &[RoleOrder],
        now: Instant,
    ) -> Option<Role> {
        let mode = self.spec.roles.get(id.index())?.mode;
        let monitor = Monitor::new(Arc::clone(&self.image), id, order.history.clone())?;
        let replay = if order.base < monitor.position() { Some(Replay::new(&monitor, order.base)?) } else { None };
        // What is here of a role that comes from elsewhere is from before it went there.
        let comes = self.comes_from_elsewhere(id, order);
        let draining = self.draining;
        let mut old = self.roles.remove(&id);
        let published = old.as_mut().and_then(|old| old.published.take());
        let old = old.filter(|_| !comes).map(|old| Ends {
            inboxes: old.inboxes,
            outboxes: old.outboxes,
            digests: old.digests,
        });
        let base = self.base_of(id, order)?;
        let mut ends = if let Some(ends) = old {
            ends
        } else {
            let mut ends = self.fresh_ends(id, monitor.machine(), order, &base, orders);
            self.refill(id, &mut ends, orders.get(id.index())?, &monitor.history().base);
            ends
        };
        ends.rewind(incarnation, order, &base);
        let Ends { inboxes, outboxes, digests } = ends;
        // What a worker has done since it saved its state can be saved again, with all that its process repeats.
        let saved = if self.has_no_state(id) { monitor.position() } else { order.base };
        let passed = monitor.machine().and_then(|machine| monitor.history().at(machine, saved).ok());
        let passed = passed.map_or(monitor.border(), |place| place.border);
        let mut borders = Borders::new(self.spec.checkpoint_every, passed, monitor.position(), now);
        borders.report_all(self.spec.max_rollback.is_some());
        borders.ask(self.save_at.get(&id).copied().unwrap_or_default());
        borders.save_every(self.save_every);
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
            tidied: None,
            warned: Warned::default(),
            departure: if comes && draining { Departure::After(monitor.position()) } else { Departure::Possible },
            monitor,
            replay,
            held: true,
            stage: Stage::Starting,
            reached: false,
            lines: VecDeque::new(),
            said: Said::Nothing,
            wait: None,
            last_words: String::new(),
            unwritten: 1,
            stored: None,
            idle_since: now,
            waits_since: now,
            patience: PATIENCE,
            told_full: Vec::new(),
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

    /// Channels of a role that comes to this agent: what it has received and sent elsewhere is done with, but for what its
    /// process is fed again from `base` on.
    fn fresh_ends(
        &self,
        id: RoleId,
        machine: Option<&Machine>,
        order: &RestartOrder,
        base: &Base,
        orders: &[RoleOrder],
    ) -> Ends {
        let (keep, durable) = (self.spec.retention != Retention::Volatile, self.is_durable());
        let incarnation = orders.get(id.index()).map(|order| order.incarnation).unwrap_or_default();
        let inbox = |peer: RoleId| {
            let sender = orders.get(peer.index())?;
            let fence = Fence::new(sender.incarnation, floors_for(id, sender));
            Some((peer, Inbox::new(fence, keep, base.received.get(peer))))
        };
        let sent = |peer: RoleId| order.sent.get(peer);
        let (senders, receivers) = (peers(machine, Direction::Receive), peers(machine, Direction::Send));
        Ends {
            inboxes: senders.into_iter().filter_map(inbox).collect(),
            outboxes: receivers.iter().map(|&peer| (peer, Outbox::new(incarnation, durable, sent(peer)))).collect(),
            digests: receivers.iter().map(|&peer| (peer, Digests::after(sent(peer)))).collect(),
        }
    }

    /// The first line for a process, and the blob that is to be added to it.
    fn start_line(&self, id: RoleId, role: &Role, order: &RestartOrder) -> (Start, Option<Blob>) {
        let state = role.replay.as_ref().map_or(role.monitor.state(), Replay::state);
        let uses_it = role.mode != Mode::Restart && role.mode != Mode::Stateless;
        let (checkpoint, blob) = match order.checkpoint.as_ref().filter(|_| uses_it) {
            Some(SavedState::Inline(data)) => (serde_json::from_slice::<Box<RawValue>>(data).ok(), None),
            Some(SavedState::Blob(blob)) => (None, Some(*blob)),
            None => (None, None),
        };
        let start = Start {
            session: self.id.clone(),
            role: self.role_name(id).to_owned(),
            incarnation: role.incarnation,
            position: role.monitor.position(),
            base: order.base,
            sent: self.base_of(id, order).map_or(0, |base| base.sent.sum()),
            state: role.monitor.state_name(state).to_owned(),
            next: role.monitor.next(state),
            roles: self.image.roles.clone(),
            mode: role.mode,
            limits: self.worker_limits(),
            wanted_by_ms: self.spec.roles.get(id.index()).and_then(RoleSpec::wanted_by_ms),
            checkpoint,
            checkpoint_path: None,
            accepts: ACCEPTS,
        };
        (start, blob)
    }
}

/// A role's ends of its channels, by peer.
pub(super) struct Ends {
    pub(super) inboxes: BTreeMap<RoleId, Inbox>,
    pub(super) outboxes: BTreeMap<RoleId, Outbox>,
    pub(super) digests: BTreeMap<RoleId, Digests>,
}

impl Ends {
    /// As they are where the order wants the role. Floors of senders are learnt before.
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
