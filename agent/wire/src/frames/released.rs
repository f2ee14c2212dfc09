//! Translates the `log` frame with which the SDKs and agents of releases up to 0.9.0 report a blocked worker.

use rekindle_model::journal::Verdict;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::FromWorker;

const BLOCKED_LEVEL: &str = "rekindle-stall";

impl FromWorker {
    /// What a `log` frame means.
    pub fn from_log(level: String, text: String) -> Self {
        if level == BLOCKED_LEVEL {
            FromWorker::Blocked { text }
        } else {
            FromWorker::Log { level, text, undone: None }
        }
    }

    /// Changes the frame to the form that an agent of the previous release reads too.
    pub fn prepare_for_relay(&mut self) {
        if let FromWorker::Blocked { text } = self {
            *self = FromWorker::Log { level: BLOCKED_LEVEL.to_owned(), text: std::mem::take(text), undone: None };
        }
    }
}

// `#[serde(remote = "Self")]` derives the inherent functions that these implementations call.

impl Serialize for FromWorker {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        FromWorker::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for FromWorker {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut frame = FromWorker::deserialize(deserializer)?;
        // A worker reports the facts, and every relay can tell from the outcome whether any code has answered.
        if let FromWorker::Complete { outcome: outcome @ Verdict::Error, failure: Some(miss), .. } = &mut frame
            && miss.is_unanswered()
        {
            *outcome = Verdict::Unknown;
        }
        Ok(match frame {
            FromWorker::Log { level, text, undone: None } => FromWorker::from_log(level, text),
            frame => frame,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str = r#"{"type":"log","level":"rekindle-stall","text":"at spin"}"#;

    fn read(header: &str) -> FromWorker {
        serde_json::from_str(header).expect("valid")
    }

    #[test]
    fn both_forms_report_a_blocked_worker() {
        let blocked = FromWorker::Blocked { text: "at spin".to_owned() };
        assert_eq!(read(r#"{"type":"blocked","text":"at spin"}"#), blocked);
        assert_eq!(read(RELEASED), blocked);
        assert!(matches!(read(r#"{"type":"log","level":"info","text":"at spin"}"#), FromWorker::Log { .. }));
    }

    #[test]
    fn other_agents_get_the_released_form() {
        let mut frame = read(RELEASED);
        frame.prepare_for_relay();
        assert_eq!(serde_json::to_string(&frame).expect("serializes"), RELEASED);
    }
}
