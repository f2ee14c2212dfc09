//! The recorded calls that a replaying role has yet to repeat, indexed so that a long replay does not take quadratic time.
//!
//! A step that records no start is reported within 10 ms, and under `on_change="pause"` waits for that commit unless it
//! is read-only. So with `"report"`, the loss of an agent in that time can lose the record, and a changed request then
//! reuses its key unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::OpenWaits;
use rekindle_model::interactions::effects::{Call, Detail, Effects, StepDetail};
use rekindle_model::interactions::ledger::{Kind, STARTED_KEY};
use rekindle_model::interactions::signature::Signature;
use rekindle_model::journal::{Event, Verdict};
use rekindle_model::session::steps::Reruns;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::mutants::Mutant;

use super::acceptance;
use super::request::split_key;
use crate::journal::Track;

/// The number of records with one digest among which a changed request chooses.
const CANDIDATES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Answered,
    /// Its last attempt has failed.
    Failed,
    Open,
    /// Its failure was deleted, so that it runs again.
    Retracted,
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) call: Call,
    pub(super) state: State,
    /// The subject under which an open question was asked.
    pub(super) subject: Option<Payload>,
    /// It is a wait or a timer that is registered with the cluster.
    pub(super) is_awaited: bool,
}

/// How far a request is from a record. The default is a perfect fit, and a lower one is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fit {
    pub(super) differences: usize,
    pub(super) has_other_code: bool,
}

impl Record {
    pub(super) fn signature(&self) -> Option<&Signature> {
        self.call.signature.as_deref()
    }

    /// `None` if the two cannot be compared.
    pub(super) fn fit(&self, request: &Signature) -> Option<Fit> {
        let own = self.signature()?;
        Some(Fit { differences: acceptance::differences(own, request)?, has_other_code: own.code != request.code })
    }

    /// The fit without accepted values. A request with such a value may still stand in another's place.
    pub(super) fn original_fit(&self, request: &Signature) -> Option<Fit> {
        let own = self.signature()?;
        Some(Fit { differences: own.differences(request)?.len(), has_other_code: own.code != request.code })
    }

    pub(super) fn equals(&self, request: &Signature) -> bool {
        self.fit(request) == Some(Fit::default())
    }

    pub(super) fn is_twin(&self, request: &Signature) -> bool {
        self.equals(request) && self.signature().is_some_and(|it| it.arguments == request.arguments)
    }

    /// Whether the recorded run had requested it at this position.
    pub(super) fn is_due(&self, position: u64) -> bool {
        self.call.position <= position
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open | State::Retracted)
    }
}

/// The calls that a new instance of the role meets, in the order of their counts.
pub(super) fn collect(track: &Track, effects: Option<&Effects>, reruns: &Reruns, waits: &OpenWaits) -> Vec<Record> {
    let visible: BTreeSet<u64> = track.numbered_from(track.progress.position).map(|(at, _)| at).collect();
    // By the key of a step, or the id of anything else: the position of its first visible answer, and its last answer.
    let mut answers: BTreeMap<&str, (Option<u64>, &Event)> = BTreeMap::new();
    for (at, event) in (track.base().position..).zip(track.events()) {
        if let Some(id) = answered_id(event) {
            let first = answers.get(id).and_then(|it| it.0).or(visible.contains(&at).then_some(at));
            answers.insert(id, (first, event));
        }
    }
    let state_of = |event: &Event| match event.outcome() {
        Some(outcome) if outcome.verdict == Verdict::Error => State::Failed,
        _ => State::Answered,
    };
    let mut records = Vec::new();
    for (key, call) in effects.into_iter().flat_map(Effects::calls) {
        let id = if call.kind() == Kind::Step { key.clone() } else { call.id(key) };
        let (state, position) = match answers.remove(id.as_str()) {
            Some((Some(at), event)) => (state_of(event), at.min(call.position)),
            None if call.position >= track.end() || visible.contains(&call.position) => {
                (if reruns.has_step(key) { State::Retracted } else { State::Open }, call.position)
            }
            _ => continue,
        };
        let is_awaited = state == State::Open && waits.contains_key(&id);
        let is_matched = match call.kind() {
            Kind::Step | Kind::Child | Kind::Wait => call.compensates().is_none(),
            Kind::Timer => is_awaited && call.signature.is_some(),
            Kind::Callback => false,
        };
        if is_matched {
            let subject = waits.get(&id).filter(|_| state == State::Open).cloned().flatten();
            let call = Call { position, ..call.clone() };
            records.push(Record { key: key.clone(), call, state, subject, is_awaited });
        }
    }
    for (key, (first, event)) in answers {
        let Some(position) = first else { continue };
        let name = event.outcome().map(|it| it.attempt.name.clone());
        let detail = if name.is_some() { Detail::Step(StepDetail::default()) } else { Detail::Wait { deadline: None } };
        let call = Call { name: name.unwrap_or_default(), position, ..Call::new(detail) };
        records.push(Record { key: key.to_owned(), call, state: state_of(event), subject: None, is_awaited: false });
    }
    records.sort_by_cached_key(|record| split_key(&record.key).1);
    records
}

