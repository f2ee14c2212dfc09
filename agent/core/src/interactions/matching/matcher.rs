//! Finds the journal record that belongs to each call of one run of a role, or gives a new call a key that no record has.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::OpenWaits;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::{Dispute, EditionRules, Kind};
use rekindle_model::interactions::signature::{Concurrency, Deviation, Signature};
use rekindle_model::session::steps::Reruns;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::FromWorker;
use rekindle_wire::matching::CANCELLED_MEMO;

use super::acceptance;
use super::changes::{self, Change};
use super::open_waits::{self, OpenWait, Opening, Unsigned};
use super::records::{self, Fit, Group, Record, State};
use super::remedies::{Edit, Language};
use super::request::{Request, split_key, split_name};
use super::skips::Skips;
use crate::interactions::ledger::call_log::CallLog;
use crate::journal::{Env, Reporter, Track, Violation};

/// Begins the key of the memo that a role has raised an exception at the position that follows.
pub(crate) const RAISED_MEMO: &str = "raised/";

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Matcher {
    groups: BTreeMap<String, Group>,
    /// The keys of the calls that had begun and of the open waits and timers, which the instance has not requested.
    pub(super) unrepeated: BTreeSet<String>,
    /// The open waits that unedited code must not skip.
    pub(super) skips: Option<Box<Skips>>,
    pub(super) unsigned: Option<Unsigned>,
    /// No memo names the last of those yet.
    pub(super) has_new_wait: bool,
    /// Requests without an equal record. They are new if other requests take the records that remain.
    held: Vec<Request>,
    /// Requests that have their keys, and that the instance has yet to queue.
    ready: Vec<Request>,
    changes: Vec<Change>,
    /// The assigned keys, by the worker's.
    assigned: BTreeMap<String, String>,
    /// A call that could not be compared.
    pub(crate) unchecked: Option<String>,
    /// Identifies the instance's code.
    pub(crate) build: Option<u64>,
    /// Why the replay has stopped, and the position from which it differs.
    pub(crate) dispute: Option<Box<(Dispute, u64)>>,
    /// The key of the record that the wrong request has taken, if that has stopped the replay, and whether the right request
    /// has an accepted value.
    misplaced: Option<(String, bool)>,
    /// When to stop waiting for the instance to report that it is blocked.
    pub(crate) deadline: Option<EntryTime>,
    /// That deadline has passed once. The role may have a task that never blocks.
    pub(crate) is_overdue: bool,
    /// Whether the worker has `max_steps`.
    pub(crate) needs_places: bool,
    /// Whether the recorded run ends with an open timer or wait.
    was_waiting: bool,
    /// Those of the recorded run.
    edition_rules: EditionRules,
    /// What a message says about the latest request of a replay.
    latest: Option<Box<Latest>>,
    /// Set if the recorded run has ended with an uncaught exception: the session's id for a shell, and the role's name.
    raised: Option<Box<(String, String)>>,
}

#[derive(Debug)]
struct Latest {
    key: String,
    place: Option<String>,
    /// No record has its name. Its `signature` can then show that it was renamed.
    is_new: bool,
    signature: Option<Signature>,
}

