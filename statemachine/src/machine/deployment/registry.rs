//! Registers and deletes protocols, and starts and deletes sessions. Only logs of deployment-file sessions (up to 0.8.0) use this.

use rekindle_protocol::image::Image;

use crate::deployment::effect::Effect;
use crate::deployment::protocols;
use crate::deployment::rules::context::{EntryMeta, require_named};
use crate::deployment::rules::placement;
use crate::deployment::rules::start::{self, Launch};
use crate::deployment::tables::table_id;
use crate::ids::{Generation, ProtocolId, SessionId};
use crate::limits;
use crate::machine::StateMachine;
use crate::reply::reasons::Quantity;
use crate::reply::{Rejection, Reply};
use crate::shared::Shared;

impl StateMachine {
    pub(crate) fn register_protocol(&mut self, image: &Image) -> Result<Reply, Rejection> {
        let id = protocols::check(image)?;
        if let Some(known) = self.state.protocols.get(&id) {
            return if **known == *image {
                Ok(Reply::Protocol(id))
            } else {
                Err(Rejection::invalid(format!("another protocol is known as `{id}`")))
            };
        }
        if self.state.protocols.len() >= limits::PROTOCOLS {
            return Err(Rejection::limit("protocols", limits::PROTOCOLS));
        }
        self.state.protocols.insert(id.clone(), Shared::new(image.clone()));
        Ok(Reply::Protocol(id))
    }

    pub(crate) fn delete_protocol(&mut self, id: &ProtocolId) -> Result<Reply, Rejection> {
        if !self.state.protocols.contains_key(id) {
            return Err(Rejection::UnknownProtocol(id.clone()));
        }
        if let Some(user) = self.index.user_of(id) {
            return Err(Rejection::ProtocolInUse { protocol: id.clone(), session: user.clone() });
        }
        self.state.protocols.remove(id);
        Ok(Reply::Done)
    }

    pub(crate) fn start_session(
        &mut self,
        meta: EntryMeta,
        generation: Generation,
        launch: &Launch<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        self.check_id_is_free(launch.session)?;
        let existing = self.state.sessions.get(launch.session);
        if let Some(existing) = existing.filter(|existing| !start::is_spec_update(existing, launch)) {
            return start::name_is_taken(existing, launch);
        }
        let image = self
            .state
            .protocols
            .get(launch.protocol)
            .ok_or_else(|| Rejection::UnknownProtocol(launch.protocol.clone()))?;
        start::check(launch, image)?;
        if existing.is_some() {
            return self.on(meta, launch.session, |_, session| Ok(start::update_spec(session, launch, effects)));
        }
        if self.state.sessions.len() - self.state.ended.len() >= limits::SESSIONS {
            return Err(Rejection::limit("live sessions", limits::SESSIONS));
        }
        // Format 1 had no such limit, and its logs must replay to the same state.
        let limited = launch.generation != Some(Generation::LEGACY);
        if limited
            && self.index.waiting.len() >= limits::WAITING_SESSIONS
            && placement::would_wait(&self.index, launch.session.namespace(), launch.spec)
        {
            return Err(Rejection::limit(Quantity::WaitingSessions, limits::WAITING_SESSIONS));
        }
        let table = table_id(launch.table);
        let session = start::new_session(meta, generation, launch, image, table);
        if self.index.checkpoint_bytes + session.checkpoint_bytes() > limits::CHECKPOINT_TOTAL_BYTES {
            let what = "bytes of all checkpoints".into();
            return Err(Rejection::Limit { what, limit: limits::CHECKPOINT_TOTAL_BYTES });
        }
        self.index.add(&session);
        self.state.sessions.insert(launch.session.clone(), Shared::new(session));
        if !self.state.tables.contains_key(&table) {
            self.state.tables.insert(table, Shared::new(launch.table.clone()));
        }
        self.on(meta, launch.session, |ctx, session| {
            start::launch(ctx, session, effects);
            Ok(Reply::Done)
        })
    }

    pub(crate) fn delete_session(&mut self, id: &SessionId, named: Generation) -> Result<Reply, Rejection> {
        if self.delete_archived(id, named) {
            return Ok(Reply::Done);
        }
        let session = self.state.sessions.get(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, named)?;
        if !session.has_ended() {
            return Err(Rejection::SessionNotEnded(id.clone()));
        }
        self.state.ended.to_mut().retain(|ended| ended != id);
        self.forget(id);
        Ok(Reply::Done)
    }
}
