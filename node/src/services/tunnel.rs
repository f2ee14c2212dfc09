//! Relays the connection of an attached worker that cannot reach its agent directly. The agent authorizes the worker.
//!
//! Invariant: the node connects only to the registered address of an agent, and the first bytes that it sends are an `attach` frame.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::ids::AgentId;
use rekindle_net::attachment::{ATTACH_TIMEOUT, Attach, Close, Code, encode};
use rekindle_net::secret::CallCredential;
use rekindle_net::server::incoming::ConnectionInfo;
use rekindle_net::transport::{ByteStream, Transport};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tonic::transport::server::Connected;

use crate::access::authorization::Admission;

/// Longer than any worker's lease, whose renewals keep both directions busy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 64 << 10;

pub(super) async fn relay(mut worker: impl ByteStream + Connected, transport: Transport, admission: Arc<Admission>) {
    let agent = match connect(&mut worker, &transport, &admission).await {
        Ok(agent) => agent,
        Err(close) => return close.send(worker).await,
    };
    let (from_worker, to_worker) = tokio::io::split(worker);
    let (from_agent, to_agent) = tokio::io::split(agent);
    drop(tokio::try_join!(copy(from_worker, to_agent), copy(from_agent, to_worker)));
}

async fn connect(
    worker: &mut (impl ByteStream + Connected),
    transport: &Transport,
    admission: &Admission,
) -> Result<Box<dyn ByteStream>, Close> {
    let connection = ConnectionInfo::of(worker);
    let attach = Attach::read(worker, connection.as_ref()).await?;
    let headers = attach.headers();
    // An unknown token passes, because this node may not have applied its creation yet.
    if let CallCredential::Invalid(problem) = admission.guard.inspect_headers(&headers) {
        return Err(Close::unauthenticated(problem));
    }
    if let Some(connection) = connection.filter(|_| admission.is_authenticated(&headers)) {
        connection.keep_slot();
    }
    let unavailable = |why: String| Close::new(Code::Unavailable, format!("cannot be relayed to its agent: {why}"));
    let address =
        admission.replica.machine().state().agent(&AgentId(attach.agent.clone())).map(|agent| agent.address.clone());
    let address = address.ok_or_else(|| unavailable("no agent of that name has a lease".to_owned()))?;
    let opening = async {
        let mut agent = timeout(ATTACH_TIMEOUT, transport.open(&address)).await??;
        write(&mut agent, &encode(&attach)).await.map(|()| agent)
    };
    opening.await.map_err(|error| unavailable(error.to_string()))
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while timeout(IDLE_TIMEOUT, from.read_buf(&mut buffer)).await?? > 0 {
        write(&mut to, &buffer).await?;
        buffer.clear();
    }
    timeout(IDLE_TIMEOUT, to.shutdown()).await?
}

async fn write(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    timeout(IDLE_TIMEOUT, to.write_all(bytes)).await??;
    timeout(IDLE_TIMEOUT, to.flush()).await?
}
