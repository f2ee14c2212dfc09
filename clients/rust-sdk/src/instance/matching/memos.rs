//! Keeps *memos*, small values that a role stores through the agent for its later replays, and stops a replay that is found to differ.
//! Memos are not journal events, so a replay need not repeat them.

use std::collections::BTreeMap;

use crate::error::shortened;
use crate::frames::{Matching, Port, ToAgent};

const SUBJECT_BYTES: usize = 900;
const PROBLEM_BYTES: usize = 8000;

pub(crate) struct Memos {
    port: Port,
    values: BTreeMap<String, String>,
    /// Why the replay differs. The instance fails with it, whatever its role does next.
    pub(crate) difference: Option<String>,
}

impl Memos {
    pub(crate) fn new(port: &Port, matching: &Matching) -> Self {
        Memos { port: port.clone(), values: matching.memos.clone(), difference: None }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Unless it is `lasting`, the role's next checkpoint deletes it. The first value of a key wins.
    pub(crate) fn put(&mut self, key: &str, value: String, lasting: bool) {
        if self.difference.is_some() || self.get(key).is_some() {
            return;
        }
        if lasting {
            self.values.insert(key.to_owned(), value.clone());
        }
        self.port.write(ToAgent::Memo { key: key.to_owned(), value, lasting, disputed: false });
    }

    pub(crate) fn stop(&mut self, problem: &str) {
        self.difference.get_or_insert_with(|| shortened(problem, PROBLEM_BYTES).to_owned());
    }

    /// Pauses the session at a signal of the wrong type, unless an operator has discarded that signal.
    pub(crate) fn hold_signal(&mut self, number: u64, problem: &str) {
        let key = format!("mistyped/{number}");
        if self.difference.is_none() && self.get(&key).is_none() {
            self.port.write(ToAgent::Memo { key, value: String::new(), lasting: false, disputed: true });
            self.stop(problem);
        }
    }

    /// Stops the replay, unless an operator has accepted this difference.
    pub(crate) fn dispute(&mut self, subject: &str, problem: &str) {
        let key = format!("accepted/{}", shortened(subject, SUBJECT_BYTES));
        if self.difference.is_none() && self.get(&key).is_none() {
            self.port.write(ToAgent::Memo { key, value: String::new(), lasting: false, disputed: true });
            self.stop(&format!("{problem}, or continue regardless with `rekindle session resume --accept-changes`"));
        }
    }
}
