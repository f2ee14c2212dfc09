//! Opens a connection to an agent, and exchanges its first frames.

use std::io;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::tls::Tls;
use crate::frames::{self, Attached, BUFFER_BYTES, Close, FromAgent};
use crate::grants::lease::{self, Lease};
use crate::payload::Payload;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) type Reader = BufReader<Box<dyn AsyncRead + Send + Unpin>>;
pub(super) type Writer = BufWriter<Box<dyn AsyncWrite + Send + Unpin>>;

/// A connection that an agent has accepted.
pub(super) struct Admission {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    pub(super) attached: Attached,
    pub(super) lease: Lease,
}

/// The inner error is the server's refusal.
pub(super) async fn dial(address: &str, tls: Option<&Tls>, attach: &Value) -> io::Result<Result<Admission, Close>> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    let (reader, writer) = match tls {
        Some(tls) => split(timeout(ATTACH_TIMEOUT, tls.wrap(address, stream)).await??),
        None => split(stream),
    };
    timeout(ATTACH_TIMEOUT, greet(reader, writer, attach)).await?
}

fn split(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> (Reader, Writer) {
    let (reader, writer) = tokio::io::split(stream);
    (Reader::with_capacity(BUFFER_BYTES, Box::new(reader)), Writer::with_capacity(BUFFER_BYTES, Box::new(writer)))
}

async fn greet(mut reader: Reader, mut writer: Writer, attach: &Value) -> io::Result<Result<Admission, Close>> {
    let requested = lease::now();
    frames::write(&mut writer, 0, attach, Payload::default()).await?;
    writer.flush().await?;
    match frames::read(&mut reader).await.map(|frame| frame.map(|frame| frame.kind)) {
        Ok(Some(FromAgent::Attached(attached))) => {
            Ok(Ok(Admission { reader, writer, lease: Lease::new(attached.lease_ms, requested), attached }))
        }
        Ok(Some(FromAgent::Close(close))) => Ok(Err(close)),
        Ok(None) => Err(io::Error::other("the server closed the connection")),
        Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
        _ => Err(io::Error::other("the server does not accept attached workers")),
    }
}