fn answered_id(event: &Event) -> Option<&str> {
    match event {
        Event::Step(outcome) => Some(outcome.attempt.step()),
        Event::Fired(timer) => Some(timer.key.strip_suffix(STARTED_KEY).unwrap_or(&timer.key)),
        Event::Withdrawn(wait) => Some(&wait.key),
        Event::Signal(signal) => signal.answered().map(|(id, _)| id),
        _ => None,
    }
}

fn digests(signature: &Signature) -> impl Iterator<Item = u64> {
    signature.arguments.iter().map(|it| it.1).chain(signature.code)
}

/// The records of one name and round, by their counts.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) records: BTreeMap<u64, Record>,
    /// Those that no request has taken.
    pub(super) free: BTreeSet<u64>,
    free_by_digest: BTreeMap<u64, BTreeSet<u64>>,
    /// Those that a differing request has taken, with its fit and its original fit, by each of their digests. All are also under `None`.
    mistaken: BTreeMap<Option<u64>, Vec<(u64, Fit, Fit)>>,
    /// The later records that equal a changed request, each with the position of the record that it took instead.
    pub(super) passed_over: BTreeMap<u64, u64>,
    /// An earlier replay has continued with a change of this name.
    pub(super) is_listed: bool,
    pub(super) last_taken: Option<u64>,
    /// The highest count that the worker has asked for.
    pub(super) requested: u64,
    /// The counts of new requests.
    issued: BTreeSet<u64>,
}

impl Group {
    pub(super) fn add(&mut self, record: Record) {
        let count = split_key(&record.key).1;
        for digest in record.signature().into_iter().flat_map(digests) {
            self.free_by_digest.entry(digest).or_default().insert(count);
        }
        self.free.insert(count);
        self.records.insert(count, record);
    }

    pub(super) fn free_record(&self, count: u64) -> Option<&Record> {
        self.records.get(self.free.get(&count)?)
    }

    pub(super) fn take(&mut self, count: u64, fit: Fit, original: Fit) -> &Record {
        let record = &self.records[&count];
        self.free.remove(&count);
        self.last_taken = Some(count);
        let own = || record.signature().into_iter().flat_map(digests);
        for digest in own() {
            self.free_by_digest.entry(digest).or_default().remove(&count);
        }
        if original != Fit::default() {
            own()
                .map(Some)
                .chain([None])
                .for_each(|it| self.mistaken.entry(it).or_default().push((count, fit, original)));
        }
        record
    }

    /// The first free record that equals the request. Exempt arguments decide among those that are due at this position.
    pub(super) fn equal(&self, request: &Signature, position: u64) -> Option<u64> {
        let is_equal = |count: &u64| self.records[count].equals(request);
        if Mutant::EqualRequestsReversed.is_injected() {
            return self.free.iter().copied().rfind(is_equal);
        }
        if request.arguments.iter().any(|it| request.exempts(&it.0))
            && let Some(count) = self.twin(request).filter(|count| self.records[count].is_due(position))
        {
            return Some(count);
        }
        self.free.first().copied().filter(is_equal).or_else(|| {
            let required = request.arguments.iter().filter(|it| !it.2 && !request.exempts(&it.0));
            let sets = required.map(|it| it.1).chain(request.code).map(|digest| self.free_by_digest.get(&digest));
            let rarest = sets.min_by_key(|set| set.map_or(0, BTreeSet::len)).unwrap_or(Some(&self.free))?;
            let candidates = rarest.iter().copied().take(CANDIDATES * CANDIDATES).find(is_equal);
            candidates.or_else(|| self.similar(request).filter(is_equal).min())
        })
    }

    /// The first free record that equals the request even in its exempt arguments.
    pub(super) fn twin(&self, request: &Signature) -> Option<u64> {
        self.similar(request).find(|count| self.records[count].is_twin(request))
    }

    /// Free records that share a digest with the request.
    pub(super) fn similar(&self, request: &Signature) -> impl Iterator<Item = u64> + use<> {
        let sets = digests(request).filter_map(|digest| self.free_by_digest.get(&digest));
        sets.flat_map(|set| set.iter().copied().take(CANDIDATES)).collect::<BTreeSet<_>>().into_iter()
    }

    /// A taken record that the request fits better than its taker did, with that fit.
    pub(super) fn misplaced(&self, request: &Signature) -> Option<(&Record, Fit)> {
        let lists = digests(request).map(Some).chain([None]).filter_map(|digest| self.mistaken.get(&digest));
        let candidates: BTreeSet<_> = lists.flat_map(|list| list.iter().rev().take(CANDIDATES)).collect();
        let better = candidates.into_iter().filter_map(|(count, takers, original)| {
            let record = &self.records[count];
            let fit = record.fit(request)?;
            (fit < *takers || record.original_fit(request)? < *original).then_some((record, fit))
        });
        better.min_by_key(|(_, fit)| *fit)
    }

    /// The count of a new request: its own, unless that is used.
    pub(super) fn issue(&mut self, own: u64) -> u64 {
        let is_used = self.records.contains_key(&own) || self.issued.contains(&own);
        let highest = self.records.keys().next_back().max(self.issued.last()).copied().unwrap_or(0);
        let count = if is_used && !Mutant::NewRequestReusesKey.is_injected() { highest + 1 } else { own };
        self.issued.insert(count);
        count
    }
}
