//! Builds recovery directives for tests.

use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::effect::{Floor, Order, Place, RestartOrder, RestartOutputs};

use crate::plan::Plan;

impl Plan {
    /// The directive for the next recovery, which restarts each given role with its history and base.
    pub(crate) fn recover(&mut self, restarts: &[(RoleId, History, u64)]) -> Order {
        self.revision += 1;
        self.recovery += 1;
        for role in &mut self.roles {
            role.restart = None;
        }
        for (id, history, base) in restarts {
            let reached = history.at(&self.image.machines[id.index()], u64::MAX).expect("a path");
            let (sent, received) = (reached.sent, reached.received);
            let role = &mut self.roles[id.index()];
            role.incarnation.0 += 1;
            role.floors.push(Floor { incarnation: role.incarnation, sent: sent.clone() });
            role.restart = Some(RestartOrder {
                history: history.clone(),
                base: *base,
                checkpoint: None,
                sent,
                received,
                former: Place::default(),
                arrival_incarnation: role.incarnation,
                version: None,
                gently: false,
                delay_ms: 0,
                outputs: RestartOutputs::default(),
                saved: Vec::new(),
            });
        }
        self.order()
    }
}
