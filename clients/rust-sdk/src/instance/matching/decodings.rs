//! Decodes recorded data, and stops a replay whose type rejects or loses what an earlier one accepted.

use std::collections::BTreeSet;

use super::memos::Memos;
use super::renames;
use crate::error::{Error, ErrorKind};
use crate::instance::Instance;
use crate::payload::fields::{IN_VARIANT, Mismatch};
use crate::payload::{Decode, Payload, digest};

const REJECTED: &str = "rejected";
/// The summary of a decoding of which only the success is known.
const UNKNOWN: &str = "unknown";
/// Tells the agent of a trial that a renamed field of this value would go unnoticed.
const UNCHECKED: &str = "unchecked";
/// Ends a summary that covers the fields of variants. Release 0.5 left those out, and only searches a summary for its own ids.
const HAS_VARIANTS: &str = "variants";
/// So many fit into a memo.
const MAX_FIELDS: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source<'a> {
    Input,
    /// Another program has written it, so its first decoding may fail. The text identifies it.
    Foreign(&'a str),
    /// Likewise, for the signal with this number, whose sender does not learn of a failure.
    Signal(&'a str, u64),
    /// The type that wrote it has decoded it.
    Step,
    Checkpoint,
}

#[derive(Default)]
pub(crate) struct Decodings {
    /// The names of the fields that recorded data lacked, and that have taken defaults.
    pub(crate) defaults: BTreeSet<String>,
    /// Set if the role was restored: whether another executable has written the checkpoint.
    pub(crate) is_rebuilt: Option<bool>,
    /// Why the checkpoint's state does not decode. The role may still try another type.
    pub(crate) undecoded_state: Option<String>,
}

/// `what` names the data in a message.
pub(crate) fn decode<T: Decode>(
    instance: &Instance,
    source: Source,
    what: &str,
    payload: &Payload,
) -> Result<T, Error> {
    let decoded = payload.decode::<T>();
    check(instance, source, what, payload, decoded.as_ref().map(|_| T::mismatch(payload)))?;
    if decoded.is_ok() && matches!(source, Source::Input | Source::Foreign(_) | Source::Signal(..)) {
        renames::check::<T>(what, payload);
    }
    decoded
}

fn check(
    instance: &Instance,
    source: Source,
    what: &str,
    payload: &Payload,
    outcome: Result<Mismatch, &Error>,
) -> Result<(), Error> {
    let state = &mut *instance.state();
    let backlog = &state.requests.backlog;
    let id = if let Source::Foreign(id) | Source::Signal(id, _) = source { id } else { what };
    let key = format!("decoded/{:x}/{:x}", digest(id), digest(&payload.data));
    let memo = state.memos.get(&key);
    let is_unsigned = instance.start.ledger.matching.unsigned;
    let first = match source {
        Source::Input => {
            memo.or((state.decodings.is_rebuilt.is_some() || backlog.is_outstanding(0)).then_some(UNKNOWN))
        }
        Source::Foreign(_) | Source::Signal(..) => memo.filter(|_| backlog.is_replayed),
        Source::Step => backlog.is_replayed.then_some(memo.unwrap_or(if is_unsigned { UNKNOWN } else { "" })),
        Source::Checkpoint => (state.decodings.is_rebuilt == Some(true)).then_some(""),
    };
    match (outcome, first.map(str::to_owned).as_deref()) {
        (Ok(_), Some(REJECTED)) => {
            return Err(Error::new(ErrorKind::Payload, "an earlier version of the code has rejected it"));
        }
        (Ok(mismatch), first) => {
            if let Some(first) = first.filter(|first| *first != UNKNOWN) {
                let has_variants = matches!(source, Source::Step | Source::Checkpoint) || first.ends_with(HAS_VARIANTS);
                check_renames(&mut state.memos, what, &mismatch, first, has_variants);
            }
            let summary = summarise(&mismatch);
            if instance.start.trace.trial && first.is_some() && (mismatch.is_partial || summary == UNKNOWN) {
                state.memos.put(UNCHECKED, what.to_owned(), false);
            }
            match source {
                Source::Checkpoint => state.decodings.undecoded_state = None,
                Source::Step if summary.is_empty() || first.is_some() => {}
                _ if summary == UNKNOWN => state.memos.put(&key, summary, source == Source::Input),
                _ => state.memos.put(&key, summary + HAS_VARIANTS, source == Source::Input),
            }
            let names = mismatch.missing.iter().filter_map(|path| path.rsplit(['.', ':']).next());
            state.decodings.defaults.extend(names.map(str::to_owned));
        }
        (Err(error), None) if matches!(source, Source::Foreign(_) | Source::Signal(..)) => {
            if let (Source::Signal(_, number), false) = (source, instance.start.stopping) {
                state.memos.hold_signal(number, &format!("{what} has the wrong type: {error}"));
            }
            state.memos.put(&key, REJECTED.to_owned(), false);
        }
        (Err(_), None | Some(REJECTED)) => {}
        (Err(error), Some(_)) => {
            let remedy = "let the type accept the recorded form, for example with `#[serde(default)]` on a new field";
            let problem = format!("{what} is recorded, but no longer decodes: {error}; {remedy}");
            if source == Source::Checkpoint {
                state.decodings.undecoded_state = Some(problem);
            } else {
                state.memos.stop(&problem);
            }
        }
    }
    state.check_replay()
}

fn id_of(path: &str) -> String {
    format!("{:012x},", digest(path))
}

fn summarise(Mismatch { ignored, missing, .. }: &Mismatch) -> String {
    if ignored.len() + missing.len() > MAX_FIELDS {
        return UNKNOWN.to_owned();
    }
    ignored.iter().chain(missing).map(|path| id_of(path)).collect()
}

fn check_renames(memos: &mut Memos, what: &str, mismatch: &Mismatch, first: &str, has_variants: bool) {
    let Mismatch { ignored, missing, .. } = mismatch;
    let is_new = |path: &&String| !first.contains(&id_of(path)) && (has_variants || !path.contains(IN_VARIANT));
    let Some(fresh) = missing.iter().find(is_new) else { return };
    for lost in ignored.iter().filter(is_new) {
        let problem = format!(
            "{what} loses its recorded field `{lost}`, while `{fresh}` takes a default; if the field was renamed, give it a \
             `#[serde(alias)]`"
        );
        memos.dispute(&format!("{what}/{lost}"), &problem);
    }
}
