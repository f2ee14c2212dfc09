//! A role of edition 3. On a stop, it abandons its calls, runs one step as its cleanup, and returns when all have settled.

use rekindle_wire::frames::FromWorker;

use super::{Call, Instance, Pending};
use crate::transparency::outside::{Outside, Request};
use crate::transparency::program::{Action, Kind};

const EDITION_MEMO: &str = "edition/3";
const GRACE_MS: u64 = 5_000;

impl Instance {
    /// A role that first starts in a stopping session stays in the earlier edition.
    pub(super) fn enter_edition_3(&mut self, is_stopping: bool) {
        let matching = self.ledger.matching.as_ref().expect("feature level 8");
        if !is_stopping && !matching.memos.contains_key(EDITION_MEMO) {
            self.expects_stop = true;
            let (key, value) = (EDITION_MEMO.to_owned(), "0".to_owned());
            self.emit(FromWorker::Memo { key, value, lasting: true, disputed: false }, "");
        }
    }

    pub(super) fn stop(&mut self, outside: &mut Outside) {
        self.emit(FromWorker::Stopped, "");
        if self.variation.is_none() || self.has_returned {
            return;
        }
        self.is_stopped = true;
        if self.runs_ahead {
            self.check_place_of_stop(outside);
        }
        outside.known_to_cleanup.extend(self.life.outcomes.iter().map(|(_, effect)| *effect));
        for (request, pending) in std::mem::take(&mut self.pending) {
            if let Pending::Call(Call { key, attempt, request, .. })
            | Pending::Backoff(Call { key, attempt, request, .. }) = &pending
            {
                let effects = self.life.outcomes.iter().map(|(_, effect)| *effect);
                outside.beside_abandoned.extend(effects.filter(|effect| !request.after.contains(effect)));
                let attempt = if request.action.kind == Kind::Child { 0 } else { *attempt };
                self.emit(
                    FromWorker::Abandon {
                        key: key.clone(),
                        attempt,
                        grace_ms: Some(GRACE_MS),
                        interrupted: false,
                        repeated: false,
                    },
                    "",
                );
            }
            match pending {
                Pending::Call(call) => _ = self.pending.insert(request, Pending::Call(call)),
                _ => _ = self.ignored.insert(request),
            }
        }
        let action = Action::cleanup(self.role);
        let (text, key) = (format!("Cleanup({})", self.role), format!("{}/cleanup/1", self.life.round));
        let request = Request { role: self.role, action, text, key: key.clone(), token: None, after: Vec::new() };
        self.attempt(Call { task: 0, key, attempt: 1, request }, outside);
    }

    /// A cleanup depends on what its role has seen, so once it has acted, each replay must get the stop at the same place.
    fn check_place_of_stop(&self, outside: &mut Outside) {
        let seen = self.life.outcomes.len();
        let earlier = outside.seen_before_stop.insert(self.role, seen);
        let mut own = outside.effects.iter().filter(|it| it.request.role == self.role);
        if earlier != Some(seen) && own.any(|it| it.request.action.is_cleanup()) {
            outside.violations.push(format!("a replay moves the stop: from {earlier:?} outcomes to {seen}"));
        }
    }

    /// Handles the answer to a call of a stopped role. A success has its `order` and its effect.
    pub(super) fn wind_down(&mut self, id: u64, success: Option<(u64, usize)>, outside: &mut Outside) {
        let Some(Pending::Call(call)) = self.pending.remove(&id) else { panic!("request {id} is not a call") };
        match (call.request.action, success) {
            (action, None) if action.is_cleanup() => self.attempt(Call { attempt: call.attempt + 1, ..call }, outside),
            (action, Some((_, effect))) if action.is_cleanup() => _ = outside.known_to_cleanup.insert(effect),
            (action, Some((order, effect))) if action.kind == Kind::Book => {
                self.life.compensations.insert(order, (effect, call.request.key));
            }
            _ => {}
        }
        if self.pending.is_empty() {
            self.is_stopped = false;
            self.finish(outside);
        }
    }
}
