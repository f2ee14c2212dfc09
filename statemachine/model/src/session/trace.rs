//! Parses and stores the W3C trace context that the cluster carries from a start to its roles and children. Workers create the spans.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::SessionId;

/// The length of a `traceparent` of version 00. Later versions only append to that format.
const PARENT_BYTES: usize = 55;
/// The length of `tracestate` that the standard asks every system to propagate.
const MAX_STATE_BYTES: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    pub traceparent: String,
    #[serde(default)]
    pub tracestate: String,
}

impl TraceContext {
    /// `None` if `traceparent` is malformed. By the standard, such a request starts a new trace and does not fail.
    pub fn parse(traceparent: &str, tracestate: &str) -> Option<Self> {
        let (known, rest) = traceparent.split_at_checked(PARENT_BYTES)?;
        let [version, trace, span, flags] = known.split('-').collect::<Vec<_>>()[..] else { return None };
        let is_hex = |(field, length): (&str, usize)| {
            field.len() == length && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        let is_valid = [(version, 2), (trace, 32), (span, 16), (flags, 2)].into_iter().all(is_hex)
            && version != "ff"
            && (rest.is_empty() || (version != "00" && rest.starts_with('-')))
            && [trace, span].iter().all(|id| id.bytes().any(|byte| byte != b'0'));
        let keeps_state = tracestate.len() <= MAX_STATE_BYTES && tracestate.bytes().all(|it| matches!(it, b' '..=b'~'));
        is_valid.then(|| TraceContext {
            traceparent: format!("00-{trace}-{span}-{flags}"),
            tracestate: if keeps_state { tracestate.to_owned() } else { String::new() },
        })
    }
}

/// A session's place in a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traces(Option<Box<Spans>>);

impl Traces {
    pub fn note_child(&mut self, id: &SessionId, context: &TraceContext) {
        self.0.get_or_insert_default().children.entry(id.clone()).or_insert_with(|| context.clone());
    }

    /// A child whose parent's worker creates no spans stays in the parent's trace.
    pub fn of_child(&self, id: &SessionId) -> Option<TraceContext> {
        let traces = self.0.as_ref()?;
        traces.children.get(id).or(traces.parent.as_ref()).cloned()
    }

    pub fn forget_child(&mut self, id: &SessionId) {
        self.0.iter_mut().for_each(|traces| drop(traces.children.remove(id)));
    }

    pub fn join(&mut self, parent: Option<&TraceContext>) {
        self.0 = parent.map(|it| Box::new(Spans { parent: Some(it.clone()), ..Spans::default() }));
    }

    pub(crate) fn parent(&self) -> Option<&TraceContext> {
        self.0.as_ref()?.parent.as_ref()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Spans {
    /// The context of the span that started the session.
    parent: Option<TraceContext>,
    /// For each child that has not started yet, the context of the span that requested it.
    children: BTreeMap<SessionId, TraceContext>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn only_a_valid_parent_is_kept() {
        let parse = |parent: &str| TraceContext::parse(parent, "").map(|context| context.traceparent);
        assert_eq!(parse(PARENT).as_deref(), Some(PARENT));
        assert_eq!(parse(&format!("01{}-later", &PARENT[2..])).as_deref(), Some(PARENT));
        let zero_span = PARENT.replace("00f067aa0ba902b7", &"0".repeat(16));
        for invalid in ["", &PARENT.to_uppercase(), &format!("{PARENT}-"), &zero_span, &"é".repeat(40)] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_state_that_is_too_long_or_unprintable_is_dropped() {
        let state = |state: &str| TraceContext::parse(PARENT, state).expect("a valid parent").tracestate;
        assert_eq!([state("a=1,b=2"), state("a=\n"), state(&"a".repeat(513))], ["a=1,b=2", "", ""]);
    }
}
