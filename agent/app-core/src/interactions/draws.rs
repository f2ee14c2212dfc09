//! Records where a role has drawn UUIDs, and tells its instances which of them a rollback has renewed.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::Progress;
use rekindle_statemachine::apps::rollback::ledger::{Batch, Decision};
use rekindle_wire::draws::{Drawn, UuidInfo};

use super::CallLog;
use crate::journal::{Env, Reporter, Track};

impl CallLog {
    pub(crate) fn note_draw(&mut self, track: &Track, drawn: Drawn, env: &Env, reporter: &mut Reporter) {
        let Progress { position, joined, ref sent, .. } = track.progress;
        let batch = Batch { number: drawn.number, position, sent: sent.sum(), joined, is_saved: drawn.saved };
        if !self.state.draws_of(track.role).is_some_and(|draws| draws.knows(&batch)) {
            self.decide(Decision::Draw { role: track.role, batch, begins_fork: drawn.forked }, env, reporter);
        }
    }

    pub(crate) fn uuid_info(&self, role: RoleId) -> UuidInfo {
        let draws = self.state.draws_of(role);
        draws.map(|it| UuidInfo { renewals: it.renewals.clone(), borrowed: it.borrowed() }).unwrap_or_default()
    }
}
