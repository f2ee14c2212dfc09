//! Trims the outputs that ended sessions keep.
//!
//! A session keeps all its outputs when it ends, because clients that follow it have not read the last ones yet. It loses the excess over
//! [`OUTPUTS_LEFT_BYTES`](limits::OUTPUTS_LEFT_BYTES) per role when later sessions need the space.

use crate::limits;
use crate::replay::Replay;
use crate::session::Session;

impl Replay<'_> {
    /// Called when a session has ended. Visits the other ended sessions only if that one has an excess.
    pub(crate) fn trim_ended_outputs(&mut self) {
        let state = &mut *self.deployments;
        let mut ended = state.ended.iter().rev();
        let newest = ended.next().and_then(|id| state.sessions.get(id));
        let mut total_bytes = newest.map_or(0, |session| excess_bytes(session));
        if total_bytes == 0 {
            return;
        }
        for id in ended {
            let bytes = state.sessions.get(id).map_or(0, |session| excess_bytes(session));
            total_bytes += bytes;
            if bytes > 0
                && total_bytes > limits::ENDED_OUTPUTS_BYTES
                && let Some(session) = state.sessions.get_mut(id)
            {
                session.to_mut().roles.iter_mut().for_each(|role| role.outputs.trim(limits::OUTPUTS_LEFT_BYTES));
            }
        }
    }
}

fn excess_bytes(session: &Session) -> usize {
    session.roles.iter().map(|role| role.outputs.released_bytes().saturating_sub(limits::OUTPUTS_LEFT_BYTES)).sum()
}
