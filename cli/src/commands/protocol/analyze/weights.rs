//! Estimates how long each role's events take, from the `run -o json` output of a finished session, so that `protocol analyze --weights`
//! can express the cost of a crash as time.
//!
//! Each event of a role counts as an equal share of the time from the session's start until the role finished,
//! including waits, because that is how long the role needs to catch up after a rollback.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use rekindle_console::terminal::output::shown;
use rekindle_protocol::image::Image;
use serde::Deserialize;

use crate::commands::project::run::outputs::Done;

const MAX_RUN_BYTES: u64 = 64 << 20;
/// One day, so that sums over many events do not overflow.
const MAX_EVENT_US: u64 = 24 * 60 * 60 * 1_000_000;

/// The relevant fields of a run's last line.
#[derive(Deserialize)]
struct Summary {
    #[serde(default)]
    done: BTreeMap<String, Done>,
}

/// Reads the duration of one event of each role, in microseconds.
pub(super) fn read(file: &Path, image: &Image) -> Result<Vec<u64>> {
    let text = rekindle_files::read_document(file, MAX_RUN_BYTES)
        .with_context(|| format!("cannot read the run {}", file.display()))?;
    event_us(&text, image).with_context(|| format!("in {}", file.display()))
}

fn event_us(text: &str, image: &Image) -> Result<Vec<u64>> {
    let last = serde_json::Deserializer::from_str(text).into_iter().try_fold(None, |_, next| next.map(Some));
    let Summary { done } = last.context("it is not the JSON of a session")?.context("it is empty")?;
    if let Some(role) = done.keys().find(|role| image.role(role).is_none()) {
        bail!("protocol `{}` has no role `{}`: the run belongs to another protocol", image.name, shown(role));
    }
    let of = |role: &String| {
        let Some(Done { events, after_ms }) = done.get(role) else {
            bail!(
                "the run does not record when role `{role}` finished\n\
                 hint: use the complete output of `rekindle run -o json` for a deployment file whose \
                 session completed"
            );
        };
        let took_us = after_ms.saturating_mul(1_000);
        // A role without events redoes none, so any duration will do.
        Ok((took_us / (*events).max(1)).clamp(1, MAX_EVENT_US))
    };
    image.roles.iter().map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> Image {
        let text = "module p; global protocol Pair(role A, role B) { one() from A to B; two() from A to B; }";
        let program = rekindle_protocol::load("p.scr", &[], &mut |_| Some(text.to_owned())).expect("readable");
        program.compile(None).expect("valid")
    }

    #[test]
    fn an_event_takes_an_equal_share_of_its_roles_time() {
        let run = r#"{"number":1,"at_ms":0,"event":"started"}
{"session":"s","done":{"A":{"events":2,"after_ms":20},"B":{"events":2,"after_ms":200}}}
"#;
        assert_eq!(event_us(run, &pair()).expect("a run"), [10_000, 100_000]);
    }

    #[test]
    fn an_unfinished_run_and_one_of_another_protocol_are_refused() {
        let error = |run: &str| format!("{:#}", event_us(run, &pair()).expect_err("no run of it"));
        let unfinished = error(r#"{"done":{"A":{"events":2,"after_ms":20}}}"#);
        assert!(unfinished.contains("when role `B` finished"), "{unfinished}");
        let other = error(r#"{"done":{"X":{"events":2,"after_ms":20}}}"#);
        assert!(other.contains("no role `X`"), "{other}");
        assert!(error("text").contains("not the JSON of a session"));
    }
}
