//! Defines the digests of a call's arguments, and compares those of a replayed call with the recorded ones.

use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use crate::encoding::is_default;

const WORD_BYTES: usize = 8;
const MAX_ARGUMENTS: usize = 256;
const MAX_NAME_BYTES: usize = 128;

/// A name, the digest of its value, and whether it is ignored if the other request lacks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Argument(pub String, pub u64, pub bool);

/// Workers send this form, and the log stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Signature {
    /// Digests of different versions cannot be compared.
    pub version: String,
    #[serde(skip_serializing_if = "is_default")]
    pub arguments: Vec<Argument>,
    /// The arguments that may differ, with their fields. `*` stands for all.
    #[serde(skip_serializing_if = "is_default")]
    pub varies: Vec<String>,
    /// Tells the closures under one step name apart. It also changes with a harmless edit of their bodies.
    #[serde(skip_serializing_if = "is_default")]
    pub code: Option<u64>,
    /// The arguments omit something that the worker cannot read.
    #[serde(skip_serializing_if = "is_default")]
    pub opaque: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub order: Option<Concurrency>,
    /// A change stops the replay.
    #[serde(skip_serializing_if = "is_default")]
    pub pauses: bool,
    /// Identifies the app's code, for messages. The agent sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub build: Option<u64>,
    /// The differences that an operator has accepted.
    #[serde(skip_serializing_if = "is_default")]
    pub accepted: Vec<Deviation>,
    /// The differences with which the latest edited code has continued.
    #[serde(skip_serializing_if = "is_default")]
    pub reported: Vec<Deviation>,
    /// A later request has had this `code`, so one with other code is another call, and not the same one with an edited body.
    #[serde(skip_serializing_if = "is_default")]
    pub is_distinct: bool,
}

/// A way in which a replay departs from a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deviation {
    /// The argument has the value with this digest.
    Value { argument: String, digest: u64 },
    /// The argument has any value that this code passes. A timestamp never has the same value again.
    AnyValue { argument: String, build: Option<u64> },
    /// The call is not requested.
    Omission,
    /// The call may have changed places with a concurrent one.
    Shift,
}

impl Deviation {
    pub fn bytes(&self) -> usize {
        match self {
            Deviation::Value { argument, .. } | Deviation::AnyValue { argument, .. } => 5 * WORD_BYTES + argument.len(),
            Deviation::Omission | Deviation::Shift => 2 * WORD_BYTES,
        }
    }
}

/// How an opaque call relates to a pending call of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Concurrency {
    /// The role made both without an answer in between.
    Batch,
    /// A thread, a timer or I/O of the process decided their order.
    Raced,
}

impl Signature {
    /// Checks the size of a worker's signature.
    pub fn check(&self) -> Result<(), String> {
        let mut names = self.arguments.iter().map(|it| &it.0).chain(&self.varies).chain([&self.version]);
        if self.arguments.len().max(self.varies.len()) > MAX_ARGUMENTS || names.any(|it| it.len() > MAX_NAME_BYTES) {
            return Err(format!("a signature exceeds {MAX_ARGUMENTS} arguments, or {MAX_NAME_BYTES} bytes per name"));
        }
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        let names = self.arguments.iter().map(|it| &it.0).chain(&self.varies);
        8 * WORD_BYTES + names.map(|name| 4 * WORD_BYTES + name.len()).sum::<usize>()
    }

    /// Whether the deviation no longer stops a replay.
    pub fn allows(&self, deviation: &Deviation) -> bool {
        self.accepted.contains(deviation) || self.reported.contains(deviation)
    }

    pub fn exempts(&self, argument: &str) -> bool {
        let covers = |name: &String| {
            name == "*" || argument.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.varies.iter().any(covers) && !Mutant::VariesIgnored.is_injected()
    }

    /// The arguments in which a request differs from this record, as the record has them where it does. `None` if the two cannot be compared.
    pub fn differences<'a>(&'a self, request: &'a Signature) -> Option<Vec<&'a Argument>> {
        if self.version != request.version {
            return None;
        }
        let mut differences = Vec::new();
        if self.arguments == request.arguments {
            return Some(differences);
        }
        let counts = |it: &&Argument| !self.exempts(&it.0) && !request.exempts(&it.0);
        let mut added: Vec<&Argument> = request.arguments.iter().filter(counts).collect();
        let mut removed = Vec::new();
        for recorded in self.arguments.iter().filter(counts) {
            match added.iter().position(|it| it.0 == recorded.0).map(|at| added.remove(at)) {
                Some(requested) => differences.extend((requested.1 != recorded.1).then_some(recorded)),
                None => removed.push(recorded),
            }
        }
        // A renamed argument has kept its value and its order.
        let mut next = 0;
        removed.retain(|recorded| {
            let Some(offset) = added[next..].iter().position(|it| it.1 == recorded.1) else { return true };
            next += offset;
            added.remove(next);
            false
        });
        if removed.is_empty() || added.is_empty() {
            let is_required = |it: &&Argument| !it.2 || Mutant::AddedDefaultDiffers.is_injected();
            differences.extend(removed.into_iter().chain(added).filter(is_required));
        } else {
            differences.extend(removed);
        }
        Some(differences)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a=1` is an argument, `a?1` an optional one, and `~a` varies.
    fn signature(text: &str) -> Signature {
        let mut signature = Signature::default();
        for word in text.split_whitespace() {
            match word.split_once(['=', '?']) {
                Some((name, digest)) => {
                    let digest = digest.parse().expect("a number");
                    signature.arguments.push(Argument(name.to_owned(), digest, word.contains('?')));
                }
                None => signature.varies.push(word[1..].to_owned()),
            }
        }
        signature
    }

    #[test]
    fn only_values_make_a_difference() {
        let cases = [
            ("a=1 b=2", "b=2 a=1", ""),
            ("a=1 b=2", "a=2 b=1", "a b"),
            ("a=1", "a=1 a.new?5", ""),
            ("a=1", "a=1 a.new=5", "a.new"),
            ("price?1000", "price?1500", "price"),
            ("a=1 b=2", "x=1 y=2", ""),
            ("a=1 b=2", "x=2 y=1", "b"),
            ("goods?1", "fee?2", "goods"),
            ("a=1 b=2", "a=1", "b"),
            ("a=1 a.x=2 ab=3", "ab=4 ~a", "ab"),
            ("~*", "a=1", ""),
        ];
        for (recorded, requested, expected) in cases {
            let pair = (signature(recorded), signature(requested));
            let names: Vec<_> = pair.0.differences(&pair.1).expect("one version").iter().map(|it| &*it.0).collect();
            assert_eq!(names.join(" "), expected, "{recorded} -> {requested}");
        }
    }
}
