//! Serves nodes and clients on one port, with separate threads for each.
//!
//! Connections are classified by their first bytes (after the TLS handshake, if any). HTTP/2 starts with the client's
//! settings, in which a node sets the maximum header list size to [`NODE_HEADER_LIST_SIZE`]. This marker grants
//! nothing: an impostor's requests are still rejected, and its connection is evicted when slots run out.

use std::time::Duration;
use std::{error, io};

use bytes::Buf;
use futures::{Stream, StreamExt};
use rekindle_net::attachment;
use rekindle_net::backoff::Backoff;
use rekindle_net::transport::{AcceptedStream, PrefixedStream, Transport};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected;

/// The setting that marks a connection between nodes.
pub(crate) const NODE_HEADER_LIST_SIZE: u32 = 0x5252;
/// Capacity of the queue of accepted connections that await a server.
const ACCEPT_QUEUE_CAPACITY: usize = 128;
/// How long a new connection may take to send its HTTP/2 settings.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// The HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME_TYPE: u8 = 4;
/// Size limit of the settings frame; more than all defined HTTP/2 settings need.
const MAX_SETTINGS_BYTES: usize = 6 * 64;
const MAX_HEADER_LIST_SIZE: u16 = 6;

/// An accepted connection whose first bytes have been inspected.
type Classified<IO> = PrefixedStream<AcceptedStream<IO>>;

/// The classified connections for one server.
pub(crate) type Incoming<IO> = mpsc::Receiver<io::Result<Classified<IO>>>;

/// Incoming connections, split into those of nodes, clients and attached workers.
pub(crate) struct SplitIncoming<IO> {
    pub(crate) nodes: Incoming<IO>,
    pub(crate) clients: Incoming<IO>,
    pub(crate) workers: Incoming<IO>,
}

