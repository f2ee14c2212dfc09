//! Lists the fields in which a worker's messages and outputs in a crash test differ from those of the first run, which had no crash.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_model::printable;

use crate::search::differences::{Field, fields};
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
        for field in fields(or_null(&before.payload), or_null(&now.payload)) {
            let text = format!("{which}, `{}`, {}", printable::printable(&now.label), change(&field));
            found.push(Difference { place: Some((now.label.clone(), field.path.pattern)), text });
        }
    }
    found
}

/// A role's outputs, by number. The earliest ones may have been garbage-collected.
pub(super) type Outputs = BTreeMap<u64, Bytes>;

/// The differences between the role's outputs in two completed sessions.
pub(super) fn output_differences(before: &Outputs, now: &Outputs) -> Vec<Difference> {
    let [had, has] = [before, now].map(|outputs| outputs.last_key_value().map_or(0, |(number, _)| *number));
    let place = |path: &str| Some(("its outputs".to_owned(), path.to_owned()));
    let mut found = Vec::new();
    if had != has {
        found.push(Difference { place: place("[]"), text: format!("it has {has} outputs, it had {had}") });
    }
    for (number, before, now) in before.iter().filter_map(|(number, before)| Some((number, before, now.get(number)?))) {
        for field in fields(or_null(before), or_null(now)) {
            let text = format!("its output {number} {}", change(&field));
            found.push(Difference { place: place(&field.path.pattern), text });
        }
    }
    found
}

fn or_null(payload: &[u8]) -> &[u8] {
    if payload.is_empty() { b"null" } else { payload }
}

fn change(field: &Field<'_>) -> String {
    let path = &field.path.exact;
    let at = if path.is_empty() { String::new() } else { format!(" at `{path}`") };
    format!("has {}{at}, it had {}", short(field.now), short(field.before))
}

fn short(text: Option<&[u8]>) -> String {
    text.map_or_else(|| "nothing".to_owned(), |text| printable::excerpt(&String::from_utf8_lossy(text), VALUE_CHARS))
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
        let sum = |value: u64| Bytes::from(json!({"sum": value}).to_string());
        let before = Outputs::from([(1, sum(1)), (2, sum(3))]);
        assert_eq!(output_differences(&before, &before), []);
        let found = output_differences(&before, &Outputs::from([(1, sum(2))]));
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
    fn every_digit_counts_but_not_the_order_of_keys() {
        let before = [heard("price", r#"{"id":18446744073709551616,"total":1}"#)];
        let now = [heard("price", r#"{"total":1,"id":18446744073709551617}"#)];
        let text = "its message 1 to A, `price`, has 18446744073709551617 at `.id`, it had 18446744073709551616";
        assert_eq!(texts(&before, &now), [text]);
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
