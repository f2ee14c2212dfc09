//! Requests and reads the findings of the Python package's lint, which compares the code of roles with their protocol. The lint runs in the
//! process that describes the app, so the app is imported once.

use serde::{Deserialize, Serialize};
use serde_json::json;

/// A package that predates the lint ignores this variable, whereas it would reject a flag.
const REQUEST_VARIABLE: &str = "REKINDLE_LINT_REQUEST";

/// Whether to compare the code of an app's roles with its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lint {
    Off,
    /// With a time limit, for commands that have another purpose.
    Brief,
    Full,
}

impl Lint {
    /// The environment variable that asks `describe` for a [`Report`].
    pub(super) fn request(self) -> Option<(String, String)> {
        (self != Lint::Off).then(|| {
            let directory = std::env::current_dir().unwrap_or_default();
            let request = json!({"directory": directory.to_string_lossy(), "is_brief": self == Lint::Brief});
            (REQUEST_VARIABLE.to_owned(), request.to_string())
        })
    }
}

/// The result for the Python roles of an app. The role of a workflow is named `WORKFLOW.ROLE`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub warnings: Vec<Finding>,
    pub followed: Vec<String>,
    pub not_followed: Vec<Finding>,
    /// Why the lint could not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A mistake, or the reason why a role was not followed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    pub role: String,
    pub file: String,
    pub line: u32,
    pub message: String,
    /// The place, the message, the source line and a hint.
    pub text: String,
    /// The program may be right all the same, so this does not fail the check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub advisory: bool,
}

impl Report {
    /// Adds the findings for the roles that the app takes from another file.
    pub(super) fn include(&mut self, other: Report, roles: &[String]) {
        let is_taken = |finding: &Finding| roles.contains(&finding.role);
        self.warnings.extend(other.warnings.into_iter().filter(is_taken));
        self.not_followed.extend(other.not_followed.into_iter().filter(is_taken));
        self.followed.extend(other.followed.into_iter().filter(|role| roles.contains(role)));
    }

    /// Whether the lint has read the code of a role.
    pub fn covers(&self, role: &str) -> bool {
        self.followed.iter().chain(self.not_followed.iter().map(|finding| &finding.role)).any(|name| name == role)
    }
}
