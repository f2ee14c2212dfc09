//! Records where a role has called `ctx.uuid()`, and tells a restarted role which of those UUIDs must get new values because a rollback has
//! undone the steps that used them.

use rekindle_model::interactions::ledger::{Batch, Decision};
use rekindle_model::journal::Progress;
use rekindle_protocol::image::RoleId;
use rekindle_wire::draws::{Drawn, UuidInfo};

use crate::interactions::claims::rules::Request;
use crate::interactions::{CallLog, Instance};
use crate::journal::{Env, Reporter, Track};

/// So many of a role's calls are searched for one of other code.
const EXAMINED_CALLS: usize = 64;

impl CallLog {
    /// A replay gets its answers at another pace than the first run, so it reports the same batch at another position. Only edited code
    /// can have moved the batch.
    pub(crate) fn note_draw(
        &mut self,
        (track, instance): (&Track, &Instance),
        drawn: Drawn,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let Progress { position, joined, ref sent, .. } = track.progress;
        let batch = Batch { number: drawn.number, position, sent: sent.sum(), joined, is_saved: drawn.saved };
        let knows = |batch: Batch| self.state.draws_of(track.role).is_some_and(|draws| draws.knows(&batch));
        let is_edited = || {
            let signatures = self.state.calls_of(track.role).filter_map(|(_, call)| call.signature.as_deref());
            signatures.take(EXAMINED_CALLS).any(|signature| signature.build != instance.matcher.build)
        };
        let is_repeated = || {
            let is_replay = track.recorded().is_some() && !drawn.saved && !drawn.forked;
            is_replay && knows(Batch { position: u64::MAX, ..batch }) && !is_edited()
        };
        if !knows(batch) && !is_repeated() {
            self.decide(Decision::Draw { role: track.role, batch, begins_fork: drawn.forked }, env, reporter);
        }
    }

    /// Records that the call with this key, or the leftover with this id, has succeeded without its idempotency key.
    pub(crate) fn note_unkeyed(
        &mut self,
        role: RoleId,
        key: &str,
        is_leftover: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        if self.state.has_draws() {
            self.decide(Decision::Unkeyed { role, key: key.to_owned(), is_leftover }, env, reporter);
        }
    }

    /// Like [`CallLog::note_unkeyed`], for the step with this request.
    pub(crate) fn note_unkeyed_step(
        &mut self,
        role: RoleId,
        instance: &Instance,
        request: u64,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let Some(key) = instance.step(request).map(|step| step.attempt.step()) else { return };
        if !instance.is_rolled_back {
            self.note_unkeyed(role, key, false, env, reporter);
        } else if let Some(id) = self.last_displaced(role, key).map(|(id, _)| id.clone()) {
            self.note_unkeyed(role, &id, true, env, reporter);
        }
    }

    /// Pauses before a call that repeats a compensated one with the same UUIDs. Returns whether it has.
    pub(crate) fn pause_for_spent_uuid(&mut self, request: &Request, env: &Env, reporter: &mut Reporter) -> bool {
        let Request { role, key, call, .. } = request;
        if !env.spec.pauses_on_orphan || env.stop.is_some() || !self.state.needs_consent_to_repeat(key, call) {
            return false;
        }
        self.pause = Some(format!(
            "role `{}` was rolled back across {}, which was compensated, and now repeats it, possibly with the same UUID\n\
             hint: make sure that its provider takes it for a new request, and resume the session; to avoid this, draw the \
             step's own `ctx.uuid()` just before it",
            env.network.role_name(*role),
            call.describe()
        ));
        self.decide(Decision::Spent { role: *role, key: key.clone(), call: Box::new(call.clone()) }, env, reporter);
        true
    }

    pub(crate) fn uuid_info(&self, role: RoleId) -> UuidInfo {
        let draws = self.state.draws_of(role);
        draws.map_or_default(|it| UuidInfo { renewals: it.renewals.clone(), borrowed: it.borrowed() })
    }
}
