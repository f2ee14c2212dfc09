//! Defines the first and the last frame (`attach` and `close`) on an attached worker's connection. Both agents and the nodes that relay to
//! them handle these.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use crate::owner::OWNER_ONLY;
use crate::secret::{Credential, SECRET_HEADER, TOKEN_HEADER, mark_uncertified};
use crate::server::incoming::ConnectionInfo;

/// A worker's connection begins with this byte, and neither HTTP nor TLS does.
pub const FIRST_BYTE: u8 = 0;
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a worker may take to read `close`.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const ATTACH_BYTES: usize = 64 << 10;
const PREFIX_BYTES: usize = 16;

/// The first frame. It has no `Debug`, because it holds credentials.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attach {
    #[serde(rename = "type")]
    kind: String,
    pub protocol: u32,
    pub agent: String,
    pub app: String,
    pub version: String,
    pub roles: BTreeSet<String>,
    pub registration: String,
    pub name: String,
    /// Identifies the process across its connections. Empty if its attempts end with each connection.
    pub process: String,
    pub origin: Option<Origin>,
    pub max_steps: Option<NonZeroUsize>,
    /// As in the `hello` of a hosted worker.
    pub editions: BTreeMap<String, u32>,
    authorization: Option<String>,
    secrets: Vec<String>,
    /// The worker has connected over TLS without a certificate, to this process or to a node that relays for it.
    pub uncertified: bool,
}

/// How a Linux kernel knows the worker's process.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    pub boot: String,
    pub namespace: String,
    pub pid: u32,
    pub started: String,
}

impl Attach {
    /// The frame with which the holder of a credential attaches to an agent. The caller adds what the worker serves.
    pub fn new(protocol: u32, agent: &str, credential: &Credential) -> Self {
        let mut call = tonic::Request::new(());
        credential.sign(&mut call);
        let values = |name: &'static str| -> Vec<String> {
            call.metadata().get_all(name).iter().filter_map(|value| value.to_str().ok()).map(str::to_owned).collect()
        };
        let (authorization, secrets) = (values(TOKEN_HEADER).pop(), values(SECRET_HEADER));
        Attach {
            kind: "attach".to_owned(),
            protocol,
            agent: agent.to_owned(),
            authorization,
            secrets,
            ..Attach::default()
        }
    }

    /// Reads exactly this frame. A connection of a simulated network has no `info`.
    pub async fn read(io: &mut (impl AsyncRead + Unpin), info: Option<&ConnectionInfo>) -> Result<Self, Close> {
        let header = timeout(ATTACH_TIMEOUT, read_header(io)).await;
        let header =
            header.map_err(|_| Close::new(Code::Expired, format!("sent no `attach` in {ATTACH_TIMEOUT:?}")))?;
        let invalid = |why: String| Close::new(Code::Invalid, format!("did not begin with a valid `attach`: {why}"));
        let header = header.map_err(|error| invalid(error.to_string()))?;
        // The parser's own message could quote a credential.
        let attach: Attach = serde_json::from_slice(&header)
            .map_err(|error| invalid(format!("the header is malformed at column {}", error.column())))?;
        if attach.kind != "attach" {
            return Err(invalid("the frame has another type".to_owned()));
        }
        if info.is_some_and(|info| info.is_foreign) {
            return Err(Close::new(Code::Unauthenticated, format!("is refused: {OWNER_ONLY}")));
        }
        Ok(Attach { uncertified: attach.uncertified || info.is_some_and(|info| info.is_uncertified), ..attach })
    }

    /// Its credentials, as a call would carry them.
    pub fn headers(&self) -> HeaderMap {
        let token = self.authorization.iter().map(|token| (TOKEN_HEADER, token));
        let mut headers = HeaderMap::new();
        for (name, value) in token.chain(self.secrets.iter().map(|secret| (SECRET_HEADER, secret))) {
            headers.append(name, HeaderValue::from_str(value).unwrap_or(HeaderValue::from_static("")));
        }
        if self.uncertified {
            mark_uncertified(&mut headers);
        }
        headers
    }
}

async fn read_header(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut prefix = [0; PREFIX_BYTES];
    io.read_exact(&mut prefix).await?;
    let mut prefix = &prefix[..];
    let (0, length @ ..=ATTACH_BYTES, 0) = (prefix.get_u64(), prefix.get_u32() as usize, prefix.get_u32()) else {
        return Err(io::Error::other(format!("it has instance 0, no body and at most {ATTACH_BYTES} bytes")));
    };
    // The buffer grows only with the bytes that arrive, because the peer is not authenticated yet.
    let mut header = Vec::new();
    io.take(length as u64).read_to_end(&mut header).await?;
    Ok(header)
}

/// A frame for instance 0 without a body.
pub fn encode(header: &impl Serialize) -> Vec<u8> {
    let header = serde_json::to_vec(header).unwrap_or_default();
    let mut frame = Vec::with_capacity(PREFIX_BYTES + header.len());
    frame.put_u64(0);
    frame.put_u64((header.len() as u64) << 32);
    frame.extend(header);
    frame
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Code {
    Drained,
    Unauthenticated,
    Forbidden,
    Invalid,
    Unregistered,
    Unavailable,
    Expired,
    Stopped,
    Malformed,
    Overloaded,
}

/// Why a connection ends.
#[derive(Clone, Debug)]
pub struct Close {
    pub code: Code,
    /// Completes the sentence "the worker …".
    pub cause: String,
}

impl Close {
    pub fn new(code: Code, cause: impl Into<String>) -> Self {
        Close { code, cause: cause.into() }
    }

    /// `problem` is that of an invalid [`CallCredential`](crate::secret::CallCredential).
    pub fn unauthenticated(problem: &str) -> Self {
        let hint = "hint: give it a token from `rekindle cluster token create --serve APP` in REKINDLE_TOKEN_FILE";
        Close::new(
            Code::Unauthenticated,
            format!(
                "has {problem}
{hint}"
            ),
        )
    }

    /// Sends the last frame, if the worker still reads.
    pub async fn send(&self, mut io: impl AsyncRead + AsyncWrite + Unpin) {
        let message = format!("the worker {}", self.cause);
        let frame = encode(&serde_json::json!({"type": "close", "code": self.code, "message": message}));
        let closing = async {
            io.write_all(&frame).await?;
            io.shutdown().await?;
            // Unread input would reset the connection, and the worker could lose the frame.
            tokio::io::copy(&mut io, &mut tokio::io::sink()).await
        };
        drop(timeout(CLOSE_TIMEOUT, closing).await);
    }
}
