//! The receiving end of carriers: hands messages to their sessions and answers what is held.
//!
//! Invariant: no session hears of a message that is not sealed with its secret; the stream that brought it ends.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::Pin;

use futures::stream::{self, Stream, StreamExt};
use rekindle_net::log_throttle::Complaints;
use rekindle_proto::v1;
use rekindle_proto::v1::channels_server::Channels;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};

use crate::channel::acks::{PAUSE, gather};
use crate::channel::carrier::Named;
use crate::channel::handover::pack;
use crate::channel::mac::Seals;
use crate::inbox::Input;
use crate::session::registry::Sessions;

const BATCH: usize = 128;

/// Batches of one stream whose answers are awaited. A session may answer only once its messages are on disk; those after
/// them come into the same sync.
const UNDER_WAY: usize = 32;

/// Serves [`v1::channels_server::Channels`].
#[derive(Clone)]
pub(crate) struct ChannelService {
    sessions: Sessions,
    complaints: Complaints,
}

/// A message that no agent of its session wrote.
struct Forged;

impl ChannelService {
    pub(crate) fn new(sessions: Sessions) -> Self {
        ChannelService { sessions, complaints: Complaints::default() }
    }

    /// Hands a batch over in its order; each channel of it is answered once per run of messages of one session. What comes
    /// after a forged message is not looked at.
    async fn take(&self, batch: Vec<v1::Envelope>, peer: Option<SocketAddr>) -> (Vec<Answer>, Option<Status>) {
        let mut answers = Vec::new();
        let mut rest = batch.into_iter().peekable();
        while let Some(first) = rest.next() {
            let session = (SessionId(first.session.clone()), Generation(first.generation));
            let mut run = vec![first];
            let same = |next: &v1::Envelope| next.session == session.0.0 && next.generation == session.1.0;
            while let Some(next) = rest.next_if(same) {
                run.push(next);
            }
            match self.hand_on(&session, run).await {
                Ok(answer) => answers.push(answer),
                Err(Forged) => return (answers, Some(self.refuse(&session, peer))),
            }
        }
        (answers, None)
    }

    fn refuse(&self, (session, _): &Named, peer: Option<SocketAddr>) -> Status {
        if self.complaints.is_due("message") {
            let peer = peer.map_or_else(|| "somebody".to_owned(), |address| address.to_string());
            tracing::warn!(peer, %session, "rejected a message: it is not authenticated with its session's secret");
        }
        Status::unauthenticated(format!("the message is not authenticated with the secret of session `{session}`"))
    }

    async fn hand_on(&self, session: &Named, envelopes: Vec<v1::Envelope>) -> Result<Answer, Forged> {
        let channels = envelopes.iter().map(|envelope| (envelope.from, envelope.to)).collect();
        let (answer, answered) = oneshot::channel();
        let mut seals = None;
        if let Some((inputs, known)) = self.sessions.find(session) {
            if !envelopes.iter().all(|envelope| known.hold(envelope)) {
                return Err(Forged);
            }
            // A session that has just ended drops it, which answers too.
            drop(inputs.send(Input::Incoming { envelopes, answer }).await);
            seals = Some(known);
        }
        Ok(Answer { session: session.clone(), channels, seals, answered })
    }
}

/// What is to be said to a run of messages.
struct Answer {
    session: Named,
    channels: BTreeSet<(u32, u32)>,
    /// Of the session, if it is here.
    seals: Option<Seals>,
    answered: oneshot::Receiver<Vec<v1::Acknowledgement>>,
}

impl Answer {
    async fn get(self) -> Vec<v1::Acknowledgement> {
        let Answer { session, channels, seals, answered } = self;
        if let (Ok(mut answers), Some(seals)) = (answered.await, seals) {
            for answer in &mut answers {
                seals.set(answer);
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

#[tonic::async_trait]
impl Channels for ChannelService {
    type HandOverStream = stream::Iter<std::vec::IntoIter<Result<v1::Envelope, Status>>>;

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> Result<Response<Self::HandOverStream>, Status> {
        let peer = request.remote_addr();
        let request = request.into_inner();
        let session = (SessionId(request.session.clone()), Generation(request.generation));
        let missing = || Status::not_found("this agent has no data of this role");
        let (inputs, seals) = self.sessions.find(&session).ok_or_else(missing)?;
        if !seals.hold(&request) {
            return Err(self.refuse(&session, peer));
        }
        let role = u16::try_from(request.role).map(RoleId).map_err(|_| missing())?;
        let (answer, answered) = oneshot::channel();
        // A session that has just ended drops it, which answers too.
        drop(inputs.send(Input::HandOver { role, next: Incarnation(request.incarnation), answer }).await);
        let belongings = answered.await.map_err(|_| missing())?;
        let envelopes: Vec<_> = pack(&session, role, &belongings, seals).into_iter().map(Ok).collect();
        Ok(Response::new(stream::iter(envelopes)))
    }

    type CarryStream = Pin<Box<dyn Stream<Item = Result<v1::Acknowledgement, Status>> + Send>>;

    /// Driven by whoever reads the answers: a peer that does not read them is not read from.
    async fn carry(&self, request: Request<Streaming<v1::Envelope>>) -> Result<Response<Self::CarryStream>, Status> {
        let (service, peer) = (self.clone(), request.remote_addr());
        let batches = request.into_inner().ready_chunks(BATCH).then(move |batch| {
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
            let mut said = Vec::new();
            for answer in answers {
                said.extend(answer.get().await.into_iter().map(Ok));
            }
            stream::iter(said.into_iter().chain(broken.map(Err)).collect::<Vec<_>>())
        });
        Ok(Response::new(gather(Box::pin(answers.buffered(UNDER_WAY).flatten()), PAUSE)))
    }
}
