//! Collects the differences between a replay and its journal, such as changed arguments or omitted calls, until they are reported or pause
//! the session.

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, Dispute, EditionRules, Kind, ReplayNote};
use rekindle_model::interactions::signature::{Deviation, Signature};
use rekindle_model::printable::excerpt;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::matching::{DATE_ARGUMENT, DURATION_ARGUMENT, UNDECLARED_SUFFIX};

use super::acceptance;
use super::records::{Record, State};
use super::remedies::{self, Edit, Language};
use super::request::{Request, split_name};
use crate::interactions::ledger::call_log::CallLog;
use crate::journal::{Env, Reporter};

/// A pause names the changes of at most so many names, and so many bytes of their keys.
const MAX_NAMED: usize = 3;
const MAX_DISPUTED_BYTES: usize = 256 << 10;
const SHOWN_BYTES: usize = 256;
/// A message has so many bytes of a call's arguments.
const COMPARED_BYTES: usize = 80;

#[derive(Debug)]
pub(super) struct Change {
    pub(super) key: String,
    name: String,
    /// The names of the arguments that differ.
    arguments: Vec<String>,
    /// What accepting it adds to the record.
    deviations: Vec<Deviation>,
    pub(super) has_accepted_values: bool,
    /// Completes a sentence about the role.
    pub(super) text: String,
    /// The recorded and the new arguments, for the list of orphans.
    summary: String,
    pub(super) position: u64,
    pub(super) stops: bool,
    pub(super) state: State,
    /// The signature and the arguments that the record has once the change is reported.
    renewal: Option<(Signature, String)>,
    /// The line of the app that makes the request.
    pub(super) place: Option<String>,
    pub(super) edit: Edit,
    /// It leaves nothing to check in the outside world, so it is not listed among the orphans.
    is_only_logged: bool,
}

impl Record {
    /// The name of the step, the key of the child, or the signal.
    pub(super) fn name(&self) -> &str {
        if self.call.kind() == Kind::Step { &self.call.name } else { split_name(&self.key).1 }
    }

    pub(super) fn describe(&self, shown: &str) -> String {
        let kind = match self.call.kind() {
            Kind::Step => "step",
            Kind::Child => "child",
            Kind::Timer => "timer",
            Kind::Wait | Kind::Callback => "question",
        };
        format!("{kind} `{}{shown}`", excerpt(self.name(), SHOWN_BYTES))
    }
}

impl Change {
    fn new(record: &Record, deviations: Vec<Deviation>, (text, summary): (String, String), is_strict: bool) -> Self {
        let is_accepted = record.signature().is_some_and(|it| deviations.iter().all(|deviation| it.allows(deviation)));
        Change {
            key: record.key.clone(),
            name: record.name().to_owned(),
            arguments: Vec::new(),
            has_accepted_values: false,
            deviations,
            text,
            summary,
            position: record.call.position,
            // Correcting the arguments of a step that has failed is how a session gets out of its pause.
            stops: is_strict && !is_accepted && record.state != State::Retracted,
            state: record.state,
            renewal: None,
            place: None,
            edit: Edit::Calls,
            is_only_logged: false,
        }
    }

