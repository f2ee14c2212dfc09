//! Keeps copies of a session from before its last checkpoints, so that earlier rounds can be repaired or forked.
//!
//! From feature level 10 on, an app without `keep_checkpoints` keeps each role's last round, if the copy is small and refers to no blob.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::encoding::bytes;
use rekindle_model::interactions::shown::Overwritten;
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::{Change, Cut};
use rekindle_model::session::Session;
use rekindle_model::session::lineage::EarlierCopy;
use rekindle_model::session::saved::Saved;
use rekindle_model::values::blobs::REFERENCE;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

/// Called before the record is applied.
pub(crate) fn note_record(session: &mut Session, spec: &RevisionSpec, record: &Record) {
    match record {
        Record::Checkpoint { .. } if keeps_none(session, spec) => session.past.earlier.clear(),
        Record::Checkpoint { role, .. } if has_events(session, *role) => {
            keep(session, spec, *role);
            match spec.kept_checkpoints {
                0 => trim(&mut session.past.earlier, 1, limits::DEFAULT_COPIES_BYTES),
                count => trim(&mut session.past.earlier, count, limits::SAVED_BYTES),
            }
        }
        Record::Rollback(change) => {
            if let Change::Cut { rollback, .. } = &**change {
                session.past.earlier.iter_mut().for_each(|copy| note_cuts(copy, &rollback.cuts));
            }
        }
        _ => {}
    }
}

fn keeps_none(session: &Session, spec: &RevisionSpec) -> bool {
    spec.kept_checkpoints == 0 && (spec.keeps_no_checkpoints || !session.placement.rules().repairs)
}

fn has_events(session: &Session, role: RoleId) -> bool {
    !session.past.roles[role.index()].journal.events.is_empty()
}

fn note_cuts(copy: &mut EarlierCopy, cuts: &[Cut]) {
    for cut in cuts.iter().filter(|cut| copy.ends.get(cut.role.index()).is_some_and(|end| cut.to <= *end)) {
        let position = copy.cuts.entry(cut.role).or_insert(cut.to);
        *position = cut.to.min(*position);
        copy.overwritten.revert(cut.role, cut.to);
    }
}

fn keep(session: &mut Session, spec: &RevisionSpec, role: RoleId) {
    let ends: Vec<u64> = session.past.roles.iter().map(|role| role.journal.end()).collect();
    // Checkpoints that are stored together share a copy, because the journals are not consistent between them.
    if let Some(last) = session.past.earlier.last_mut().filter(|last| last.ends == ends && last.cuts.is_empty()) {
        last.roles.insert(role);
        return;
    }
    let (mut blobs, mut encoded) = (Vec::new(), Vec::new());
    let is_default = spec.kept_checkpoints == 0;
    let (limit, others) =
        if is_default { (limits::DEFAULT_COPY_BYTES, session.interaction_bytes()) } else { (limits::SAVED_BYTES, 0) };
    if session.past.roles.iter().map(|role| role.journal.bytes()).sum::<usize>() + others <= limit {
        let mut saved = Saved { input: Payload::default(), ..Saved::copy(session, spec) };
        let references = saved.values_mut().into_iter().filter(|value| value.content_type == REFERENCE);
        blobs.extend(references.map(|value| value.clone()));
        encoded = bytes::encode(&saved);
    }
    // A copy that is too large stays as an empty one, so that none is taken between the checkpoints that follow.
    if !(1..=limit).contains(&encoded.len()) || (is_default && !blobs.is_empty()) {
        (blobs, encoded, session.past.earlier) = Default::default();
    }
    session.past.earlier.push(EarlierCopy {
        roles: BTreeSet::from([role]),
        revision: session.revision,
        ends,
        cuts: BTreeMap::new(),
        overwritten: Overwritten::default(),
        blobs,
        encoded: encoded.into(),
    });
}

/// Keeps the newest `count` copies of each role, as far as they fit.
fn trim(copies: &mut Vec<EarlierCopy>, count: u32, limit: usize) {
    let mut seen = BTreeMap::<RoleId, u32>::new();
    let mut bytes = 0;
    copies.reverse();
    copies.retain(|copy| {
        let is_needed = copy.roles.iter().any(|role| seen.get(role).copied().unwrap_or(0) < count);
        if is_needed {
            copy.roles.iter().for_each(|role| *seen.entry(*role).or_default() += 1);
            bytes += copy.encoded.len();
        }
        is_needed && bytes <= limit
    });
    copies.reverse();
}
