//! Compares the ending, result and outputs of a test run with a crash to those without one, and reports a difference as nondeterminism.

use std::collections::BTreeSet;

use rekindle_model::values::payload::Payload;

use super::differences;
use super::faults::{Fault, Kind};
use super::transcript::Transcript;

const SHOWN_BYTES: usize = 2_000;

/// With `may_differ`, only the way in which the runs end is compared.
pub(super) fn compare(baseline: &Transcript, crashed: &Transcript, may_differ: bool) -> Result<(), Fault> {
    let differs = |actual: &str, expected: &str| {
        Err(Fault::new(Kind::Nondeterminism, format!("{actual}, but without a crash {expected}")))
    };
    let code = |run: &Transcript| run.error.as_ref().map(|error| error.code);
    if code(crashed) != code(baseline) {
        return differs(ending(crashed), ending(baseline));
    }
    if may_differ {
        return Ok(());
    }
    if !is_same(&crashed.result, &baseline.result) {
        return differs(&format!("the result is {}", shown(&crashed.result)), &shown(&baseline.result));
    }
    for role in crashed.outputs.keys().chain(baseline.outputs.keys()).collect::<BTreeSet<_>>() {
        let [actual, expected] = [crashed, baseline].map(|run| run.outputs.get(role).map_or(&[][..], Vec::as_slice));
        let same = actual.iter().zip(expected).take_while(|(one, other)| is_same(one, other)).count();
        if same < actual.len().max(expected.len()) {
            let [actual, expected] =
                [actual, expected].map(|all| all.get(same).map_or_else(|| "missing".to_owned(), shown));
            return differs(
                &format!("the outputs are different: number {} of `{role}` is {actual}", same + 1),
                &expected,
            );
        }
    }
    Ok(())
}

fn ending(run: &Transcript) -> &str {
    run.error.as_ref().map_or("the session completed", |error| &error.message)
}

fn is_same(one: &Payload, other: &Payload) -> bool {
    let is_json = one.content_type.split(';').next().is_some_and(|media_type| media_type.ends_with("json"));
    one == other
        || (is_json && one.content_type == other.content_type && differences::fields(&one.data, &other.data).is_empty())
}

fn shown(value: &Payload) -> String {
    if value.content_type.is_empty() {
        return "nothing".to_owned();
    }
    let start = &value.data[..value.data.len().min(SHOWN_BYTES)];
    let text = String::from_utf8_lossy(start);
    let text = if text.contains(char::is_control) { start.escape_ascii().to_string() } else { text.into_owned() };
    if start.len() < value.data.len() { format!("{text}… ({} bytes)", value.data.len()) } else { text }
}
