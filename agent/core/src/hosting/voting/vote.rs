//! A frame from one copy of a replicated role, in the form in which it is compared with the other copies' frames.

use bytes::Bytes;
use rekindle_model::printable::excerpt;
use rekindle_wire::frames::{FromWorker, ToWorker};

/// A larger body is compared by its digest, so that the transcript does not retain it.
const MAX_RETAINED_BYTES: usize = 1 << 10;
const MAX_SHOWN_BYTES: usize = 200;

#[derive(Clone, Debug)]
pub(super) struct Vote {
    /// Its request numbers are 0, because a copy that resumes from a checkpoint numbers its requests from the start.
    pub(super) header: FromWorker,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Small(Bytes),
    Large { length: usize, digest: blake3::Hash },
}

/// A vote that is not counted yet.
#[derive(Debug)]
pub(super) struct Ballot {
    pub(super) vote: Vote,
    pub(super) body: Bytes,
    /// The copy's own numbers for its requests.
    pub(super) requests: [Option<u64>; 2],
    /// The `log` frames that preceded it.
    pub(super) logs: Vec<FromWorker>,
}

impl Ballot {
    pub(super) fn new(mut header: FromWorker, body: Bytes, logs: Vec<FromWorker>) -> Self {
        let requests = requests_of(&mut header).map(|request| request.map(std::mem::take));
        let content = if body.len() <= MAX_RETAINED_BYTES {
            Content::Small(body.clone())
        } else {
            Content::Large { length: body.len(), digest: blake3::hash(&body) }
        };
        Ballot { vote: Vote { header, content }, body, requests, logs }
    }
}

impl Vote {
    pub(super) fn agrees_with(&self, other: &Vote) -> bool {
        match (&self.header, &other.header) {
            // The text of an exception may contain addresses and process ids.
            (FromWorker::Failed { .. }, FromWorker::Failed { .. }) => true,
            (own, others) => self.content == other.content && (own == others || compared(own) == compared(others)),
        }
    }

    pub(super) fn is_checkpoint(&self) -> bool {
        matches!(self.header, FromWorker::Checkpoint { .. })
    }

    /// Whether it still counts between `cancel` and `cancelled`.
    pub(super) fn survives_cancel(&self) -> bool {
        matches!(
            self.header,
            FromWorker::Cancelled | FromWorker::Failed { .. } | FromWorker::Done { compensations: false, .. }
        )
    }

    /// Completes a sentence whose subject is a copy.
    pub(super) fn describe(&self) -> String {
        let (shown, content) = (|text: &str| excerpt(text, MAX_SHOWN_BYTES), self.content.describe());
        match &self.header {
            FromWorker::Send { to, label, .. } => format!("sent `{}` to `{}` with {content}", shown(label), shown(to)),
            FromWorker::Step { name, .. } => format!("asked for step `{}` with {content}", shown(name)),
            FromWorker::Call { app, .. } => format!("called app `{}` with {content}", shown(app)),
            FromWorker::Output { .. } => format!("emitted the output {content}"),
            FromWorker::Stream { .. } => format!("streamed {content}"),
            FromWorker::Checkpoint { .. } => format!("saved the checkpoint {content}"),
            FromWorker::Done { error: None, .. } => format!("returned {content}"),
            FromWorker::Done { error: Some(error), .. } | FromWorker::Failed { error, .. } => {
                format!("raised {}", shown(error))
            }
            other => format!("requested {}", shown(&serde_json::to_string(other).unwrap_or_default())),
        }
    }
}

impl Content {
    fn describe(&self) -> String {
        let summary = |length: usize, digest: blake3::Hash| format!("<{length} bytes, digest {:.12}>", digest.to_hex());
        match self {
            Content::Small(body) if body.is_empty() => "no value".to_owned(),
            Content::Small(body) => match str::from_utf8(body) {
                Ok(text) if text.len() <= MAX_SHOWN_BYTES => excerpt(text, MAX_RETAINED_BYTES),
                _ => summary(body.len(), blake3::hash(body)),
            },
            Content::Large { length, digest } => summary(*length, *digest),
        }
    }
}

