//! The verdict of a run.

use std::fmt::Write as _;

use serde::Serialize;

use crate::checkers::{CheckResult, unit};

/// The overall result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum VerdictKind {
    /// All checks passed, and every fault had an effect.
    Valid,
    /// The only failures are timeouts during which the host's disk accepted no writes, so the run is inconclusive.
    Stalled,
    /// A check failed, or the run proves nothing because a fault had no effect, a checker crashed, or evidence is missing.
    Invalid,
    /// No violation was found, but some check was undecided.
    Unknown,
}

/// The outcome of one fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FaultRecord {
    /// Name of the fault.
    pub fault: String,
    /// The fault's target.
    pub target: String,
    /// Start of the fault, in nanoseconds since the start of the run.
    pub from: u64,
    /// End of the fault, in the same unit.
    pub to: u64,
    /// Evidence that it had an effect, if any.
    pub effect: Option<String>,
}

/// A checker's part of the verdict.
#[derive(Debug, Serialize)]
pub struct Section {
    /// The checker's name.
    pub checker: &'static str,
    /// Its result.
    pub word: VerdictKind,
    /// Its findings.
    pub text: Vec<String>,
}

/// The verdict.
#[derive(Debug, Serialize)]
pub struct Verdict {
    /// The overall result.
    pub word: VerdictKind,
    /// One section per checker, with the coverage last.
    pub sections: Vec<Section>,
}

/// A checker's name and result. `Err` means that it failed or its evidence is missing.
pub type Checked = (&'static str, Result<CheckResult, String>);

impl Verdict {
    /// Combines the checkers' results and the faults' effects into a verdict.
    pub fn new(checked: Vec<Checked>, bites: &[FaultRecord]) -> Self {
        let mut sections: Vec<Section> = checked.into_iter().map(section).collect();
        let idle: Vec<String> = bites
            .iter()
            .filter(|bite| bite.effect.is_none())
            .map(|bite| format!("{} on {} had no effect, so the run did not test this fault", bite.fault, bite.target))
            .collect();
        let covered = format!("{} faults, each with an effect", bites.len());
        sections.push(if idle.is_empty() {
            Section { checker: "coverage", word: VerdictKind::Valid, text: vec![covered] }
        } else {
            Section { checker: "coverage", word: VerdictKind::Invalid, text: idle }
        });
        let any = |word| sections.iter().any(|section| section.word == word);
        let word = if any(VerdictKind::Invalid) {
            VerdictKind::Invalid
        } else if any(VerdictKind::Stalled) {
            VerdictKind::Stalled
        } else if any(VerdictKind::Unknown) {
            VerdictKind::Unknown
        } else {
            VerdictKind::Valid
        };
        Verdict { word, sections }
    }

    /// Formats the verdict for display.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for section in &self.sections {
            for line in &section.text {
                // Writing to a string cannot fail.
                let _ = writeln!(text, "{:<8} {:<16} {line}", section.word.name(), section.checker);
            }
        }
        let verdict = match self.word {
            VerdictKind::Stalled => "invalid, because the machine's disk stalled",
            VerdictKind::Valid | VerdictKind::Invalid | VerdictKind::Unknown => self.word.name(),
        };
        let _ = writeln!(text, "verdict: {verdict}");
        text
    }
}

impl VerdictKind {
    /// The lower-case name.
    pub fn name(self) -> &'static str {
        match self {
            VerdictKind::Valid => "valid",
            VerdictKind::Stalled => "stalled",
            VerdictKind::Invalid => "invalid",
            VerdictKind::Unknown => "unknown",
        }
    }
}

fn section((checker, result): Checked) -> Section {
    let (word, text) = match result {
        Ok(CheckResult::Holds { examined: 0 }) => {
            (VerdictKind::Invalid, vec!["the checker had no observations to check".to_owned()])
        }
        Ok(CheckResult::Holds { examined }) => (VerdictKind::Valid, vec![format!("{examined} {}", unit(checker))]),
        Ok(CheckResult::Violated(findings)) => (VerdictKind::Invalid, findings),
        Ok(CheckResult::Stalled(findings)) => (VerdictKind::Stalled, findings),
        Ok(CheckResult::Undecided(why)) => (VerdictKind::Unknown, vec![why]),
        Err(why) => (VerdictKind::Invalid, vec![format!("the checker failed: {why}")]),
    };
    Section { checker, word, text }
}

/// Runs a checker, treating a panic as its failure.
pub fn guarded(check: impl FnOnce() -> CheckResult + std::panic::UnwindSafe) -> Result<CheckResult, String> {
    std::panic::catch_unwind(check).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        format!("it panicked: {}", text.unwrap_or("no message"))
    })
}
