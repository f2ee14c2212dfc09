//! Reasons keep the bytes of every release, are shown in the current wording, and never alter a user's text.

use std::fmt::{Debug, Display};

use proptest::prelude::*;
use rekindle_legacy::reasons::{FailureReason, StopReason};
use rekindle_model::reply::reasons::{InvalidReason, Quantity};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads a string that a release has stored, and checks that it is written back unchanged.
fn shown<T: Serialize + DeserializeOwned + Display + Debug>(stored: &str) -> String {
    let bytes = postcard::to_vec(stored).expect("a string");
    let reason: T = postcard::from_bytes(&bytes).expect("any text is a reason");
    assert_eq!(postcard::to_vec(&reason).expect("a reason"), bytes, "{reason:?}");
    reason.to_string()
}

#[test]
fn reasons_of_earlier_releases_are_shown_in_the_current_wording() {
    let budget = "restart budget exhausted: 4 failures within 1 s, 1 allowed; the last: role `B[2]`";
    assert_eq!(
        shown::<StopReason>(&format!("{budget} was ended by signal 9 (SIGKILL)")),
        format!("{budget} was killed by signal 9 (SIGKILL)")
    );
    let deadlock = "deadlock: `A` waits for a message from `B`; `session resume --from stable`";
    assert_eq!(
        shown::<StopReason>(&format!("{deadlock} sends everybody back, and helps if they then do something else")),
        format!("{deadlock} rolls all roles back, which helps if they then behave differently")
    );
    assert_eq!(shown::<FailureReason>("lost its local supervisor"), "lost its agent");
    assert_eq!(shown::<Quantity>("sessions that wait for a local supervisor"), "sessions that wait for an agent");
    assert_eq!(
        shown::<InvalidReason>("role `A` cannot go to `b`, which is not there or does not take it: see `agent list`"),
        "role `A` cannot move to `b`, which is not connected or does not accept it: see `agent list`"
    );
}

#[test]
fn text_of_operators_and_workers_is_not_altered() {
    let engine = "no worker may run twice (`max_restarts` is 0), and role `A` lost its local supervisor";
    assert_eq!(shown::<StopReason>(&format!("\u{1}{engine}")), engine);
    let lost = "cannot go on from its checkpoint at 3: x, and there is no earlier one that others can go on with";
    for stored in [
        "the local supervisor was silent for a day".to_owned(),
        "role `A` was ended by signal 9".to_owned(),
        format!("see the log: {engine}"),
        format!("role `A` cannot run: role `B` {lost}"),
        "role `A` left the protocol in state `1`: expected B!x, got local supervisor, as it did before".to_owned(),
    ] {
        assert_eq!(shown::<StopReason>(&stored), stored);
    }
    assert_eq!(
        shown::<FailureReason>("cannot go on from its checkpoint at 3: the local supervisor: was silent for 1 ms"),
        "cannot resume from its checkpoint at 3: the local supervisor: was silent for 1 ms"
    );
    let quoted = "role `A` never sends `x` cannot go to `b`, which is not there or does not take it: see `agent list`";
    assert_eq!(shown::<InvalidReason>(quoted), quoted);
}

proptest! {
    #[test]
    fn any_stored_text_keeps_its_bytes(
        stored in "(role `|` |`|cannot run: |was ended by signal |exited with status |\\+|0|9| \\(|\\)|\u{1}|.){0,8}"
    ) {
        shown::<StopReason>(&stored);
        shown::<FailureReason>(&stored);
        shown::<InvalidReason>(&stored);
        shown::<Quantity>(&stored);
    }
}
