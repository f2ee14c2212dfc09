//! Unauthenticated peers at either end of a channel: their messages are rejected, and the session continues.

use std::pin::Pin;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use rekindle_proto::v1;
use rekindle_proto::v1::channels_client::ChannelsClient;
use rekindle_proto::v1::channels_server::{Channels, ChannelsServer};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::effect::Goal;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::channels::{MESSAGES, SINK, SOURCE, stream as numbers};
use crate::host::{A, B, Host, finished, gate, open_gate, order, run};
use crate::leader::Leader;
use crate::logs;
use crate::plan::{GENERATION, session_id};

const LEASE: Duration = Duration::from_secs(30);

/// The next message that `A` would send to `B`, with a different payload.
fn next_message(seal: Vec<u8>) -> v1::Envelope {
    v1::Envelope {
        border: 0,
        session: session_id().0,
        generation: GENERATION.0,
        from: 0,
        to: 1,
        incarnation: 1,
        index: 1,
        label: "m".to_owned(),
        payload: "1000".into(),
        seal,
    }
}

#[tokio::test]
async fn a_forged_message_is_rejected_and_the_session_continues() {
    logs::listen();
    let leader = Leader::start(1, LEASE).await;
    let west = Host::start(&leader, "west").await;
    let east = Host::with("east", &[&leader.address], west.folder.clone(), |_| {}).await;
    gate(west.folder.path(), "gate");
    let gated = SOURCE.replace("read start", "read start; read go < gate");
    let mut plan = west.plan(numbers(), Mode::Restart, &[("west", &west), ("east", &east)], &[&gated, SINK]);
    run(&leader, &["west", "east"], &mut plan).await;

    for seal in [vec![], vec![0; 32], vec![5; 32]] {
        let mut stranger = ChannelsClient::connect(format!("http://{}", east.address)).await.unwrap();
        // The rejection may arrive as the call's status or on its stream.
        let forged = stream::iter([next_message(seal)]).chain(stream::pending());
        let refusal = match stranger.carry(forged).await {
            Ok(answers) => answers.into_inner().message().await.unwrap_err(),
            Err(status) => status,
        };
        assert_eq!(refusal.code(), Code::Unauthenticated);
        assert!(refusal.message().contains("not authenticated with the secret of session `s1`"), "{refusal}");
    }
    assert_eq!(logs::lines("rejected a message:").len(), 1, "one line says it all");

    open_gate(west.folder.path(), "gate").await;
    // `B` only finishes if it received each of `A`'s numbers exactly once, and no others.
    assert_eq!((finished(&leader, A).await, finished(&leader, B).await), (MESSAGES + 1, MESSAGES + 1));
    assert_eq!(leader.untaken(), []);
}

/// Acknowledges every message, and claims to hold all the others too.
struct UnauthenticatedPeer;

impl Channels for UnauthenticatedPeer {
    type HandOverStream = futures::stream::Empty<Result<v1::Envelope, Status>>;

    async fn hand_over(&self, _: Request<v1::HandOverRequest>) -> Result<Response<Self::HandOverStream>, Status> {
        Ok(Response::new(futures::stream::empty()))
    }

    type CarryStream = Pin<Box<dyn Stream<Item = Result<v1::Acknowledgement, Status>> + Send>>;

    async fn carry(&self, request: Request<Streaming<v1::Envelope>>) -> Result<Response<Self::CarryStream>, Status> {
        let answers = request.into_inner().map(|message| {
            let v1::Envelope { session, from, to, incarnation, generation, seal, .. } = message?;
            let held = MESSAGES + 1;
            Ok(v1::Acknowledgement { session, generation, from, to, incarnation, held, seal, ..Default::default() })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

#[tokio::test]
async fn an_impostor_at_an_agents_old_address_cannot_make_messages_vanish() {
    logs::listen();
    let leader = Leader::start(1, LEASE).await;
    let west = Host::start(&leader, "west").await;
    let east = Host::with("east", &[&leader.address], west.folder.clone(), |_| {}).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tonic::transport::Server::builder().add_service(ChannelsServer::new(UnauthenticatedPeer));
    let server = tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));

    let mut plan = west.plan(numbers(), Mode::Restart, &[("west", &west), ("east", &east)], &[SOURCE, SINK]);
    plan.places[1].address.clone_from(&address);
    run(&leader, &["west", "east"], &mut plan).await;
    logs::line("acknowledgements are ignored").await;

    plan.places[1].address.clone_from(&east.address);
    let go = plan.next(Goal::Run);
    order(&leader, &["west", "east"], &go).await;
    assert_eq!((finished(&leader, A).await, finished(&leader, B).await), (MESSAGES + 1, MESSAGES + 1));
    server.abort();
}
