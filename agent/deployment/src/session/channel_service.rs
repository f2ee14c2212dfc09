//! Receives the message streams of other agents: passes each message to its session, and acknowledges it.
//!
//! Invariant: no session hears of a message that is not sealed with its secret; the stream that brought it ends.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::Pin;

use futures::stream::{self, Stream, StreamExt};
use rekindle_net::log_throttle::LogThrottle;
use rekindle_proto::v1;
use rekindle_proto::v1::channels_server::Channels;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};

use crate::channel::acks::{ACK_DELAY, coalesce};
use crate::channel::handover::pack;
use crate::channel::mac::MacKey;
use crate::inbox::Input;
use crate::session::registry::Sessions;

const MAX_BATCH_MESSAGES: usize = 128;

/// Batches of one stream whose acknowledgements are pending. A session may acknowledge messages only once they are on
/// disk, and later batches share the same sync.
const MAX_IN_FLIGHT_BATCHES: usize = 32;

/// Serves [`v1::channels_server::Channels`].
#[derive(Clone)]
pub struct ChannelService {
    sessions: Sessions,
    log_throttle: LogThrottle,
}

/// A message that no agent of its session wrote.
struct Forged;

impl ChannelService {
    pub fn new(sessions: Sessions) -> Self {
        ChannelService { sessions, log_throttle: LogThrottle::default() }
    }

    /// Hands a batch over in its order; each channel of it is answered once per run of messages of one session. What comes
    /// after a forged message is not looked at.
    async fn take(&self, batch: Vec<v1::Envelope>, peer: Option<SocketAddr>) -> (Vec<PendingAck>, Option<Status>) {
        let mut answers = Vec::new();
        let mut rest = batch.into_iter().peekable();
        while let Some(first) = rest.next() {
            let session = (SessionId(first.session.clone()), Generation(first.generation));
            let mut run = vec![first];
            let same = |next: &v1::Envelope| next.session == session.0.0 && next.generation == session.1.0;
            while let Some(next) = rest.next_if(same) {
                run.push(next);
            }
            match self.deliver(&session, run).await {
                Ok(answer) => answers.push(answer),
                Err(Forged) => return (answers, Some(self.refuse(&session, peer))),
            }
        }
        (answers, None)
    }

    fn refuse(&self, (session, _): &SessionKey, peer: Option<SocketAddr>) -> Status {
        if self.log_throttle.is_due("message") {
            let peer = peer.map_or_else(|| "somebody".to_owned(), |address| address.to_string());
            tracing::warn!(peer, %session, "rejected a message: it is not authenticated with its session's secret");
        }
        Status::unauthenticated(format!("the message is not authenticated with the secret of session `{session}`"))
    }

    async fn deliver(&self, session: &SessionKey, envelopes: Vec<v1::Envelope>) -> Result<PendingAck, Forged> {
        let channels = envelopes.iter().map(|envelope| (envelope.from, envelope.to)).collect();
        let (answer, answered) = oneshot::channel();
        let mut mac_key = None;
        if let Some((inputs, known)) = self.sessions.find(session) {
            if !envelopes.iter().all(|envelope| known.verify(envelope)) {
                return Err(Forged);
            }
            // A session that has just ended drops it, which answers too.
            drop(inputs.send(Input::Incoming { envelopes, answer }).await);
            mac_key = Some(known);
        }
        Ok(PendingAck { session: session.clone(), channels, mac_key, answered })
    }
}

/// The pending acknowledgements for a run of messages.
struct PendingAck {
    session: SessionKey,
    channels: BTreeSet<(u32, u32)>,
    /// Of the session, if it is here.
    mac_key: Option<MacKey>,
    answered: oneshot::Receiver<Vec<v1::Acknowledgement>>,
}

impl PendingAck {
    async fn get(self) -> Vec<v1::Acknowledgement> {
        let PendingAck { session, channels, mac_key, answered } = self;
        if let (Ok(mut answers), Some(mac_key)) = (answered.await, mac_key) {
            for answer in &mut answers {
                mac_key.sign(answer);
            }
            return answers;
        }
        let unknown = |(from, to)| v1::Acknowledgement {
            session: session.0.0.clone(),
            generation: session.1.0,
            from,
            to,
            unknown: true,
            ..Default::default()
        };
        channels.into_iter().map(unknown).collect()
    }
}

impl Channels for ChannelService {
    type HandOverStream = stream::Iter<std::vec::IntoIter<Result<v1::Envelope, Status>>>;

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> Result<Response<Self::HandOverStream>, Status> {
        let peer = request.remote_addr();
        let request = request.into_inner();
        let session = (SessionId(request.session.clone()), Generation(request.generation));
        let missing = || Status::not_found("this agent has no data of this role");
        let (inputs, mac_key) = self.sessions.find(&session).ok_or_else(missing)?;
        if !mac_key.verify(&request) {
            return Err(self.refuse(&session, peer));
        }
        let role = u16::try_from(request.role).map(RoleId).map_err(|_| missing())?;
        let (answer, answered) = oneshot::channel();
        // A session that has just ended drops it, which answers too.
        drop(inputs.send(Input::HandOver { role, next: Incarnation(request.incarnation), answer }).await);
        let role_data = answered.await.map_err(|_| missing())?;
        let envelopes: Vec<_> = pack(&session, role, &role_data, mac_key).into_iter().map(Ok).collect();
        Ok(Response::new(stream::iter(envelopes)))
    }

    type CarryStream = Pin<Box<dyn Stream<Item = Result<v1::Acknowledgement, Status>> + Send>>;

    /// Driven by whoever reads the answers: a peer that does not read them is not read from.
    async fn carry(&self, request: Request<Streaming<v1::Envelope>>) -> Result<Response<Self::CarryStream>, Status> {
        let (service, peer) = (self.clone(), request.remote_addr());
        let batches = request.into_inner().ready_chunks(MAX_BATCH_MESSAGES).then(move |batch| {
            let service = service.clone();
            async move {
                let (mut envelopes, mut broken) = (Vec::new(), None);
                for envelope in batch {
                    match envelope {
                        Ok(envelope) => envelopes.push(envelope),
                        Err(status) => broken = Some(status),
                    }
                }
                let (answers, forged) = service.take(envelopes, peer).await;
                (answers, forged.or(broken))
            }
        });
        let answers = batches.map(|(answers, broken)| async move {
            let mut acks = Vec::new();
            for answer in answers {
                acks.extend(answer.get().await.into_iter().map(Ok));
            }
            stream::iter(acks.into_iter().chain(broken.map(Err)).collect::<Vec<_>>())
        });
        Ok(Response::new(coalesce(Box::pin(answers.buffered(MAX_IN_FLIGHT_BATCHES).flatten()), ACK_DELAY)))
    }
}