    /// `None` if no argument differs.
    pub(super) fn of_arguments(
        record: &Record,
        request: &Request,
        rules: EditionRules,
        reporter: &Reporter,
    ) -> Option<Self> {
        let (recorded, requested) = (record.signature()?, request.signature()?);
        let names: Vec<String> = recorded.differences(requested)?.iter().map(|it| it.0.clone()).collect();
        let first = names.first()?;
        let listed = excerpt(&names.join("`, `"), SHOWN_BYTES);
        let before = &record.call.shown;
        let now = excerpt(&reporter.timeline.arguments(request.preview().as_deref()), SHOWN_BYTES);
        let edit = Edit::of_arguments(first.trim_end_matches(UNDECLARED_SUFFIX), before, &now, Language::of(requested));
        let start = remedies::first_difference(before, &now);
        let mut text = format!(
            "{} was `{}{}`: `{listed}` changed",
            record.describe(&window(&now, start)),
            excerpt(record.name(), SHOWN_BYTES),
            window(before, start)
        );
        let is_hashed = request.step().is_some_and(|it| it.hashed);
        if is_hashed {
            text += "; the order of a set differs between processes unless PYTHONHASHSEED is fixed";
        }
        let pauses = if Mutant::JudgedByNewSetting.is_injected() { requested.pauses } else { recorded.pauses };
        let summary = format!("{before}, now with another `{listed}` {now}").trim_end().to_owned();
        let is_renewed = record.state == State::Retracted || (request.is_wait() && record.is_open());
        let deviations: Vec<_> = names.iter().map(|name| acceptance::deviations(name, requested)).collect();
        let is_accepted = deviations.iter().all(|either| either.iter().any(|it| recorded.allows(it)));
        let deviations = deviations.concat();
        // Later edits are compared with the reported value too. A timestamp costs a record only once per release.
        let is_edit = !is_accepted && recorded.build != requested.build;
        let remembered = || (Signature { reported: deviations.clone(), ..recorded.clone() }, before.clone());
        let renewal = is_renewed.then(|| (requested.clone(), now)).or_else(|| is_edit.then(remembered));
        let is_declared = names.iter().any(|name| !name.ends_with(UNDECLARED_SUFFIX));
        // The outcome of the earlier request would be recorded with the new arguments, which its compensation would then get.
        let is_in_doubt = record.state == State::Open || record.call.is_unknown();
        let misleads_undo = rules.guards_doubtful_undo && is_edit && is_in_doubt && record.call.has_compensation();
        let is_strict = (pauses || is_hashed || misleads_undo) && is_declared && !is_accepted;
        Some(Change {
            arguments: names,
            place: request.place(),
            edit,
            has_accepted_values: is_accepted,
            renewal,
            ..Change::new(record, deviations, (text, summary), is_strict)
        })
    }

    /// `None` unless edited code gives an open timer or wait another end.
    pub(super) fn of_deadline(record: &Record, request: &Request) -> Option<Self> {
        let (recorded, requested) = (record.signature()?, request.signature()?);
        let has_deadlines = recorded.exempts(DURATION_ARGUMENT) && requested.exempts(DURATION_ARGUMENT);
        if !(record.is_awaited && has_deadlines) || recorded.build == requested.build {
            return None;
        }
        let (before, now) = (deadline(recorded), deadline(requested));
        let text =
            format!("the open {} had {before}, and now has {now}; the session keeps the former", record.describe(""));
        (before != now)
            .then(|| Change { is_only_logged: true, ..Change::new(record, Vec::new(), (text, String::new()), false) })
    }

    /// After an edit an omitted effect always stops, because a renamed step would repeat it under another key.
    pub(super) fn omission(record: &Record, build: Option<u64>) -> Self {
        let shown = &record.call.shown;
        let is_effect = record.call.is_effect();
        let state = if is_effect { "had begun and may have had its effect" } else { "is still open" };
        let text = format!("it does not return to {}, which {state}", record.describe(shown));
        let texts = (text, format!("{shown}, which had begun and was not requested again in its place"));
        let is_strict = record.signature().is_some_and(|it| it.pauses || (is_effect && it.build != build));
        let edit = Edit::Removal { call: record.describe(shown) };
        Change { edit, ..Change::new(record, vec![Deviation::Omission], texts, is_strict) }
    }

    /// An added effect always stops: unless it is the last of its batch, another call would run a second time under the new key.
    pub(super) fn shift(record: &Record, is_added: bool) -> Self {
        let text = format!(
            "its concurrent calls of {} cannot be told apart, and one may have got the outcome of another; declare the step with \
             arguments that differ, or give each call its own name",
            record.describe("")
        );
        let texts = (text, format!("{}, whose concurrent calls may have shifted", record.call.shown));
        let is_strict = (is_added && record.call.is_effect()) || record.signature().is_some_and(|it| it.pauses);
        Change::new(record, vec![Deviation::Shift], texts, is_strict)
    }

