//! Lists the fields in which a worker's messages and outputs in a crash test differ from those of the first run, which had no crash.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_statemachine::printable;
use serde_json::Value;

use crate::tracker::Message;

/// The maximum number of characters shown of a value.
const VALUE_CHARS: usize = 80;

/// Fields of messages, each by label and path, such as `.items[].price`.
pub(super) type FieldPaths = BTreeSet<(String, String)>;

/// A difference between a message or output and its baseline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// The label and path of the field that differs; `None` if the label itself differs.
    pub(super) place: Option<(String, String)>,
    /// A human-readable description.
    pub(super) text: String,
}

/// The differences in the messages that `peer` received from the role `tested`. The comparison stops at the first different label, because
/// the runs have then taken different branches.
pub(super) fn differences(tested: &str, peer: &str, before: &[Message], now: &[Message]) -> Vec<Difference> {
    let mut found = Vec::new();
    let heard = before.iter().zip(now).filter(|(before, _)| !before.is_sent && before.peer == tested);
    for (number, (before, now)) in (1..).zip(heard) {
        let which = format!("its message {number} to {peer}");
        if before.label != now.label {
            let (is, was) = (printable::printable(&now.label), printable::printable(&before.label));
            found.push(Difference { place: None, text: format!("{which} is `{is}`, it was `{was}`") });
            break;
        }
        let [old, new] = [before, now].map(|message| serde_json::from_slice(&message.payload).unwrap_or_default());
        walk(&old, &new, &Path::default(), &mut |path, was, is| {
            let label = printable::printable(&now.label);
            let text = format!("{which}, `{label}`, has {is}{}, it had {was}", path.at());
            found.push(Difference { place: Some((now.label.clone(), path.kind.clone())), text });
        });
    }
    found
}

/// A role's outputs, by number. The earliest ones may have been garbage-collected.
pub(super) type Outputs = BTreeMap<u64, Value>;

/// The differences between the role's outputs in two completed sessions.
pub(super) fn output_differences(before: &Outputs, now: &Outputs) -> Vec<Difference> {
    let [had, has] = [before, now].map(|outputs| outputs.last_key_value().map_or(0, |(number, _)| *number));
    let place = |path: &str| Some(("its outputs".to_owned(), path.to_owned()));
    let mut found = Vec::new();
    if had != has {
        found.push(Difference { place: place("[]"), text: format!("it has {has} outputs, it had {had}") });
    }
    for (number, before, now) in before.iter().filter_map(|(number, before)| Some((number, before, now.get(number)?))) {
        walk(before, now, &Path::default(), &mut |path, was, is| {
            let text = format!("its output {number} has {is}{}, it had {was}", path.at());
            found.push(Difference { place: place(&path.kind), text });
        });
    }
    found
}

/// The path of a field in a payload.
#[derive(Default)]
struct Path {
    exact: String,
    /// The path without array indices.
    kind: String,
}

impl Path {
    fn at(&self) -> String {
        if self.exact.is_empty() { String::new() } else { format!(" at `{}`", self.exact) }
    }
}

/// Calls `tell` with the path and both values of each field that differs.
fn walk(before: &Value, now: &Value, path: &Path, tell: &mut impl FnMut(&Path, String, String)) {
    match (before, now) {
        (Value::Object(old), Value::Object(new)) => {
            for name in old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))) {
                let name_shown = printable::printable(name);
                let path =
                    Path { exact: format!("{}.{name_shown}", path.exact), kind: format!("{}.{name_shown}", path.kind) };
                either(old.get(name), new.get(name), &path, tell);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            for at in 0..old.len().max(new.len()) {
                let path = Path { exact: format!("{}[{at}]", path.exact), kind: format!("{}[]", path.kind) };
                either(old.get(at), new.get(at), &path, tell);
            }
        }
        _ if before == now => {}
        _ => tell(path, short(Some(before)), short(Some(now))),
    }
}

fn either(before: Option<&Value>, now: Option<&Value>, path: &Path, tell: &mut impl FnMut(&Path, String, String)) {
    match (before, now) {
        (Some(before), Some(now)) => walk(before, now, path, tell),
        _ => tell(path, short(before), short(now)),
    }
}

fn short(value: Option<&Value>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| printable::excerpt(&value.to_string(), VALUE_CHARS))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn heard(label: &str, payload: impl std::fmt::Display) -> Message {
        Message { is_sent: false, peer: "B".into(), label: label.into(), payload: payload.to_string().into() }
    }

    fn texts(before: &[Message], now: &[Message]) -> Vec<String> {
        differences("B", "A", before, now).into_iter().map(|difference| difference.text).collect()
    }

    #[test]
    fn a_missing_or_changed_output_is_a_difference() {
        let before = Outputs::from([(1, json!({"sum": 1})), (2, json!({"sum": 3}))]);
        assert_eq!(output_differences(&before, &before), []);
        let found = output_differences(&before, &Outputs::from([(1, json!({"sum": 2}))]));
        let texts: Vec<_> = found.iter().map(|found| found.text.as_str()).collect();
        assert_eq!(texts, ["it has 1 outputs, it had 2", "its output 1 has 2 at `.sum`, it had 1"]);
    }

    #[test]
    fn each_differing_field_is_reported_once() {
        let before = [heard("price", json!({"total": 18, "items": [1, 2]})), heard("price", json!(3))];
        let now = [heard("price", json!({"total": 21, "items": [1]})), heard("price", json!(4))];
        assert_eq!(
            texts(&before, &now),
            [
                "its message 1 to A, `price`, has nothing at `.items[1]`, it had 2",
                "its message 1 to A, `price`, has 21 at `.total`, it had 18",
                "its message 2 to A, `price`, has 4, it had 3",
            ]
        );
        assert!(texts(&before, &before).is_empty());
    }

    #[test]
    fn comparison_stops_at_a_different_branch() {
        let before = [heard("price", json!(1)), heard("price", json!(2)), heard("price", json!(3))];
        let now = [heard("price", json!(1)), heard("refuse", json!(null)), heard("price", json!(9))];
        assert_eq!(texts(&before, &now), ["its message 2 to A is `refuse`, it was `price`"]);
    }

    #[test]
    fn messages_from_other_roles_are_ignored() {
        let other = Message { peer: "C".into(), ..heard("news", json!(1)) };
        let now = Message { payload: "2".into(), ..other.clone() };
        assert!(texts(&[other], &[now]).is_empty());
    }
}
