//! A value comes back equal, or is rejected when it is saved.

use std::collections::BTreeMap;
use std::fmt::Debug;

use rekindle_worker::undoing::Undoing;
use rekindle_worker::{Error, Worker};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{connect, lines, start};

/// The text of the last field of the last line that a call writes. Like the agent, this does not parse it.
fn saved(
    answers: &[Value],
    field: &str,
    call: impl FnOnce(&mut Worker<&[u8], &mut Vec<u8>>) -> Result<(), Error>,
) -> Result<String, Error> {
    let (input, mut output) = (lines(&[start()]) + &lines(answers), Vec::new());
    let result = call(&mut connect(&input, &mut output));
    let output = String::from_utf8(output).expect("UTF-8");
    let value = output.split_once(&format!("\"{field}\":")).map(|(_, rest)| rest.trim_end());
    assert_eq!(result.is_ok(), value.is_some(), "a rejected value is not written");
    result.map(|()| value.and_then(|rest| rest.strip_suffix('}')).expect("a whole line").to_owned())
}

fn start_from(checkpoint: &str) -> String {
    lines(&[start()]).replace("\"checkpoint\":null", &format!("\"checkpoint\":{checkpoint}"))
}

/// The value after a round trip as a payload, as a checkpoint (saved in both ways) and as a step result.
fn trips<T: Serialize + DeserializeOwned + Clone>(value: &T) -> [Result<T, Error>; 4] {
    let after_start = |line: String| lines(&[start()]) + &line + "\n";
    let payload = saved(&[], "payload", |worker| worker.send("A", "it", value)).map(|text| {
        let input = after_start(format!(r#"{{"type":"message","from":"A","label":"it","payload":{text}}}"#));
        connect(&input, &mut Vec::new()).receive().expect("received").decode().expect("decoded")
    });
    let load = |text: String| connect(&start_from(&text), &mut Vec::new()).checkpoint().expect("loaded").expect("some");
    let checkpoint = saved(&[], "data", |worker| worker.save_checkpoint(value)).map(load);
    let save = [json!({ "type": "border", "save": true })];
    let border = saved(&save, "data", |worker| worker.at_border(value).map(drop)).map(load);
    let new = [json!({ "type": "step", "state": "new" }), json!({ "type": "remembered" })];
    let step = saved(&new, "data", |worker| worker.step("k", |_| Ok(value.clone())).map(drop)).map(|text| {
        let input = after_start(format!(r#"{{"type":"step","state":"done","result":{text}}}"#));
        connect(&input, &mut Vec::new()).step("k", |_| Err(Error::Closed)).expect("remembered")
    });
    [payload, checkpoint, border, step]
}

fn assert_kept<T: Serialize + DeserializeOwned + Clone + Debug>(value: &T) {
    for trip in trips(value) {
        // Compare the debug text, which distinguishes 0.0 from -0.0.
        assert_eq!(format!("{:?}", trip.expect("accepted")), format!("{value:?}"));
    }
}

fn assert_rejected<T: Serialize + DeserializeOwned + Clone + Debug>(value: &T, reason: &str) {
    for trip in trips(value) {
        let error = trip.expect_err("rejected");
        assert!(matches!(error, Error::Encode { .. }) && error.to_string().contains(reason), "{error}");
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Model {
    Trained { loss: Option<f64> },
}

fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |inner, _| json!([inner]))
}

#[test]
fn floats_keep_every_bit() {
    let bits = (1..=1000_u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    assert_kept(&bits.map(f64::from_bits).filter(|float| float.is_finite()).collect::<Vec<_>>());
    assert_kept(&[-0.0, 5e-324, f64::MAX, 0.1 + 0.2]);
    assert_kept(&[7.038_531e-26_f32, 0.1, f32::MAX]);
}

#[test]
fn values_at_the_limits_are_kept() {
    assert_kept(&(u128::from(u64::MAX), i128::from(i64::MIN), i128::from(u64::MAX)));
    assert_kept(&BTreeMap::from([(u128::MAX, 1)]));
    assert_kept(&Some(vec![None, Some(Some(1))]));
    assert_kept(&nested(126));
}

#[test]
fn values_that_would_change_are_rejected() {
    assert_rejected(&f64::INFINITY, "inf is not a JSON number");
    assert_rejected(&BTreeMap::from([(1, [f32::NEG_INFINITY])]), "-inf is not a JSON number");
    assert_rejected(&Model::Trained { loss: Some(f64::NAN) }, "loss: NaN is not a JSON number");
    assert_rejected(&(u128::from(u64::MAX) + 1), "18446744073709551616 does not fit in 64 bits");
    assert_rejected(&[i128::MIN], "does not fit in 64 bits");
    assert_rejected(&[Some(None::<u8>)], "would be read as `None`");
    assert_rejected(&Some(()), "would be read as `None`");
    assert_rejected(&nested(127), "nested more than 126 levels");
}

#[test]
fn a_checkpoint_of_none_is_not_taken_for_no_checkpoint() {
    assert_kept(&None::<u32>);
    let none = start_from(&saved(&[], "data", |worker| worker.save_checkpoint(&None::<u32>)).expect("saved"));
    assert_eq!(connect(&none, &mut Vec::new()).checkpoint::<u32>().expect("loaded"), None);
}

#[test]
fn a_step_result_that_its_own_type_cannot_read_is_rejected() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Receipt {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        items: Vec<u8>,
    }
    let new = [json!({ "type": "step", "state": "new" })];
    let result = saved(&new, "data", |worker| worker.step("k", |_| Ok(Receipt { items: Vec::new() })).map(drop));
    assert!(result.expect_err("rejected").to_string().contains("missing field `items`"));
}

#[test]
fn outputs_keep_large_integers_and_reject_what_is_not_a_number() {
    assert_eq!(saved(&[], "data", |worker| worker.output(&u128::MAX)).expect("written"), u128::MAX.to_string());
    assert!(matches!(saved(&[], "data", |worker| worker.output(&[f64::NAN])), Err(Error::Encode { .. })));
    assert!(matches!(saved(&[], "data", |worker| worker.publish(&f64::INFINITY)), Err(Error::Encode { .. })));
}

#[test]
fn the_subject_of_a_compensation_is_checked_too() {
    let result = saved(&[], "data", |worker| Undoing::default().step(worker, "k", &f64::NAN, |_| Ok(())));
    assert!(matches!(result, Err(Error::Encode { .. })));
}
