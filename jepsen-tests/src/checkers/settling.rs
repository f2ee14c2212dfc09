//! Resolves unknown outcomes from the committed log.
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

    fn answer(self) -> Answer {
        match self {
            ChangeKind::Started => Answer::Started,
            ChangeKind::Cancelled => Answer::Cancelled,
        }
    }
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

    /// The operations that may have produced an entry. If a response carries the entry's index, only that operation is returned.
    fn authors(&self, change: &'a Change) -> Vec<&'a NameOperation> {
        let may_have = |asked: &&NameOperation| {
            let outcome = asked.outcome == Outcome::Unknown || asked.outcome == Outcome::Known(change.deed.answer());
            outcome && asked.invoked <= change.seen
        };
        let all = self.0.get(&(change.name.as_str(), change.deed)).into_iter().flatten().copied().filter(may_have);
        let named = all.clone().find(|asked| asked.index == Some(change.index));
        named.map_or_else(|| all.filter(|asked| asked.index.is_none()).collect(), |author| vec![author])
    }
}

impl Log {
    fn by_deed(&self) -> HashMap<(&str, ChangeKind), &Change> {
        self.changes.iter().map(|change| ((change.name.as_str(), change.deed), change)).collect()
    }

    /// The history with unknown outcomes resolved. An outcome stays unknown if several operations may have produced an
    /// entry, or if the log is incomplete at that time.
    pub fn settle(&self, operations: &[NameOperation]) -> Vec<NameOperation> {
        let (askers, changes) = (OperationIndex::of(operations), self.by_deed());
        let settled = |asked: &NameOperation| {
            let deed = ChangeKind::of(&asked.call).filter(|_| asked.outcome == Outcome::Unknown)?;
            let idle = NameOperation { outcome: Outcome::Failed, ..asked.clone() };
            let Some(change) = changes.get(&(asked.call.name(), deed)) else {
                return (asked.invoked >= self.whole_since).then_some(idle);
            };
            let authors = askers.authors(change);
            if !authors.contains(&asked) {
                return Some(idle);
            }
            let outcome = Outcome::Known(deed.answer());
            (authors.len() == 1).then_some(NameOperation {
                outcome,
                returned: change.seen,
                index: Some(change.index),
                ..idle
            })
        };
        operations.iter().map(|asked| settled(asked).unwrap_or_else(|| asked.clone())).collect()
    }

    /// Checks that the log has every acknowledged change, once and in order, and no session that no client started.
    /// Extra cancellations are allowed, because the workload also cancels sessions without recording the operation.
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
            } else if *deed == ChangeKind::Started && askers.authors(change).is_empty() {
                findings.push(format!("entry {index} starts `{name}`, but no client request can have caused it"));
            }
        }
        for ((name, deed), asked) in &askers.0 {
            let is_acknowledged = asked.iter().any(|asked| asked.outcome == Outcome::Known(deed.answer()));
            let is_covered = asked.iter().all(|asked| asked.invoked >= self.whole_since);
            if is_acknowledged && is_covered && !changes.contains_key(&(*name, *deed)) {
                findings.push(format!("`{name}` was acknowledged as {deed:?}, but the log has no such entry"));
            }
        }
        findings.sort();
        CheckResult::from_findings(findings, self.changes.len())
    }
}
