//! `WatchSession`: streams a session's events from the locally applied state, on any node.
//!
//! A slow watcher blocks nothing: events are read from the state only when its stream has capacity.

use std::collections::VecDeque;

use futures::{Stream, stream};
use rekindle_proto::convert::view;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::ids::{Generation, SessionId};
use tokio::sync::watch;
use tonic::Status;

use super::sessions::view_with;
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;

/// Events taken from the state at once.
const BATCH: usize = 64;

struct Watch {
    service: ClusterService,
    caller: Caller,
    applied: watch::Receiver<u64>,
    session: SessionId,
    /// The generation of the watched session, as requested or first seen. A later session with the same name is not
    /// followed.
    generation: Option<Generation>,
    next: u64,
    ready: VecDeque<v1::SessionEvent>,
    over: bool,
}

pub(crate) fn events(
    service: ClusterService,
    caller: Caller,
    session: SessionId,
    generation: Option<Generation>,
    from: u64,
) -> impl Stream<Item = Result<v1::SessionEvent, Status>> + Send {
    let applied = service.replica.applied();
    let watch =
        Watch { service, caller, applied, session, generation, next: from, ready: VecDeque::new(), over: false };
    stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        Some((event, watch))
    })
}

impl Watch {
    async fn next(&mut self) -> Option<Result<v1::SessionEvent, Status>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.next = event.number + 1;
                return Some(Ok(event));
            }
            if self.over {
                return None;
            }
            // Mark before reading, so that any entry applied afterwards wakes the watch.
            self.applied.mark_unchanged();
            if let Err(error) = self.look() {
                self.over = true;
                return Some(Err(error.into()));
            }
            if self.ready.is_empty() && !self.over && self.applied.changed().await.is_err() {
                return None;
            }
        }
    }

    fn look(&mut self) -> Result<(), RequestError> {
        self.caller.check_session_access(&self.session.0)?;
        let state = view_with(&self.service, &self.session.0)?;
        let unknown = || Rejection::UnknownSession(self.session.clone());
        let session = state.session(&self.session).ok_or_else(unknown)?;
        if *self.generation.get_or_insert(session.generation) != session.generation {
            return Err(unknown().into());
        }
        let image = state.protocol(&session.protocol).ok_or_else(unknown)?;
        // Sequence numbers are contiguous, so the offset is a subtraction.
        let first = session.events.front().map_or(1, |event| event.sequence);
        let skip = usize::try_from(self.next.saturating_sub(first)).unwrap_or(usize::MAX);
        let new = session.events.iter().skip(skip).take(BATCH);
        self.ready.extend(new.map(|event| view::event(session, image, event)));
        let last = session.events.back().map_or(0, |event| event.sequence);
        let shown = self.ready.back().map_or(self.next, |event| event.number + 1);
        self.over = session.has_ended() && shown > last;
        Ok(())
    }
}