/// Classifies connections until `stop` is cancelled or `incoming` ends. Spawns its tasks on the current runtime.
pub(crate) fn sort<IO, E>(
    incoming: impl Stream<Item = Result<IO, E>> + Send + 'static,
    transport: Transport,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> SplitIncoming<IO>
where
    IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<Box<dyn error::Error + Send + Sync>> + Send + 'static,
{
    let (to_nodes, nodes) = mpsc::channel(ACCEPT_QUEUE_CAPACITY);
    let (to_clients, clients) = mpsc::channel(ACCEPT_QUEUE_CAPACITY);
    let (to_workers, workers) = mpsc::channel(ACCEPT_QUEUE_CAPACITY);
    let each = tasks.clone();
    let over = stop.clone();
    let accept = async move {
        let mut incoming = Box::pin(incoming);
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        while let Some(next) = incoming.next().await {
            let io = match next {
                Ok(io) => io,
                Err(error) => {
                    // The server decides how to handle a listener error.
                    if to_clients.send(Err(io::Error::other(error))).await.is_err() {
                        return;
                    }
                    // Most likely out of file descriptors; retrying at once would spin until one is free.
                    sleep(backoff.next_wait()).await;
                    continue;
                }
            };
            backoff.reset();
            let (to_nodes, to_clients, to_workers) = (to_nodes.clone(), to_clients.clone(), to_workers.clone());
            let transport = transport.clone();
            let opening = async move {
                let Some(io) = transport.accept(io).await else { return };
                // Drop a connection that closes early or sends nothing.
                let Ok(Ok((purpose, opened))) = timeout(PREFACE_TIMEOUT, open(io)).await else { return };
                let queue = match purpose {
                    Purpose::Nodes => to_nodes,
                    Purpose::Clients => to_clients,
                    Purpose::Workers => to_workers,
                };
                // Fails only if the server has stopped.
                let _ = queue.send(Ok(opened)).await;
            };
            each.spawn(over.clone().run_until_cancelled_owned(opening));
        }
    };
    tasks.spawn(stop.run_until_cancelled_owned(accept));
    SplitIncoming { nodes, clients, workers }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Nodes,
    Clients,
    Workers,
}

async fn open<IO: AsyncRead + Unpin>(mut io: IO) -> io::Result<(Purpose, PrefixedStream<IO>)> {
    let mut read = Vec::with_capacity(PREFACE.len() + FRAME_HEADER_BYTES + MAX_SETTINGS_BYTES);
    let purpose = loop {
        if let Some(purpose) = purpose(&read) {
            break purpose;
        }
        if io.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    Ok((purpose, PrefixedStream::new(read.into(), io)))
}

/// Classifies a connection by its first bytes; `None` until its settings are complete. An unknown protocol goes
/// to the client server, which can respond to it.
fn purpose(read: &[u8]) -> Option<Purpose> {
    if read.first() == Some(&attachment::FIRST_BYTE) {
        return Some(Purpose::Workers);
    }
    let common = read.len().min(PREFACE.len());
    if read[..common] != PREFACE[..common] {
        return Some(Purpose::Clients);
    }
    let frame = read.get(PREFACE.len()..)?;
    let header = frame.get(..FRAME_HEADER_BYTES)?;
    let length = usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
    if header[3] != SETTINGS_FRAME_TYPE || length > MAX_SETTINGS_BYTES {
        return Some(Purpose::Clients);
    }
    let settings = frame.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + length)?;
    let is_node = settings
        .as_chunks::<6>()
        .0
        .iter()
        .map(|setting| &setting[..])
        .any(|mut setting| setting.get_u16() == MAX_HEADER_LIST_SIZE && setting.get_u32() == NODE_HEADER_LIST_SIZE);
    Some(if is_node { Purpose::Nodes } else { Purpose::Clients })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beginning(settings: &[(u16, u32)]) -> Vec<u8> {
        let length = u8::try_from(settings.len() * 6).expect("few settings");
        let mut bytes = [PREFACE, &[0, 0, length, SETTINGS_FRAME_TYPE, 0, 0, 0, 0, 0]].concat();
        for (name, value) in settings {
            bytes.extend(name.to_be_bytes());
            bytes.extend(value.to_be_bytes());
        }
        bytes
    }

    #[test]
    fn a_connection_is_classified_by_its_settings() {
        let node = beginning(&[(2, 0), (MAX_HEADER_LIST_SIZE, NODE_HEADER_LIST_SIZE)]);
        assert_eq!(purpose(&node), Some(Purpose::Nodes));
        assert_eq!(purpose(&beginning(&[(2, 0), (MAX_HEADER_LIST_SIZE, 16_384)])), Some(Purpose::Clients));
        assert_eq!(purpose(&beginning(&[(4, NODE_HEADER_LIST_SIZE)])), Some(Purpose::Clients));
        assert_eq!(purpose(&beginning(&[])), Some(Purpose::Clients));
        for end in 0..node.len() {
            assert_eq!(purpose(&node[..end]), None, "{end} bytes do not say it yet");
        }
    }

    #[test]
    fn other_protocols_go_to_the_client_server() {
        assert_eq!(purpose(b"GET / HTTP/1.1"), Some(Purpose::Clients));
        let mut other = beginning(&[]);
        other[PREFACE.len() + 3] = 0;
        assert_eq!(purpose(&other), Some(Purpose::Clients));
        let mut long = beginning(&[]);
        long[PREFACE.len()] = 0xff;
        assert_eq!(purpose(&long), Some(Purpose::Clients), "it is not read to its end");
    }

    #[tokio::test]
    async fn classification_consumes_no_bytes() {
        let (mut client, server) = tokio::io::duplex(7);
        let sent = [beginning(&[(MAX_HEADER_LIST_SIZE, NODE_HEADER_LIST_SIZE)]), b"and more".to_vec()].concat();
        let expected = sent.clone();
        let write = tokio::spawn(async move {
            tokio::io::AsyncWriteExt::write_all(&mut client, &sent).await.expect("written");
        });
        let (purpose, mut opened) = open(server).await.expect("opened");
        assert_eq!(purpose, Purpose::Nodes);
        let mut read = Vec::new();
        opened.read_to_end(&mut read).await.expect("read");
        assert_eq!(read, expected);
        write.await.expect("no panic");
    }
}
