//! The stream that carries directives and reports of application sessions. It follows the link that holds the lease.

use std::time::Duration;

use futures::StreamExt;
use rekindle_net::backoff::Backoff;
use rekindle_proto::batches::{self, Assembler};
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use rekindle_statemachine::apps::command::Host;
use rekindle_statemachine::apps::directive::ToLeader;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::Route;
use super::actor::Input;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// Messages in one batch.
const BATCH: usize = 256;

pub(super) async fn follow(host: Host, mut routes: watch::Receiver<Route>, inputs: mpsc::Sender<Input>) {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let route = routes.borrow_and_update().clone();
        let attempt = async {
            if let Err(status) = serve(&host, route, &inputs).await {
                tracing::debug!(status = status.message(), "the stream for applications has ended");
            }
            tokio::time::sleep(backoff.next_wait()).await;
        };
        tokio::select! {
            () = attempt => {}
            Ok(()) = routes.changed() => backoff.reset(),
        }
    }
}

async fn serve(host: &Host, route: Route, inputs: &mpsc::Sender<Input>) -> Result<(), Status> {
    let (leader, outgoing) = mpsc::unbounded_channel();
    drop(leader.send(ToLeader::Hello(host.clone())));
    let outgoing = UnboundedReceiverStream::new(outgoing).ready_chunks(BATCH);
    let outgoing = outgoing.flat_map(|messages| futures::stream::iter(batches::split(&messages)));
    let mut client = AppHostsClient::with_interceptor(route.channel, route.credential);
    let mut incoming = client.host(outgoing).await?.into_inner();
    let stopped = |_| Status::cancelled("the agent is stopping");
    inputs.send(Input::Connected(leader)).await.map_err(stopped)?;
    let mut assembler = Assembler::default();
    while let Some(piece) = incoming.message().await? {
        if let Some(directives) = assembler.add(&piece)? {
            inputs.send(Input::Directives(directives)).await.map_err(stopped)?;
        }
    }
    Ok(())
}
