//! Converts client requests to commands for the log. Slow work runs in a [blocking
//! pool](crate::admission::blocking_pool).

use std::sync::Arc;

use prost::Message as _;
use rekindle_proto::convert::request::{self, Prepared};
use rekindle_proto::payload::Format;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::recovery::table::recovery_table;
use rekindle_statemachine::command::{Command, Rejection};
use rekindle_statemachine::ids::ProtocolId;
use rekindle_statemachine::protocols;

use crate::admission::blocking_pool::{Demand, Key};
use crate::services::cluster::{ClusterService, Compiled, stopping};

/// Encodes the input of a recovery table, which is compared only within this process.
const TABLE_INPUT: Format = Format::wire("input of a recovery table", 1);

impl ClusterService {
    pub(crate) async fn register_protocol(&self, mut request: v1::RegisterProtocolRequest) -> Prepared {
        let id = request::request_id(&request.request_id)?;
        request.request_id.clear();
        let key = key(&request.encode_to_vec());
        let compiled = self.compilers.result(key, move |demand| compile(&request, Arc::clone(demand)).map(Arc::new));
        let command = compiled.await.ok_or_else(stopping)??;
        Ok((id, Command::clone(&command)))
    }

    pub(crate) async fn start_session(&self, request: &v1::StartSessionRequest) -> Prepared {
        let id = request::request_id(&request.request_id)?;
        self.check_capacity(&request.session)?;
        let protocol = ProtocolId(request.protocol_id.clone());
        // Copy from a view, without holding the lock, because the image may be large.
        let known = |service: &Self| service.replica.view().protocol(&protocol).cloned();
        let image = if let Some(image) = known(self) {
            image
        } else {
            // A new leader may not have applied its registration yet.
            self.consensus.read_barrier().await?;
            known(self).ok_or_else(|| Rejection::UnknownProtocol(protocol.clone()))?
        };
        let spec = request::spec(request, &image)?;
        let from = request::beginning(request, &image)?;
        let policy = request::policy(&spec);
        let key = key(&TABLE_INPUT.encode(&(&protocol, policy.retention, &policy.modes)));
        let table = self.tables.result(key, move |_| Arc::new(recovery_table(&image, &policy)));
        let table = table.await.ok_or_else(stopping)?;
        Ok((id, request::start_session(request, spec, request::RecoveryTable::clone(&table), from)))
    }
}

/// Compiles a protocol, and rejects one that the state machine would, so that it never enters the log.
fn compile(request: &v1::RegisterProtocolRequest, demand: Arc<Demand<Compiled>>) -> Result<Command, RequestError> {
    let command = request::register_protocol(request, move || demand.is_wanted())?;
    if let Command::RegisterProtocol { image } = &command {
        protocols::check(image)?;
    }
    Ok(command)
}

fn key(input: &[u8]) -> Key {
    *blake3::hash(input).as_bytes()
}
