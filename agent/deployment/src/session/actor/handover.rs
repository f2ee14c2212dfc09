//! Roles that move between agents: fetching the messages of arriving roles, and handing over those of leaving ones.

use std::time::Instant;

use rekindle_deployment_core::ArrivingRole;
use rekindle_deployment_core::store::StoredRole;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::effect::Order;
use rekindle_statemachine::ids::Incarnation;

use super::Actor;
use crate::channel::handover::fetch;
use crate::inbox::Input;

impl Actor {
    /// Applies an order once the messages of its arriving roles have been fetched from their former agents.
    pub(super) fn order(&mut self, order: Order, now: Instant) {
        let arriving = self.session.arriving_roles(&order);
        if arriving.is_empty() {
            return self.apply_order(order, now);
        }
        if self.awaiting.as_ref().is_some_and(|(awaiting, _)| awaiting.revision == order.revision) {
            return;
        }
        for ArrivingRole { role, incarnation, former, .. } in &arriving {
            let (role, incarnation, address) = (*role, *incarnation, former.address.clone());
            let grace = self.session.grace(role);
            let asked = fetch(
                self.host.carriers.dialer(),
                address,
                self.session_key(),
                (role, grace),
                incarnation,
                self.mac_key,
            );
            let inputs = self.ctx.inputs.clone();
            self.host.tasks.spawn(async move {
                let role_data = tokio::select! {
                    role_data = asked => role_data,
                    () = inputs.closed() => return,
                };
                // The session may have ended meanwhile.
                drop(inputs.send(Input::HandoverReceived { role, incarnation, role_data }).await);
            });
        }
        self.awaiting = Some((order, arriving));
    }

    fn apply_order(&mut self, order: Order, now: Instant) {
        self.awaiting = None;
        self.session.apply_order(order, now);
        let session = &self.session;
        self.carrier_handles.retain(|address, _| session.involves(address));
    }

    pub(super) fn on_handover(
        &mut self,
        role: RoleId,
        incarnation: Incarnation,
        role_data: Option<StoredRole>,
        now: Instant,
    ) {
        let Some((_, arriving)) = &mut self.awaiting else { return };
        let Some(at) = arriving.iter().position(|it| (it.role, it.incarnation) == (role, incarnation)) else { return };
        let missing = arriving.swap_remove(at);
        let complete = arriving.is_empty();
        let Some(role_data) = role_data else {
            // The former process may still be running, so the order must not be applied.
            self.awaiting = None;
            return self.session.handover_failed(missing);
        };
        self.session.accept_handover(role, role_data);
        if complete && let Some((order, _)) = self.awaiting.take() {
            self.apply_order(order, now);
        }
    }

    /// Answers the handover requests for roles whose processes have exited.
    pub(super) fn hand_over(&mut self) {
        let workers = &self.workers;
        for (role, next, answer) in self.handovers.extract_if(.., |(role, ..)| !workers.contains_key(role)) {
            if let Some(role_data) = self.session.start_handover(role, next) {
                // A requester that has disconnected retries.
                let _ = answer.send(role_data);
            }
        }
    }
}