impl Matcher {
    /// For an instance that starts at the track's position. `receive` is set if a lost instance was waiting for a message.
    pub(crate) fn new(
        track: &Track,
        env: &Env,
        calls: &CallLog,
        reruns: &Reruns,
        (waits, receive): (&OpenWaits, Option<&Opening>),
    ) -> Self {
        let mut matcher = Matcher { build: (!env.spec.is_attached()).then_some(env.revision.0), ..Matcher::default() };
        if track.is_nondeterministic() || track.progress.down {
            return matcher;
        }
        matcher.was_waiting = !waits.is_empty();
        matcher.edition_rules = calls.state.edition_rules(track.role);
        let memos = calls.state.replays_of(track.role).map(|it| &it.memos);
        let is_cancelled = |key: &str| memos.is_some_and(|it| it.contains_key(&format!("{CANCELLED_MEMO}{key}")));
        if memos.is_some_and(|it| it.contains_key(&format!("{RAISED_MEMO}{}", track.end()))) {
            matcher.raised = Some(Box::new((env.id_for_shell(), env.network.role_name(track.role).to_owned())));
        }
        let mut open = BTreeMap::new();
        for record in records::collect(track, calls.state.effects_of(track.role), reruns, waits) {
            // A later question or read would take the record of a deleted one, where no trial can see it.
            let is_visible = record.call.is_effect()
                || record.call.kind() == Kind::Step
                || (record.is_awaited && !is_cancelled(&record.key));
            let is_owed = record.signature().is_some() && record.state == State::Open && is_visible;
            if is_owed && !Mutant::OmissionIgnored.is_injected() {
                matcher.unrepeated.insert(record.key.clone());
                open.extend(OpenWait::of_record(&record, track).map(|wait| (record.key.clone(), wait)));
            }
            let group = matcher.groups.entry(split_key(&record.key).0.to_owned()).or_default();
            if group.records.is_empty() {
                group.is_listed = calls.state.lists_change(track.role, record.name());
            }
            group.add(record);
        }
        open_waits::complete(&mut open, track, env, calls, (waits, receive));
        matcher.skips = Skips::new(open, track, matcher.records());
        matcher
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.groups.values().flat_map(|group| group.records.values())
    }

    pub(super) fn has_unsigned_steps(&self) -> bool {
        self.records().any(|it| it.call.kind() == Kind::Step && it.signature().is_none())
    }

    pub(super) fn open_keys(&self) -> impl Iterator<Item = &str> {
        let is_dropped = |it: &Record| it.signature().is_some_and(|it| it.allows(&Deviation::Omission));
        self.records().filter(move |it| it.is_open() && !is_dropped(it)).map(|it| it.key.as_str())
    }

    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn has_unrepeated(&self) -> bool {
        !self.unrepeated.is_empty()
    }

    /// Is set while the instance's next action is held, because it may have skipped a wait.
    pub(crate) fn hold_deadline(&self) -> Option<EntryTime> {
        self.skips.as_ref()?.deadline()
    }

    /// See [`Skips::has_passed`].
    pub(crate) fn has_passed_timer(&self, key: &str, position: u64) -> bool {
        self.skips.as_ref().is_some_and(|it| it.has_passed(key, position))
    }