/// The header without the fields that may differ between processes.
fn compared(header: &FromWorker) -> FromWorker {
    let mut header = header.clone();
    match &mut header {
        FromWorker::Step { preview, call, .. } => {
            *preview = None;
            if let Some(call) = call {
                (call.intent, call.request, call.signature) = (String::new(), None, None);
                (call.hidden, call.place, call.ordered) = (None, None, false);
            }
        }
        FromWorker::Compensable { orders, .. } => orders.sort_unstable(),
        FromWorker::Send { place, .. } => *place = None,
        FromWorker::Abandon { interrupted, .. } => *interrupted = false,
        FromWorker::Omitted { error: Some(error), .. } => error.clear(),
        FromWorker::Call { trace, signature, place, .. } => (*trace, *signature, *place) = (None, None, None),
        FromWorker::Listen { signature, place, .. } => (*signature, *place) = (None, None),
        FromWorker::Sleep { signature, .. } => *signature = None,
        _ => {}
    }
    header
}

/// The number by which the session knows a request: it follows from the position of its frame in the transcript.
pub(super) fn request_number(position: u64, index: u64) -> u64 {
    2 * position + index
}

/// The numbers of the requests that a frame makes.
pub(super) fn requests_of(header: &mut FromWorker) -> [Option<&mut u64>; 2] {
    match header {
        FromWorker::Receive { request, .. }
        | FromWorker::Step { request, .. }
        | FromWorker::Sleep { request, .. }
        | FromWorker::Listen { request, .. } => [Some(request), None],
        FromWorker::Call { started, request, .. } => [started.as_mut(), request.as_mut()],
        FromWorker::Hello { .. }
        | FromWorker::Send { .. }
        | FromWorker::Complete { .. }
        | FromWorker::Heartbeat { .. }
        | FromWorker::Late(_)
        | FromWorker::Undid { .. }
        | FromWorker::Withdraw { .. }
        | FromWorker::Abandon { .. }
        | FromWorker::Rejoin { .. }
        | FromWorker::Unreceived { .. }
        | FromWorker::Elapse { .. }
        | FromWorker::Stalled { .. }
        | FromWorker::Omitted { .. }
        | FromWorker::Compensable { .. }
        | FromWorker::Stopped
        | FromWorker::Publish { .. }
        | FromWorker::Label { .. }
        | FromWorker::Reply { .. }
        | FromWorker::DeadLetters { .. }
        | FromWorker::Callback { .. }
        | FromWorker::Expect { .. }
        | FromWorker::Unread { .. }
        | FromWorker::Memo { .. }
        | FromWorker::Drawn(_)
        | FromWorker::Reserved { .. }
        | FromWorker::Straggling { .. }
        | FromWorker::Unfinished { .. }
        | FromWorker::Repeating { .. }
        | FromWorker::Skipped { .. }
        | FromWorker::Output { .. }
        | FromWorker::Stream { .. }
        | FromWorker::Checkpoint { .. }
        | FromWorker::Log { .. }
        | FromWorker::Blocked { .. }
        | FromWorker::Undone { .. }
        | FromWorker::Idle { .. }
        | FromWorker::Done { .. }
        | FromWorker::Failed { .. }
        | FromWorker::Cancelled
        | FromWorker::Aborted => [None, None],
    }
}

/// The request that a frame answers, and the role's clock after it.
pub(super) fn answer_of(header: &mut ToWorker) -> Option<(&mut u64, u64)> {
    match header {
        ToWorker::Message { request, now, .. }
        | ToWorker::Result { request, now, .. }
        | ToWorker::Child { request, now, .. }
        | ToWorker::Signal { request, now, .. }
        | ToWorker::Fired { request, now } => Some((request, *now)),
        ToWorker::Restore { .. }
        | ToWorker::Adopt { .. }
        | ToWorker::Start { .. }
        | ToWorker::Run { .. }
        | ToWorker::Due { .. }
        | ToWorker::Credit { .. }
        | ToWorker::Undo { .. }
        | ToWorker::Forecast { .. }
        | ToWorker::Elapsed { .. }
        | ToWorker::Reserve { .. }
        | ToWorker::Unreserve { .. }
        | ToWorker::Stopping { .. }
        | ToWorker::Reclaim { .. }
        | ToWorker::Recorded { .. }
        | ToWorker::Stop { .. }
        | ToWorker::Cancel { .. }
        | ToWorker::Compensate { .. }
        | ToWorker::Abort { .. } => None,
    }
}
