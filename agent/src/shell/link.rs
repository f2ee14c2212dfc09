//! Maintains the agent's streams to the leader: one for directives and reports, and one for large values. They go to the same node as the
//! link that holds the lease.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_net::backoff::Backoff;
use rekindle_proto::batches::{self, Assembler};
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::Route;
use super::actor::Input;
use super::blobs::store::Store;
use super::trials::{Trials, Workplace};

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BATCH_MESSAGES: usize = 256;

pub(super) async fn sessions(workplace: Workplace, routes: watch::Receiver<Route>, inputs: mpsc::Sender<Input>) {
    follow(routes, |route| serve(&workplace, route, &inputs)).await;
}

pub(super) async fn values(store: Arc<Store>, routes: watch::Receiver<Route>) {
    follow(routes, |route| store.serve(route)).await;
}

async fn follow<F: Future<Output = Result<(), Status>>>(
    mut routes: watch::Receiver<Route>,
    serve: impl Fn(Route) -> F,
) {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let route = routes.borrow_and_update().clone();
        let stream = serve(route);
        let attempt = async {
            if let Err(status) = stream.await {
                tracing::debug!(status = status.message(), "a stream for applications has ended");
            }
            tokio::time::sleep(backoff.next_wait()).await;
        };
        tokio::select! {
            () = attempt => {}
            Ok(()) = routes.changed() => backoff.reset(),
        }
    }
}

async fn serve(workplace: &Workplace, route: Route, inputs: &mpsc::Sender<Input>) -> Result<(), Status> {
    let (leader, outgoing) = mpsc::unbounded_channel();
    drop(leader.send(ToLeader::Hello(workplace.host.clone())));
    let mut trials = Trials::new(workplace, leader.clone());
    let outgoing = UnboundedReceiverStream::new(outgoing).ready_chunks(MAX_BATCH_MESSAGES);
    let outgoing = outgoing.flat_map(|messages| futures::stream::iter(batches::split(&messages)));
    let mut client = AppHostsClient::with_interceptor(route.channel, route.credential);
    let mut incoming = client.host(outgoing).await?.into_inner();
    let stopped = |_| Status::cancelled("the agent is stopping");
    workplace.roster.follow(leader.clone());
    inputs.send(Input::Connected(leader)).await.map_err(stopped)?;
    let mut assembler = Assembler::default();
    while let Some(piece) = incoming.message().await? {
        if let Some(directives) = assembler.add(&piece)? {
            let mut for_engine = Vec::new();
            for directive in directives {
                match directive {
                    ToAgent::Worker(connection, answer) => workplace.roster.answer(connection, answer),
                    directive => for_engine.extend(trials.intercept(directive)),
                }
            }
            inputs.send(Input::Directives(for_engine)).await.map_err(stopped)?;
        }
    }
    Ok(())
}
