//! Answers the steps of a replay from the outcomes that the agent has sent ahead. The agent still checks each request.

use std::collections::VecDeque;

use bytes::Bytes;

use super::plan::Plan;
use crate::frames::{Foreseen, Frame, FromAgent, Outcome};
use crate::payload::Payload;

pub(crate) struct Forecast {
    /// The request that the next step has to follow.
    after: u64,
    steps: VecDeque<Foreseen>,
    results: Bytes,
}

impl Forecast {
    pub(super) fn new(after: u64, steps: VecDeque<Foreseen>, results: Bytes) -> Self {
        Forecast { after, steps, results }
    }

    /// The `result` frame for a first attempt, if its request equals the next record. After any other request, the forecast is void.
    pub(super) fn take(&mut self, instance: u64, request: u64, plan: &Plan) -> Option<Frame> {
        let (step, own) = (self.steps.pop_front()?, plan.options.signature.as_deref()?);
        let is_equal = (&step.key, step.version.as_str(), &step.arguments, step.code)
            == (&plan.key, own.version, &own.arguments, own.code);
        if request != self.after + 1 || !is_equal || step.length > self.results.len() {
            return None;
        }
        self.after = request;
        let kind =
            FromAgent::Result { request, outcome: Outcome::Ok, order: step.order, assigned: None, backoff_ms: 0 };
        let payload = Payload { content_type: step.content_type, data: self.results.split_to(step.length) };
        Some(Frame { instance, kind, now_ms: step.now, payload })
    }
}
