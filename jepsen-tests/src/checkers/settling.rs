//! Resolves unknown outcomes from the committed log, and finds the entry of each operation that changed a name.
//!
//! An operation with an unknown outcome weakens the check, since it may take effect at any later time. The log shows
//! what actually happened: a name is started and cancelled at most once, so an operation that produced neither entry
//! changed nothing.

use std::collections::HashMap;

use super::CheckResult;
use super::names::{Answer, Call};
use crate::history::{Operation, Outcome};

type NameOperation = Operation<Call, Answer>;

/// How a log entry can change a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeKind {
    /// The entry started a session.
    Started,
    /// The entry cancelled a session.
    Cancelled,
}

/// An entry of the committed log that changed a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Its index.
    pub index: u64,
    /// The name.
    pub name: String,
    /// How the entry changed the name.
    pub deed: ChangeKind,
    /// A time by which it was committed, on the history's clock.
    pub seen: u64,
}

/// The observed part of the committed log, which extends past the last client operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The changes, in the order in which the watcher received them.
    pub changes: Vec<Change>,
    /// No entry is missing for operations invoked from this time on.
    pub whole_since: u64,
}

impl ChangeKind {
    fn of(call: &Call) -> Option<Self> {
        match call {
            Call::Start { .. } => Some(ChangeKind::Started),
            Call::Cancel { .. } => Some(ChangeKind::Cancelled),
            Call::Get { .. } => None,
        }
    }

    /// The response to the request that has made this change.
    fn answer(self) -> Answer {
        match self {
            ChangeKind::Started => Answer::Started,
            ChangeKind::Cancelled => Answer::Cancelled,
        }
    }
}

/// Whether an operation may have changed its name. Reads and refusals have not.
pub fn may_have_changed(operation: &NameOperation) -> bool {
    let fits = matches!(
        operation.outcome,
        Outcome::Unknown | Outcome::Known(Answer::Started | Answer::Found | Answer::Cancelled)
    );
    fits && ChangeKind::of(&operation.call).is_some()
}

/// The operations that request each kind of change to each name.
struct OperationIndex<'a>(HashMap<(&'a str, ChangeKind), Vec<&'a NameOperation>>);

impl<'a> OperationIndex<'a> {
    fn of(operations: &'a [NameOperation]) -> Self {
        let mut askers: HashMap<_, Vec<_>> = HashMap::new();
        for operation in operations {
            if let Some(deed) = ChangeKind::of(&operation.call) {
                askers.entry((operation.call.name(), deed)).or_default().push(operation);
            }
        }
        OperationIndex(askers)
    }

    /// The operations that may have produced an entry. If a response claims the change, only that operation is returned.
    fn authors(&self, change: &'a Change) -> Vec<&'a NameOperation> {
        let all = self.0.get(&(change.name.as_str(), change.deed)).into_iter().flatten().copied();
        let possible = all.filter(|asked| may_have_changed(asked) && asked.invoked <= change.seen);
        let claimant = possible.clone().find(|asked| asked.outcome == Outcome::Known(change.deed.answer()));
        claimant.map_or_else(|| possible.collect(), |author| vec![author])
    }
}

impl Log {
    fn by_deed(&self) -> HashMap<(&str, ChangeKind), &Change> {
        self.changes.iter().map(|change| ((change.name.as_str(), change.deed), change)).collect()
    }

    /// The history with unknown outcomes resolved, and with the index of each change. An operation is left as it is if
    /// several may have produced an entry, or if the log is incomplete at that time.
    pub fn settle(&self, operations: &[NameOperation]) -> Vec<NameOperation> {
        let (askers, changes) = (OperationIndex::of(operations), self.by_deed());
        let settled = |asked: &NameOperation| {
            let deed = ChangeKind::of(&asked.call).filter(|_| may_have_changed(asked))?;
            let is_unknown = asked.outcome == Outcome::Unknown;
            let idle = is_unknown.then(|| NameOperation { outcome: Outcome::Failed, ..asked.clone() });
            let Some(change) = changes.get(&(asked.call.name(), deed)) else {
                return idle.filter(|_| asked.invoked >= self.whole_since);
            };
            let authors = askers.authors(change);
            if !authors.contains(&asked) {
                return idle;
            }
            let mut author = NameOperation { index: Some(change.index), ..asked.clone() };
            if is_unknown {
                author.outcome = Outcome::Known(deed.answer());
                author.returned = change.seen;
            }
            (authors.len() == 1).then_some(author)
        };
        operations.iter().map(|asked| settled(asked).unwrap_or_else(|| asked.clone())).collect()
    }

    /// Checks that the log has every acknowledged change, once and in order, and none that no client has requested.
    pub fn check(&self, operations: &[NameOperation]) -> CheckResult {
        let (askers, changes) = (OperationIndex::of(operations), self.by_deed());
        let mut findings = Vec::new();
        for pair in self.changes.windows(2).filter(|pair| pair[0].index >= pair[1].index) {
            findings.push(format!("entry {} is delivered after entry {}", pair[1].index, pair[0].index));
        }
        for change @ Change { index, name, deed, .. } in &self.changes {
            let last = changes[&(name.as_str(), *deed)].index;
            if last != *index {
                findings.push(format!("`{name}` is {deed:?} twice, by the entries {index} and {last}"));
            } else if askers.authors(change).is_empty() {
                findings
                    .push(format!("`{name}` is {deed:?} by entry {index}, but no client request can have caused it"));
            }
        }
        for ((name, deed), asked) in &askers.0 {
            let is_acknowledged =
                asked.iter().any(|asked| may_have_changed(asked) && asked.outcome != Outcome::Unknown);
            let is_covered = asked.iter().all(|asked| asked.invoked >= self.whole_since);
            if is_acknowledged && is_covered && !changes.contains_key(&(*name, *deed)) {
                findings.push(format!("`{name}` was acknowledged as {deed:?}, but the log has no such entry"));
            }
        }
        findings.sort();
        CheckResult::from_findings(findings, self.changes.len())
    }
}
