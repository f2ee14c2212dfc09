//! Holds a worker's request for a step, a child session, a signal or a timer while the agent looks for its record in the journal.

use rekindle_model::interactions::signature::{Argument, Signature};
use rekindle_model::printable::excerpt;
use rekindle_model::session::timeline::preview;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{CallInfo, FromWorker};

use crate::journal::{Violation, digest};

const PREVIEW_BYTES: usize = 256;

/// The part of a key that the calls of one name and round share, and the call's count among them.
pub(super) fn split_key(key: &str) -> (&str, u64) {
    key.rsplit_once('/').and_then(|(group, count)| Some((group, count.parse::<u32>().ok()?.into()))).unwrap_or((key, 0))
}

/// The kind of call in a key, such as `step`, and the call's name. The SDKs put those between the round and the count.
pub(super) fn split_name(key: &str) -> (&str, &str) {
    let group = split_key(key).0;
    let rest = group.split_once('/').map_or(group, |(_, rest)| rest);
    rest.split_once('/').unwrap_or(("", rest))
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) header: FromWorker,
    pub(crate) body: Payload,
    /// Its key in the journal, if that is not the one that the worker has sent.
    pub(crate) assigned: Option<String>,
    /// If it is held, the position up to which records were due when it arrived.
    pub(super) horizon: u64,
}

impl Request {
    /// Checks the frame's signature, and fills in the parts that the agent provides.
    pub(super) fn new(mut header: FromWorker, body: Payload, build: Option<u64>) -> Result<Self, Violation> {
        let (slot, app) = match &mut header {
            FromWorker::Step { call: Some(call), .. } => (&mut call.signature, None),
            FromWorker::Call { signature, app, .. } => (signature, Some(app)),
            FromWorker::Listen { signature, .. } | FromWorker::Sleep { signature, .. } => (signature, None),
            _ => (&mut None, None),
        };
        if let Some(signature) = slot {
            signature.check().map_err(Violation::Frame)?;
            signature.build = build;
            signature.accepted.clear();
            signature.reported.clear();
            signature.is_distinct = false;
            let app = app.map(|app| digest(&Payload::json(app.clone())));
            signature.arguments.extend(app.map(|app| Argument("workflow".to_owned(), app, false)));
        }
        Ok(Request { header, body, assigned: None, horizon: 0 })
    }

    /// Empty for a frame that is not matched. Retries and compensations already have the key of their step.
    pub(super) fn key(&self) -> &str {
        match &self.header {
            FromWorker::Step { key, attempt: 1, compensates: None, .. } => key.strip_suffix("/1").unwrap_or(key),
            FromWorker::Call { key, .. } | FromWorker::Listen { key, .. } | FromWorker::Sleep { key, .. } => key,
            _ => "",
        }
    }

    pub(super) fn group(&self) -> &str {
        split_key(self.key()).0
    }

    pub(super) fn step(&self) -> Option<&CallInfo> {
        if let FromWorker::Step { call, .. } = &self.header { call.as_deref() } else { None }
    }

    /// An optional step has none, because the journal may lack its record and hold an equal later one.
    pub(super) fn signature(&self) -> Option<&Signature> {
        match &self.header {
            FromWorker::Call { signature, .. }
            | FromWorker::Listen { signature, .. }
            | FromWorker::Sleep { signature, .. } => signature.as_deref(),
            _ => self.step().filter(|it| !it.optional)?.signature.as_deref(),
        }
    }

    pub(super) fn is_wait(&self) -> bool {
        matches!(self.header, FromWorker::Listen { .. })
    }

    pub(super) fn is_timer(&self) -> bool {
        matches!(self.header, FromWorker::Sleep { .. })
    }

    /// Whether it is a wait without a subject, which has no arguments to compare.
    pub(super) fn is_plain_wait(&self) -> bool {
        matches!(self.header, FromWorker::Listen { exclusive: false, .. })
    }

    /// Its line in the app's code.
    pub(super) fn place(&self) -> Option<String> {
        let place = match &self.header {
            FromWorker::Call { place, .. } | FromWorker::Listen { place, .. } => place,
            _ => &self.step()?.place,
        };
        place.as_deref().map(|place| excerpt(place, PREVIEW_BYTES))
    }

    /// Whether it may have waited for a permit, and so have no record although it was made.
    pub(super) fn is_limited(&self) -> bool {
        matches!(self.header, FromWorker::Step { limit: Some(_), .. })
    }

    /// Its arguments, for display.
    pub(super) fn preview(&self) -> Option<String> {
        match &self.header {
            FromWorker::Step { preview, .. } => preview.clone(),
            FromWorker::Call { app, .. } => Some(format!("{app}, {}", preview(&self.body, PREVIEW_BYTES))),
            _ => Some(preview(&self.body, PREVIEW_BYTES)),
        }
    }

    pub(super) fn assign(&mut self, assigned: String) {
        match &mut self.header {
            FromWorker::Step { key, .. } => *key = format!("{assigned}/1"),
            FromWorker::Call { key, name, .. } => {
                // The worker has derived the child's id from its own count, so another child has that id.
                *name = format!("{name}~{}", split_key(&assigned).1);
                key.clone_from(&assigned);
            }
            FromWorker::Listen { key, .. } => key.clone_from(&assigned),
            _ => {}
        }
        self.assigned = Some(assigned);
    }
}
