//! Encodes and decodes a checkpoint: the length of a JSON index (4 bytes, big-endian), the index, and the payloads that it lists.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::compensations::{Compensation, Completed, Registry, UNDO, take_undo};
use super::progress::Position;
use super::{Instance, State};
use crate::error::{Error, ErrorKind};
use crate::payload::{Encode, Payload, VALUE_BYTES};

const CONTENT_TYPE: &str = "application/vnd.rekindle.rust-checkpoint";

pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    pub(crate) state: Payload,
    pub(crate) compensations: Vec<Compensation>,
}

/// The content type and length of a payload.
type Entry = (String, usize);

#[derive(Serialize, Deserialize)]
struct Index {
    position: Position,
    state: Entry,
    /// The step, the name of the function, and the step's result.
    compensations: Vec<(Completed, String, Entry)>,
}

/// A checkpoint that waits until the role makes a call or blocks.
///
/// A role that resumes from it takes what it draws until then for its prologue, if that line has drawn only before the first
/// checkpoint. So the checkpoint has to know which of those lines turn out to be in the loop.
pub(crate) struct Unsent {
    position: Position,
    state: Payload,
    pub(crate) payload: Payload,
}

impl Unsent {
    pub(crate) fn new(instance: &Instance, own: &State, position: Position, state: Payload) -> Result<Self, Error> {
        let mut payload = encode(position.clone(), &state, &own.compensations, &instance.registry)?;
        if instance.start.undo.is_some() && !own.compensations.is_empty() {
            payload.content_type += UNDO;
        }
        Ok(Unsent { position, state, payload })
    }

    pub(super) fn finish(self, instance: &Instance, own: &State) -> Payload {
        let Unsent { position, state, payload } = self;
        let corrected = own.requests.progress.correct(position, own.setup.save());
        corrected.and_then(|it| Unsent::new(instance, own, it, state).ok()).map_or(payload, |it| it.payload)
    }
}

fn encode(
    position: Position,
    state: &Payload,
    compensations: &[Compensation],
    registry: &Registry,
) -> Result<Payload, Error> {
    let entry = |payload: &Payload| (payload.content_type.clone(), payload.data.len());
    let listed = compensations.iter().map(|it| Ok((it.step.clone(), registry.name(it)?, entry(&it.result))));
    let index =
        Index { position, state: entry(state), compensations: listed.collect::<Result<_, Error>>()? }.encode()?;
    let mut data = Vec::new();
    data.put_u32(index.data.len().try_into().unwrap_or(u32::MAX));
    for payload in [&index, state].into_iter().chain(compensations.iter().map(|it| &it.result)) {
        data.put_slice(&payload.data);
    }
    Payload { content_type: CONTENT_TYPE.to_owned(), data: data.into() }.within(VALUE_BYTES, "the checkpoint")
}

pub(crate) fn decode(mut payload: Payload, registry: &Registry) -> Result<Checkpoint, Error> {
    take_undo(&mut payload);
    let Payload { content_type, mut data } = payload;
    let foreign = || Error::new(ErrorKind::Payload, "the checkpoint was not written by the Rust SDK");
    let index_bytes = data.try_get_u32().ok().filter(|_| content_type == CONTENT_TYPE).ok_or_else(foreign)?;
    let mut take = |length: usize| -> Result<Bytes, Error> {
        (length <= data.len()).then(|| data.split_to(length)).ok_or_else(foreign)
    };
    let index: Index = serde_json::from_slice(&take(index_bytes as usize)?).map_err(|_| foreign())?;
    let mut payload = |(content_type, length): Entry| take(length).map(|data| Payload { content_type, data });
    let state = payload(index.state)?;
    let compensations = index.compensations.into_iter().map(|(step, function, result)| {
        Ok(Compensation { step, result: payload(result)?, undo: registry.function(&function)? })
    });
    Ok(Checkpoint { position: index.position, state, compensations: compensations.collect::<Result<_, Error>>()? })
}
