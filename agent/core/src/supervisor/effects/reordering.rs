//! Records a role's timers and timed-out waits before the rollback that follows when an operator accepts edited code which makes its calls
//! in another order. The restarted role then reuses them instead of waiting again.

use std::collections::BTreeMap;

use rekindle_model::interactions::effects::{Call, Detail, Form};
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::journal::{BACKOFF_KEY, DEADLINE_KEY, Event};

use crate::interactions::waits::timers::ELAPSED;
use crate::supervisor::{Slot, Stores};

/// Records a call for each timer and each timed-out wait from this position on, so that the role claims them instead of waiting again.
pub(crate) fn record_timers(Slot { track, role, .. }: &Slot, from: u64, stores: &mut Stores) {
    let Some(role) = role else { return };
    let mut timers: BTreeMap<&str, _> = role.waits.keys().map(|id| (id.as_str(), (track.end(), None))).collect();
    for (position, event) in (track.base().position..).zip(track.events()) {
        if let Event::Fired(timer) = event
            && timer.outcome.is_none()
        {
            timers.insert(&timer.key, (position, Some(timer.time.0)));
        }
    }
    timers.retain(|id, (position, _)| *position >= from && !id.ends_with(BACKOFF_KEY) && !id.starts_with(DEADLINE_KEY));
    let calls = stores.calls.state.calls_of(track.role);
    let calls = calls.filter(|(_, call)| matches!(call.kind(), Kind::Timer | Kind::Wait));
    let mut known: BTreeMap<_, _> = calls.map(|(key, call)| (call.id(key), (key.clone(), call.clone()))).collect();
    for (id, (position, fired)) in timers {
        let (key, call) = known.remove(id).unwrap_or_else(|| (id.to_owned(), Call::default()));
        if call.form == Form::Bare || fired.is_some() {
            let name = if fired.is_some() { ELAPSED.to_owned() } else { String::new() };
            let detail = Detail::Timer { deadline: call.deadline().cloned().map(Box::new) };
            let call = Call { detail, form: Form::Full, name, arguments: fired, position, signature: None, ..call };
            stores.calls.record(track.role, &key, call, &mut stores.reporter);
        }
    }
}