    /// Whether the two differ from their records in the same way, whatever their values.
    fn is_like(&self, other: &Change) -> bool {
        self.name == other.name
            && self.arguments == other.arguments
            && (!self.arguments.is_empty() || self.deviations == other.deviations)
    }

    /// Lists it, unless a change of its name is listed already.
    pub(super) fn report(self, role: RoleId, advice: &str, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
        if let Some(((signature, shown), call)) = self.renewal.zip(calls.call(role, &self.key)) {
            let call = Call { signature: Some(Box::new(signature)), shown, ..call.clone() };
            calls.record(role, &self.key, call, reporter);
        }
        if self.is_only_logged {
            reporter.log(role, "warning", self.text.clone(), env);
        } else {
            list(role, (self.key, self.name, self.summary), (&self.text, advice), env, (reporter, calls));
        }
        calls.findings.changed.get_or_insert((role, self.text));
    }
}

/// Logs a change and lists it among the orphans, unless one of its name is listed already.
pub(super) fn list(
    role: RoleId,
    (key, name, summary): (String, String, String),
    (text, advice): (&str, &str),
    env: &Env,
    (reporter, calls): (&mut Reporter, &mut CallLog),
) {
    if !calls.state.lists_change(role, &name) {
        reporter.log(role, "warning", format!("its replay continues with a change: {text}; hint: {advice}"), env);
        let note = ReplayNote::Changed { key, name, description: truncated(summary) };
        calls.decide(Decision::Replay { role, note }, env, reporter);
        reporter.mark_choice();
    }
}

/// The text of a pause for the changes that stop the replay, and what accepting it covers: all that are like the named ones.
pub(super) fn dispute(changes: &[Change]) -> Option<(String, Dispute)> {
    let (mut named, mut covered, mut bytes) = (Vec::<&Change>::new(), Vec::new(), 0);
    for change in changes.iter().filter(|it| it.stops) {
        let is_named = named.iter().any(|it| it.is_like(change));
        if bytes < MAX_DISPUTED_BYTES && (is_named || named.len() < MAX_NAMED) {
            named.extend((!is_named).then_some(change));
            bytes += change.key.len() + change.deviations.iter().map(Deviation::bytes).sum::<usize>();
            covered.push((change.key.clone(), change.deviations.clone()));
        }
    }
    let mut text = named.iter().map(|it| it.text.as_str()).collect::<Vec<_>>().join("; ");
    if covered.len() > named.len() {
        text += &format!(" ({} calls in all)", covered.len());
    }
    (!covered.is_empty()).then_some((text, Dispute::Changes(covered)))
}

/// The part of a call's arguments that has the difference at `start`.
pub(super) fn window(shown: &str, start: usize) -> String {
    if shown.len() <= COMPARED_BYTES || start < COMPARED_BYTES / 2 {
        return excerpt(shown, COMPARED_BYTES);
    }
    let bracket = if shown.starts_with('(') { "(" } else { "" };
    format!("{bracket}…{}", excerpt(&shown[shown.floor_char_boundary(start - COMPARED_BYTES / 4)..], COMPARED_BYTES))
}

fn deadline(signature: &Signature) -> String {
    let value = |name: &str| signature.arguments.iter().find(|it| it.0 == name).map(|it| it.1);
    match (value(DURATION_ARGUMENT), value(DATE_ARGUMENT)) {
        (Some(ms), _) => format!("a duration of {:?}", std::time::Duration::from_millis(ms)),
        (None, Some(ms)) => format!("an end at Unix time {}", ms / 1000),
        (None, None) => "no timeout".to_owned(),
    }
}
