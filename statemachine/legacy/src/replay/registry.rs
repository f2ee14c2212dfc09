//! Registers and deletes protocols, and starts and deletes sessions.

use rekindle_model::ids::{Generation, ProtocolId, SessionId};
use rekindle_model::import::image;
use rekindle_model::reply::reasons::Quantity;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::shared::Shared;
use rekindle_protocol::image::Image;

use crate::directive::DirectiveChange;
use crate::limits;
use crate::replay::Replay;
use crate::rules::context::require_named;
use crate::rules::placement;
use crate::rules::start::{self, Launch};
use crate::tables::table_id;

impl Replay<'_> {
    pub(crate) fn register_protocol(&mut self, image: &Image) -> Result<EntryReply, Rejection> {
        let id = image::check(image)?;
        if let Some(known) = self.deployments.protocols.get(&id) {
            return if **known == *image {
                Ok(EntryReply::Protocol(id))
            } else {
                Err(Rejection::invalid(format!("another protocol is known as `{id}`")))
            };
        }
        if self.deployments.protocols.len() >= limits::PROTOCOLS {
            return Err(Rejection::limit("protocols", limits::PROTOCOLS));
        }
        self.deployments.protocols.insert(id.clone(), Shared::new(image.clone()));
        Ok(EntryReply::Protocol(id))
    }

    pub(crate) fn delete_protocol(&mut self, id: &ProtocolId) -> Result<EntryReply, Rejection> {
        if !self.deployments.protocols.contains_key(id) {
            return Err(Rejection::UnknownProtocol(id.clone()));
        }
        if let Some(user) = self.index.user_of(id) {
            return Err(Rejection::ProtocolInUse { protocol: id.clone(), session: user.clone() });
        }
        self.deployments.protocols.remove(id);
        Ok(EntryReply::Done)
    }

    pub(crate) fn start_session(
        &mut self,
        generation: Generation,
        launch: &Launch<'_>,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<EntryReply, Rejection> {
        self.history.check_id_is_free(launch.session)?;
        let existing = self.deployments.sessions.get(launch.session);
        if let Some(existing) = existing.filter(|existing| !start::is_spec_update(existing, launch)) {
            return start::name_is_taken(existing, launch);
        }
        let image = self
            .deployments
            .protocols
            .get(launch.protocol)
            .ok_or_else(|| Rejection::UnknownProtocol(launch.protocol.clone()))?;
        start::check(launch, image)?;
        if existing.is_some() {
            return self.on(launch.session, |_, session| Ok(start::update_spec(session, launch, effects)));
        }
        if self.deployments.sessions.len() - self.deployments.ended.len() >= limits::SESSIONS {
            return Err(Rejection::limit("live sessions", limits::SESSIONS));
        }
        // Format 1 had no such limit, and its logs must replay to the same state.
        let limited = launch.generation != Some(Generation::LEGACY);
        if limited
            && self.index.waiting.len() >= limits::WAITING_SESSIONS
            && placement::would_wait(self.index, launch.session.namespace(), launch.spec)
        {
            return Err(Rejection::limit(Quantity::WaitingSessions, limits::WAITING_SESSIONS));
        }
        let table = table_id(launch.table);
        let session = start::new_session(self.meta, generation, launch, image, table);
        if self.index.checkpoint_bytes + session.checkpoint_bytes() > limits::CHECKPOINT_TOTAL_BYTES {
            let what = "bytes of all checkpoints".into();
            return Err(Rejection::Limit { what, limit: limits::CHECKPOINT_TOTAL_BYTES });
        }
        self.index.add(&session);
        self.deployments.sessions.insert(launch.session.clone(), Shared::new(session));
        if !self.deployments.tables.contains_key(&table) {
            self.deployments.tables.insert(table, Shared::new(launch.table.clone()));
        }
        self.on(launch.session, |ctx, session| {
            start::launch(ctx, session, effects);
            Ok(EntryReply::Done)
        })
    }

    pub(crate) fn delete_session(&mut self, id: &SessionId, named: Generation) -> Result<EntryReply, Rejection> {
        if self.history.delete(id, named) {
            return Ok(EntryReply::Done);
        }
        let session = self.deployments.sessions.get(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, named)?;
        if !session.has_ended() {
            return Err(Rejection::SessionNotEnded(id.clone()));
        }
        self.deployments.ended.to_mut().retain(|ended| ended != id);
        self.forget(id);
        Ok(EntryReply::Done)
    }
}
