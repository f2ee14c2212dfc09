//! Encodes messages for the network, and transfers a moving role's messages from its old agent to its new one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rekindle_deployment_core::store::StoredRole;
use rekindle_deployment_core::{Acknowledgement, Message, RoutedMessage};
use rekindle_net::backoff::Backoff;
use rekindle_net::transport::Dialer;
use rekindle_proto::v1;
use rekindle_proto::v1::channels_client::ChannelsClient;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::ids::{Incarnation, SessionId, SessionKey};
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::carrier::MAX_MESSAGE_BYTES;
use super::mac::MacKey;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it is asked for, beside the time that the process before has to end, and how long each message may take. Then it counts
/// as lost, and whoever has sent something sends it again.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// The payload of a message that its outbox holds, too.
struct Payload(Arc<Message>);

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self.0.payload.get().as_bytes()
    }
}

/// A message as it travels.
pub(crate) fn envelope(
    (session, generation): &SessionKey,
    from: RoleId,
    to: RoleId,
    message: &Arc<Message>,
) -> v1::Envelope {
    v1::Envelope {
        session: session.0.clone(),
        generation: generation.0,
        from: from.0.into(),
        to: to.0.into(),
        incarnation: message.incarnation.0,
        index: message.index,
        border: message.border,
        label: message.label.clone(),
        payload: Bytes::from_owner(Payload(Arc::clone(message))),
        // Set where it leaves the agent.
        seal: Vec::new(),
    }
}

/// A message that has come; `None` if its payload is no JSON.
pub(crate) fn message(envelope: v1::Envelope) -> Option<Message> {
    let payload = RawValue::from_string(String::from_utf8(envelope.payload.into()).ok()?).ok()?;
    let (incarnation, index) = (Incarnation(envelope.incarnation), envelope.index);
    Some(Message { incarnation, index, border: envelope.border, label: envelope.label, payload })
}

/// A message that has come, with its channel; `None` if it is none.
pub(crate) fn parcel(envelope: v1::Envelope) -> Option<RoutedMessage> {
    let (from, to) = (role(envelope.from)?, role(envelope.to)?);
    Some(RoutedMessage { from, to, message: Arc::new(message(envelope)?) })
}

/// What is said to messages, as it travels.
pub(crate) fn answer((session, generation): &SessionKey, answer: Acknowledgement) -> v1::Acknowledgement {
    let Acknowledgement { from, to, held, again, unknown, incarnation, receiver } = answer;
    v1::Acknowledgement {
        session: session.0.clone(),
        generation: generation.0,
        from: from.0.into(),
        to: to.0.into(),
        held,
        again,
        unknown,
        incarnation: incarnation.0,
        receiver: receiver.0,
        // Set where it leaves the agent.
        seal: Vec::new(),
    }
}

/// What another agent says to messages; `None` if they are of no channel.
pub(crate) fn answered(answer: &v1::Acknowledgement) -> Option<Acknowledgement> {
    Some(Acknowledgement {
        from: role(answer.from)?,
        to: role(answer.to)?,
        held: answer.held,
        again: answer.again,
        unknown: answer.unknown,
        incarnation: Incarnation(answer.incarnation),
        receiver: Incarnation(answer.receiver),
    })
}

fn role(number: u32) -> Option<RoleId> {
    u16::try_from(number).ok().map(RoleId)
}

/// What a role has left, as it travels.
pub(crate) fn pack(session: &SessionKey, role: RoleId, role_data: &StoredRole, mac_key: MacKey) -> Vec<v1::Envelope> {
    let messages = role_data.messages.iter().flat_map(|((direction, peer), messages)| {
        let (from, to) = if *direction == Direction::Send { (role, *peer) } else { (*peer, role) };
        messages.values().map(move |message| envelope(session, from, to, message))
    });
    let seal = |mut envelope| {
        mac_key.sign(&mut envelope);
        envelope
    };
    messages.map(seal).collect()
}

/// Asks the agent at `address` for what a role has left there. `None` if it cannot be had.
pub(crate) async fn fetch(
    dialer: Dialer,
    address: String,
    (session, generation): SessionKey,
    (role, grace): (RoleId, Duration),
    next: Incarnation,
    mac_key: MacKey,
) -> Option<StoredRole> {
    let max_wait = HANDOVER_TIMEOUT + grace;
    let end = Instant::now() + max_wait;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        match try_fetch(&dialer, &address, (&session, generation.0), (role, max_wait), next, mac_key).await {
            Ok(role_data) => return Some(role_data),
            Err(status) if status.code() == Code::NotFound => return None,
            Err(status) => tracing::debug!(address, status = status.message(), "cannot transfer a role's messages"),
        }
        if Instant::now() > end {
            return None;
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

async fn try_fetch(
    Dialer { transport, credential }: &Dialer,
    address: &str,
    (session, generation): (&SessionId, u64),
    (role, max_wait): (RoleId, Duration),
    next: Incarnation,
    mac_key: MacKey,
) -> Result<StoredRole, Status> {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(|error| Status::internal(error.to_string()))?;
    let channel = transport.connect(&endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true)).await;
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut request = v1::HandOverRequest {
        session: session.0.clone(),
        generation,
        role: role.0.into(),
        incarnation: next.0,
        seal: Vec::new(),
    };
    mac_key.sign(&mut request);
    let mut client =
        ChannelsClient::with_interceptor(channel, credential.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let late = |_| Status::deadline_exceeded("the transfer timed out");
    // The process before has to end first.
    let mut envelopes = timeout(max_wait, client.hand_over(request)).await.map_err(late)??.into_inner();
    let mut role_data = StoredRole::default();
    while let Some(envelope) = timeout(HANDOVER_TIMEOUT, envelopes.message()).await.map_err(late)?? {
        if !mac_key.verify(&envelope) {
            return Err(Status::unauthenticated(
                "the transferred messages are not authenticated with the session's secret",
            ));
        }
        let sent = envelope.from == u32::from(role.0);
        let peer = if sent { envelope.to } else { envelope.from };
        let Some(peer) = self::role(peer) else { continue };
        let Some(message) = message(envelope) else { continue };
        let direction = if sent { Direction::Send } else { Direction::Receive };
        role_data.messages.entry((direction, peer)).or_default().insert(message.index, Arc::new(message));
    }
    Ok(role_data)
}