    /// Takes the requests that have their keys.
    pub(crate) fn take_ready(&mut self, position: u64) -> Vec<Request> {
        if let Some(skips) = &mut self.skips {
            self.ready.iter().for_each(|request| skips.note_return(request));
        }
        self.unsigned = self.ready.iter().fold(self.unsigned, |latest, it| Unsigned::after(latest, it, position));
        self.has_new_wait |= self.ready.iter().any(|it| (it.is_wait() || it.is_timer()) && it.signature().is_none());
        std::mem::take(&mut self.ready)
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Whether a change has given the role a result on which it must not act.
    pub(crate) fn has_wrong_result(&self) -> bool {
        self.changes.iter().any(|it| it.stops && it.state != State::Failed)
    }

    /// Returns a function that is given keys in turn. It yields a key's signature if an equal request with that key is certain to take the
    /// record, after the earlier ones have taken theirs.
    pub(crate) fn predictor<'a>(&'a self) -> impl FnMut(&'a str) -> Option<&'a Signature> {
        let mut free = BTreeMap::new();
        move |key| {
            let (name, count) = split_key(key);
            let group = self.groups.get(name).filter(|_| count > 0)?;
            let first = free.entry(name).or_insert_with(|| group.free.iter()).next()?;
            group.records[first].signature().filter(|_| *first == count)
        }
    }

    /// The journal's key for one of the worker's calls.
    pub(crate) fn key_of(&self, key: &str) -> String {
        self.assigned.get(key).map_or(key, String::as_str).to_owned()
    }

    /// Matches a request, or holds it.
    pub(crate) fn offer(
        &mut self,
        (header, body): (FromWorker, Payload),
        track: &Track,
        reporter: &Reporter,
    ) -> Result<(), Violation> {
        let request = Request::new(header, body, self.build)?;
        let (name, own) = split_key(request.key());
        if !(name.is_empty() || request.is_timer()) && (track.recorded().is_some() || self.has_unrepeated()) {
            self.note_latest(&request);
        }
        // A timer goes by its count.
        if request.is_timer() && self.unrepeated.remove(request.key()) {
            let record = self.groups.get(name).and_then(|it| it.records.get(&own));
            self.changes.extend(record.and_then(|it| Change::of_deadline(it, &request)));
        }
        let Some(group) = self.groups.get_mut(name).filter(|_| !request.is_timer()) else {
            self.skips.iter_mut().for_each(|skips| skips.note_new(&request));
            self.ready.push(request);
            return Ok(());
        };
        group.requested = own.max(group.requested);
        let signature = request.signature().filter(|_| own > 0 && !Mutant::MatchesByCount.is_injected());
        let is_unchecked = group.free_record(own).is_some_and(|it| signature.and_then(|own| it.fit(own)).is_none());
        let count = if is_unchecked { Some(own) } else { signature.and_then(|it| group.equal(it, horizon(track))) };
        // After a change, the journal has later calls with the new value. The request may belong to an earlier record all the same.
        let is_next = |count: &u64| {
            *count == own || group.free.first() == Some(count) || group.records[count].is_due(horizon(track))
        };
        if let Some(count) = count.filter(is_next) {
            let exhausted = (group.free.len() == 1 && !self.held.is_empty()).then(|| name.to_owned());
            self.take(request, count, Fit::default(), reporter)?;
            if let Some(name) = exhausted {
                let new: Vec<_> = self.held.extract_if(.., |it| it.group() == name).collect();
                new.into_iter().try_for_each(|request| self.issue(request))?;
            }
        } else if signature.is_none() && !request.is_wait() {
            // A worker that sends no signature cannot run a step under another key.
            self.ready.push(request);
        } else if signature.is_none() || group.free.is_empty() {
            self.issue(request)?;
        } else {
            self.held.push(Request { horizon: horizon(track), ..request });
            if Mutant::ChangedBeforeBlocked.is_injected() {
                self.settle(track, reporter)?;
            }
        }
        Ok(())
    }

    /// A request whose name has no record says more than later ones that have records.
    fn note_latest(&mut self, request: &Request) {
        let is_new = !self.groups.contains_key(request.group());
        if is_new || self.latest.as_ref().is_none_or(|it| !it.is_new) {
            let signature = request.signature().filter(|_| is_new).cloned();
            self.latest =
                Some(Box::new(Latest { key: request.key().to_owned(), place: request.place(), is_new, signature }));
        }
    }

    /// The role is blocked, so no equal request will take the free records. Gives them to the held requests that fit them best.
    pub(crate) fn settle(&mut self, track: &Track, reporter: &Reporter) -> Result<(), Violation> {
        let held = std::mem::take(&mut self.held);
        let pairs = self.pair(&held, horizon(track));
        for (at, request) in held.into_iter().enumerate() {
            match pairs.get(&at) {
                Some(&(count, fit)) => {
                    self.check_place(&request, Some(fit))?;
                    self.take(request, count, fit, reporter)?;
                }
                None => self.issue(request)?,
            }
        }
        Ok(())
    }

    /// The count and the fit of the record for each request that has changed, by the request's index. Records that are due go first.
    fn pair(&self, held: &[Request], position: u64) -> BTreeMap<usize, (u64, Fit)> {
        let mut by_group = BTreeMap::<&str, Vec<(usize, &Signature)>>::new();
        for (at, request) in held.iter().enumerate() {
            by_group.entry(request.group()).or_default().extend(request.signature().map(|it| (at, it)));
        }
        let mut pairs = BTreeMap::new();
        for (group, requests) in by_group.iter().filter_map(|(name, it)| Some((self.groups.get(*name)?, it))) {
            let counted: Vec<u64> = group.free.range(..=group.requested).copied().collect();
            let mut options = Vec::new();
            for (rank, &(at, signature)) in requests.iter().enumerate() {
                let own = split_key(held[at].key()).1;
                // If no call was added or removed, equal requests have only moved the others' counts.
                let moved = counted.get(rank).copied().filter(|_| counted.len() == requests.len());
                for count in group.similar(signature).chain(group.equal(signature, position)).chain(moved).chain([own])
                {
                    let Some(record) = group.free_record(count) else { continue };
                    // Another request has taken the record with its count, so it was added, and did not replace a later call.
                    let is_added = group.records.contains_key(&own) && group.free_record(own).is_none();
                    if is_added && !record.is_due(held[at].horizon) && !record.equals(signature) {
                        continue;
                    }
                    let is_later = !record.is_due(position);
                    options.extend(
                        record.fit(signature).map(|fit| (is_later, fit, count != moved.unwrap_or(own), count, at)),
                    );
                }
            }
            options.sort_unstable();
            let mut taken = BTreeSet::new();
            for (_, fit, _, count, at) in options {
                if !pairs.contains_key(&at) && taken.insert(count) {
                    pairs.insert(at, (count, fit));
                }
            }
        }
        pairs
    }

    fn take(&mut self, mut request: Request, count: u64, fit: Fit, reporter: &Reporter) -> Result<(), Violation> {
        self.check_passing(&request, count, fit)?;
        self.check_shift(&request, Some(count));
        let Some(group) = self.groups.get_mut(request.group()) else { return Ok(()) };
        let original = request.signature().and_then(|it| group.records[&count].original_fit(it));
        let record = group.take(count, fit, original.filter(|_| !Mutant::MatchesByCount.is_injected()).unwrap_or(fit));
        self.unrepeated.remove(&record.key);
        let signatures = record.signature().zip(request.signature());
        let is_compared = signatures.is_some_and(|(its, own)| its.version == own.version && !its.opaque && !own.opaque);
        let has_arguments = (request.signature().is_some() && !request.is_plain_wait())
            || !(request.is_wait() || request.step().is_some_and(|it| it.marker || it.optional));
        if has_arguments && (!is_compared || fit.has_other_code) && self.unchecked.is_none() {
            self.unchecked = Some(record.describe(""));
        }
        if let Some(change) = Change::of_arguments(record, &request, self.edition_rules, reporter)
            .filter(|_| !Mutant::MatchesByCount.is_injected())
        {
            self.changes.push(change);
        } else if let Some(subject) = record.subject.as_ref().filter(|_| is_compared) {
            // With another text, such as an added field, it would be a new question, and lose its answer and its deadline.
            request.body = subject.clone();
        }
        self.changes.extend(Change::of_deadline(record, &request));
        self.release(request, count);
        Ok(())
    }

    fn issue(&mut self, request: Request) -> Result<(), Violation> {
        self.check_place(&request, None)?;
        self.check_shift(&request, None);
        self.skips.iter_mut().for_each(|skips| skips.note_new(&request));
        let (name, own) = split_key(request.key());
        let count = self.groups.get_mut(name).filter(|_| own > 0).map_or(own, |group| group.issue(own));
        self.release(request, count);
        Ok(())
    }

    fn release(&mut self, mut request: Request, count: u64) {
        let (name, own) = split_key(request.key());
        if count != own {
            let key = format!("{name}/{count}");
            self.assigned.insert(request.key().to_owned(), key.clone());
            request.assign(key);
        }
        self.ready.push(request);
    }

    /// Fails if an earlier request has taken this one's record. `fit` is that of the record which it would take instead.
    fn check_place(&mut self, request: &Request, fit: Option<Fit>) -> Result<(), Violation> {
        let group = self.groups.get(request.group()).filter(|_| !Mutant::BetterFitIgnored.is_injected());
        let misplaced = group.zip(request.signature()).and_then(|(group, signature)| group.misplaced(signature));
        let Some((record, _)) = misplaced.filter(|(_, its)| fit.is_none_or(|fit| *its < fit)) else { return Ok(()) };
        if record.call.is_readonly() && !record.call.is_unordered() && !record.signature().is_some_and(|it| it.pauses) {
            return Ok(());
        }
        let has_accepted_value = request.signature().is_some_and(|it| record.fit(it) != record.original_fit(it));
        self.misplaced = Some((record.key.clone(), has_accepted_value));
        let violation = disorder(record);
        Err(self.differ(violation, record.call.position))
    }

    /// Fails if a request differs from a record that an earlier request has equalled, and passed over.
    fn check_passing(&mut self, request: &Request, count: u64, fit: Fit) -> Result<(), Violation> {
        let Some((group, signature)) = self.groups.get_mut(request.group()).zip(request.signature()) else {
            return Ok(());
        };
        let (record, passed_at) = (&group.records[&count], group.passed_over.remove(&count));
        // A call of which nothing else is compared still must not change places with another.
        if fit.differences == 0 && (!signature.exempts("*") || record.is_twin(signature)) {
            return Ok(());
        }
        if let Some(position) = passed_at {
            let violation = disorder(record);
            return Err(self.differ(violation, position));
        }
        if let Some(later) = group.twin(signature).filter(|_| !group.is_listed) {
            group.passed_over.entry(later).or_insert(record.call.position);
        }
        Ok(())
    }

    /// Notes an opaque call that may have changed places with the one before it. `count` is that of its record.
    fn check_shift(&mut self, request: &Request, count: Option<u64>) {
        let signature = request.signature().filter(|it| it.opaque && !Mutant::ShiftIgnored.is_injected());
        let Some((signature, group)) = signature.zip(self.groups.get(request.group())) else { return };
        let Some(sibling) = group.last_taken.map(|it| &group.records[&it]) else { return };
        let recorded = count.and_then(|count| group.records[&count].signature()?.order);
        let is_ordered = request.step().is_some_and(|it| it.ordered);
        let has_raced = [signature.order, recorded].contains(&Some(Concurrency::Raced)) && !is_ordered;
        // The recorded run made all calls of a batch before any of them ended.
        let is_added = count.is_none() && signature.order.is_some() && !sibling.is_open() && !request.is_limited();
        // A call that was waiting for a place has no record either.
        let is_added = is_added && (!self.needs_places || self.has_passed(sibling));
        if (has_raced || is_added) && sibling.equals(signature) {
            self.changes.push(Change::shift(sibling, is_added && !has_raced && !self.needs_places));
        }
        if count.is_none() {
            self.groups.get_mut(request.group()).into_iter().for_each(|group| group.last_taken = None);
        }
    }

    /// Whether the recorded run went on to something else after this call.
    fn has_passed(&self, record: &Record) -> bool {
        self.was_waiting || self.records().any(|it| it.call.position > record.call.position)
    }

    /// The instance will not request the remaining calls that had begun, or the remaining open waits and timers. If its code is
    /// unedited, [`super::skip_check`] judges the latter.
    pub(crate) fn note_omissions(&mut self) {
        for key in std::mem::take(&mut self.unrepeated) {
            let (name, count) = split_key(&key);
            let Some(record) = self.groups.get(name).and_then(|it| it.records.get(&count)) else { continue };
            let is_edited = record.signature().is_some_and(|it| it.build != self.build);
            if record.call.is_effect() || is_edited {
                self.changes.push(Change::omission(record, self.build));
            }
        }
    }

    /// Fails if a change stops the replay.
    pub(crate) fn check_changes(&mut self) -> Result<(), Violation> {
        let Some((text, dispute)) = changes::dispute(&self.changes) else { return Ok(()) };
        self.dispute = Some(Box::new((dispute, self.first_deviation(u64::MAX))));
        let first = self.changes.iter().find(|it| it.stops);
        let edit = match (first.map_or_default(|it| it.edit.clone()), self.renaming()) {
            (Edit::Calls | Edit::Removal { .. }, renaming) if renaming != Edit::Calls => renaming,
            (edit, _) => edit,
        };
        let at = first.and_then(|it| it.place.clone()).or_else(|| self.latest.as_ref()?.place.clone());
        let what = format!(
            "{text}; hint: {}; hint: `session resume --accept-changes` keeps the recorded outcomes, while the role's variables have the \
             new values",
            self.advice(&edit)
        );
        Err(Violation::Divergence { at, what, mismatch: None })
    }

    pub(crate) fn report_changes(&mut self, role: RoleId, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
        let (has_new_code, language) = self.code();
        for change in std::mem::take(&mut self.changes) {
            let advice = change.edit.advice(has_new_code, language);
            change.report(role, &advice, env, reporter, calls);
        }
    }

    /// Notes that the order of the calls differs at this position, and completes the message.
    pub(crate) fn differ(&mut self, mut violation: Violation, position: u64) -> Violation {
        self.dispute = Some(Box::new((Dispute::Order, self.first_deviation(position))));
        let skipped = self.skipped().map(|it| format!("it skips the recorded {}", it.describe(&it.call.shown)));
        let change = skipped.or_else(|| Some(self.changes.last()?.text.clone()));
        let change = change.map_or_default(|it| format!("; before that, {it}"));
        let place =
            self.changes.first().and_then(|it| it.place.clone()).or_else(|| self.latest.as_ref()?.place.clone());
        if let Violation::Divergence { at, .. } = &mut violation
            && place.is_some()
            && at.as_ref().is_none_or(|it| it.starts_with("event "))
        {
            *at = place;
        }
        if let Some(hint) = self.cleanup_hint(self.first_deviation(position)) {
            return violation.followed_by(&format!("{change}\nhint: {hint}"));
        }
        violation.followed_by(&format!(
            "{change}; hint: {}; hint: `session resume --accept-changes` reuses the outcomes of equal calls, and runs all others, \
             so first list arguments such as timestamps in `varies`",
            self.advice(&self.removal(position).unwrap_or_else(|| self.renaming()))
        ))
    }

    /// What is safe if the recorded run had effects from this position on, and then raised. Accepting the new order would put the
    /// repaired work after them.
    fn cleanup_hint(&self, position: u64) -> Option<String> {
        let (id, role) = self.raised.as_deref()?;
        let effects = || self.records().filter(|it| it.call.kind() == Kind::Step && it.call.is_effect());
        let cleanup = effects().filter(|it| it.call.position >= position).min_by_key(|it| it.call.position)?;
        let earlier = self.records().filter(|it| it.call.kind() == Kind::Step && it.call.position < position);
        let last = earlier.max_by_key(|it| (it.call.is_effect(), it.call.position));
        Some(format!(
            "the recorded run has ended with an exception, and step `{}` may be its cleanup, which the new calls must not follow. {}",
            cleanup.name(),
            super::remedies::safe_commands(id, role, last.map(|it| it.key.as_str()))
        ))
    }

    /// The edit, if the role has made no unknown call, and has left out a step that had ended at this position.
    fn removal(&self, position: u64) -> Option<Edit> {
        let has_other_cause = !self.changes.is_empty() || self.latest.as_ref().is_some_and(|it| it.is_new);
        let record = self.first_free("step").filter(|it| it.is_due(position) && !it.is_open() && !has_other_cause)?;
        Some(Edit::Removal { call: record.describe(&record.call.shown) })
    }

    /// The earliest record of a kind that no request has taken.
    fn first_free(&self, kind: &str) -> Option<&Record> {
        let free = self.groups.values().filter_map(|group| group.records.get(group.free.first()?));
        free.filter(|it| split_name(&it.key).0 == kind).min_by_key(|it| it.call.position)
    }

    /// The edit, if the latest request looks like the first record that no request has taken, under another name.
    fn renaming(&self) -> Edit {
        let Some(latest) = &self.latest else { return Edit::Calls };
        let (kind, new) = split_name(&latest.key);
        let Some(record) = self.first_free(kind).filter(|_| latest.is_new) else { return Edit::Calls };
        let is_equal = latest.signature.as_ref().and_then(|it| record.fit(it)).is_none_or(|fit| fit.differences == 0);
        let (old, new) = (record.name().to_owned(), new.to_owned());
        match kind {
            "step" if is_equal && old != new => Edit::StepName { old, new },
            "signal" if old != new => Edit::SignalName { old, new },
            _ => Edit::Calls,
        }
    }

    /// The first record that has gone to a request which equals a later, free one. That is how a deleted call shows.
    fn skipped(&self) -> Option<&Record> {
        self.changes.iter().find_map(|change| {
            let (name, count) = split_key(&change.key);
            let group = self.groups.get(name)?;
            group.records.get(&count).filter(|_| group.passed_over.values().any(|at| *at == change.position))
        })
    }

    /// Prepares the cut for an accepted order. Lists the accepted changes, whose requests will claim their leftovers as equal ones, and
    /// keeps the request that has taken the wrong record from claiming it.
    pub(crate) fn prepare_cut(&mut self, role: RoleId, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
        let misplaced = self.misplaced.take();
        self.changes.retain(|it| it.has_accepted_values && misplaced.as_ref().is_none_or(|(key, _)| *key != it.key));
        self.report_changes(role, env, reporter, calls);
        let Some((key, keeps_values)) = misplaced else { return };
        let Some(mut call) = calls.call(role, &key).cloned() else { return };
        if let Some(signature) = &mut call.signature {
            acceptance::mark_distinct(signature, keeps_values);
        }
        calls.record(role, &key, call, reporter);
    }

    fn first_deviation(&self, position: u64) -> u64 {
        let passed_over = self.groups.values().flat_map(|it| it.passed_over.values().copied());
        self.changes.iter().filter(|it| it.stops).map(|it| it.position).chain(passed_over).fold(position, u64::min)
    }

    /// Whether the code has changed since the records, if that is known, and its language.
    fn code(&self) -> (Option<bool>, Language) {
        let signatures = || self.records().filter_map(Record::signature);
        let has_new_code = signatures().filter_map(|it| it.build.zip(self.build)).map(|(its, own)| its != own).max();
        let signature = signatures().next().or_else(|| self.latest.as_ref()?.signature.as_ref());
        (has_new_code, signature.map_or_default(Language::of))
    }

    fn advice(&self, edit: &Edit) -> String {
        let (has_new_code, language) = self.code();
        edit.advice(has_new_code, language)
    }

    /// The role is cancelled at this position. Its cleanup must not take the records of the calls that it did not get to repeat.
    pub(crate) fn cancel(&mut self, position: u64) {
        for group in self.groups.values_mut() {
            let skipped = group.free.iter().copied().filter(|count| group.records[count].call.position <= position);
            for count in skipped.collect::<Vec<_>>() {
                group.take(count, Fit::default(), Fit::default());
            }
            group.last_taken = None;
        }
    }

    pub(crate) fn forget_requests(&mut self) {
        self.held.clear();
        self.unrepeated.clear();
        self.skips = None;
        self.deadline = None;
    }

    /// Frees the records once the role has saved a checkpoint past all of them.
    pub(crate) fn pass_checkpoint(&mut self) {
        self.groups.retain(|_, group| !group.free.is_empty());
    }
}

/// The position up to which records are due.
fn horizon(track: &Track) -> u64 {
    if track.recorded().is_some() { track.progress.position } else { u64::MAX }
}

fn disorder(record: &Record) -> Violation {
    let call = record.describe(&record.call.shown);
    Violation::divergence(format!(
        "it requests {call} in another order than before, and a new or moved call stands in its place"
    ))
}
