//! The output of `protocol explain CODE`: each rule with a bad example, a good example and its rationale.

mod texts;

use std::fmt::Write as _;

use crate::code::Code;

/// One rule, explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The rule, in a sentence or two.
    pub rule: &'static str,
    /// A source that breaks it.
    pub bad: &'static str,
    /// The corrected source.
    pub good: &'static str,
    /// The consequence of breaking the rule.
    pub why: &'static str,
}

impl Code {
    /// The rule behind this code, with examples.
    pub fn explanation(self) -> Explanation {
        texts::of(self)
    }

    /// The explanation as plain text.
    pub fn explain(self) -> String {
        let Explanation { rule, bad, good, why } = self.explanation();
        let (code, kind) = (self.as_str(), self.kind());
        format!(
            "{code} ({kind})\n\n{rule}\n\nIncorrect:\n\n{}\n\nCorrect:\n\n{}\n\nWhy: {why}\n",
            indented(bad),
            indented(good)
        )
    }
}

/// The explanations of all codes, in Markdown.
pub fn page() -> String {
    let mut page = String::from(
        "# Protocol error codes\n\nThis page is generated from `rekindle protocol explain CODE`. \
         See also the [language reference](scribble.md).\n",
    );
    for code in Code::ALL {
        let Explanation { rule, bad, good, why } = code.explanation();
        let _ = write!(
            page,
            "\n## {}\n\nKind: `{}`\n\n{rule}\n\nIncorrect:\n\n```\n{bad}\n```\n\nCorrect:\n\n```\n{good}\n```\n\n{why}\n",
            code.as_str(),
            code.kind()
        );
    }
    page
}

fn indented(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(|line| format!("    {line}").trim_end().to_owned()).collect();
    lines.join("\n")
}
